package record

// This is the table of all records. A row has the record's key, whether agents mirror the record,
// and what a restore does to it. Its comment names the record's type, and says why an old value is
// safe. A plain copy of the store, such as a copied file, is like a restored one in which nothing
// has been rewritten.
//
// Stores outlive releases, so a key never changes.

const (
	mirrored  = true
	storeOnly = false
)

// The store's own records.
var (
	// Schema is the version of the whole store. A lower one is harmless, because the store is
	// migrated again when it is opened.
	Schema = one("schema", storeOnly, Rewritten)
	// Generation is the first part of every map's version. An old store doesn't know which
	// generations were used after it was copied, so a new one is derived from the current time, and
	// from the generation of the nodes' maps.
	Generation = one("generation", storeOnly, Rewritten)
	// Epoch is the last epoch that was allocated. The agents may have seen higher ones than an old
	// store has, so the counter jumps ahead with each new generation.
	Epoch = one("epoch", storeOnly, Rewritten)
	// Copied lists the buckets whose records may be outdated, and must be checked against the
	// nodes. A bucket on an old list is just checked again.
	Copied = one("copied", storeOnly, Rewritten)
	// Term is the last leadership term that was allocated. An old store may allocate a lower term
	// than the agents have seen, and its manager then stops. That doesn't happen after a restore,
	// because the generation is compared before the term.
	Term = one("term", storeOnly, GoesBack)
	// Replaced is a store.Replaced, which keeps this store's manager from taking the agents back
	// from another one. A new generation makes it void. If an old store lacks it, agents still
	// refuse its manager if they have seen a later term.
	Replaced = one("replaced", storeOnly, GoesBack)
	// Filling exists while a new store is being filled from the configuration. If it reappears, the
	// manager only adds the configured nodes and buckets that are missing.
	Filling = one("filling", storeOnly, GoesBack)
	// Versions has a mirror.Version for each mirrored record, under that record's key. Being old,
	// they show that an agent's records are newer.
	Versions = many("versions/", storeOnly, GoesBack)
	// Origin tells the agents' copies of this store's records from those of another cluster's. A
	// store without it takes an agent's.
	Origin = one("origin", storeOnly, GoesBack)
)

// The records of the whole cluster.
var (
	// Cluster is the catalog.ClusterDocument, with the members, the fences and any unfinished
	// failover. That type says what happens to each field.
	Cluster = one("cluster", storeOnly, Corrected)
	// Identity is the cluster's name and UUID. If the UUID has been replaced since, the manager
	// takes its engines for another cluster's, and leaves them alone until it claims them again.
	Identity = one("identity", storeOnly, GoesBack)
	// Users is the users.List.
	Users = one("users", mirrored, GoesBack)
	// RemovedUsers lists the removed users that may still have connections, and the nodes that have
	// none of them. With an old list, the manager may not wait for a node that is down before a
	// name is used again.
	RemovedUsers = one("removed_users", storeOnly, GoesBack)
	// Erasures has a store.Erasure for each flush or deletion that nodes have yet to carry out. An
	// old one is only repeated on copies that provably predate it.
	Erasures = one("erasures", mirrored, Corrected)
	// Running is the record of the running rebalance. That rebalance may have ended long ago, and
	// the nodes that it was removing may be in use again. So it is reported as interrupted, and not
	// continued.
	Running = one("running", storeOnly, Corrected)
	// Reports has the reports of the last rebalances. An old store merely lacks the later ones.
	Reports = many("reports/", storeOnly, GoesBack)
	// AutoFailover is the catalog.CommandedAutoFailover. Old settings can't cause a failover in a
	// bucket whose nodes have a newer map than the store.
	AutoFailover = one("auto_failover", storeOnly, GoesBack)
	// Maintenance is the maintenance window. One that has since been closed opens again until its
	// stored end, because operators open a window in order to move the store, and that window has
	// to survive the move. One that was opened later is lost.
	Maintenance = one("maintenance", storeOnly, GoesBack)
	// Stalls is the backlog.Stalls, which save the next manager the minute that it takes to find a
	// stalled disk. They are only a starting point for its own observations.
	Stalls = one("stalls", storeOnly, GoesBack)
	// IgnoredBuckets lists the buckets on the nodes that belong to somebody else. If an old list
	// lacks a name, that bucket is merely reported again.
	IgnoredBuckets = one("ignored-buckets", storeOnly, GoesBack)
	// LostMachines is the recovery.Lost. It only serves to warn of a lost machine that comes back.
	LostMachines = one("lost-machines", storeOnly, GoesBack)
)

// The records of each bucket, under its name.
var (
	// Buckets has the store.BucketDoc, with the map. The manager changes no bucket until it has
	// compared that map with the nodes'.
	Buckets = many("buckets/", storeOnly, Corrected)
	// BucketConfigs has the nodes.StoredConfig, with the settings. The history of the maximum TTLs
	// is doubted, and an adoption reads the settings from the engines.
	BucketConfigs = many("bucket-config/", mirrored, Corrected)
	// Diverged has a diverged.Mark for each copy whose changes are being saved to a file, or have
	// been. Old marks no longer match their copies. If a mark is missing, the janitor usually just
	// saves the copy again. But if the save was interrupted, the copy may be deleted unsaved.
	Diverged = many("diverged/", mirrored, GoesBack)
	// Findings says which copies differ or are unreadable. Old findings are safe to keep, because
	// they protect copies, and are checked again until they end.
	Findings = many("findings/", mirrored, GoesBack)
	// Gaps describes the changes that the copies may be missing, from which the manager reports
	// possible losses. Those that it has found since are forgotten, and an engine's restart since
	// may be reported as one.
	Gaps = many("gaps/", storeOnly, Corrected)
	// Balanced has past balanced maps, as hints for the planner. With old ones, a plan at worst has
	// more moves.
	Balanced = many("balanced/", storeOnly, GoesBack)
	// Scrub is the progress of the background comparison. With an old one, some comparisons are
	// repeated, and the last pass looks older than it is.
	Scrub = many("scrub/", storeOnly, GoesBack)
)
