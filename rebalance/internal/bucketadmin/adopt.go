package bucketadmin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// adoption rebuilds a bucket's entry in the store from the state of its nodes.
type adoption struct {
	*Admin
	bucket  string
	without []string
	// disaster is true if the nodes that are permanently gone may have kept serving clients after
	// this store was last written. Another manager may then have made changes that this store
	// lacks.
	disaster bool
	// newest is the newest map on any node. The field from names that node.
	newest publish.Published
	from   string
	// holders are the nodes whose map has the same bucket UUID as the newest map, and was published
	// from the same store. Its revision may be older.
	holders []string
}

// Adopt implements Cluster.Adopt. The adoption goes ahead without the nodes that are listed in its
// third parameter, which must be permanently gone.
func (a *Admin) Adopt(ctx context.Context, bucket string, without []string, disaster bool) error {
	adopting := &adoption{Admin: a, bucket: bucket, without: without, disaster: disaster}
	return a.Orchestrator.Exclusively(ctx, adopting.run)
}

func (a *adoption) run(ctx context.Context) error {
	if err := a.Engines.RefuseCouchbaseServer(ctx, lists.Exclude(settings.NamesOf(a.Members.All()), a.without...)); err != nil {
		return err
	}
	a.Engines.TakeOverAgents(ctx, lists.Exclude(settings.NamesOf(a.Members.WithAgents()), a.without...))
	if err := a.find(ctx); err != nil {
		return err
	}
	if err := a.Mirror.SettleBucket(ctx, a.bucket); err != nil {
		return err
	}
	doc, err := a.document(ctx)
	if err != nil {
		return err
	}
	if err := a.Engines.Claim(ctx, a.without); err != nil {
		return err
	}
	if err := a.doubtRecords(ctx, doc); err != nil {
		return err
	}
	if err := a.configure(ctx, doc.Servers); err != nil {
		return err
	}
	generation, err := a.Buckets.Renew(ctx, a.newest.Epoch)
	if err != nil {
		return err
	}
	a.Staleness.Generation.Store(generation)
	if a.disaster {
		if err := a.Repairer.Distrust(ctx, doc); err != nil {
			return err
		}
	}
	if err := a.save(ctx, doc); err != nil {
		return err
	}
	if err := a.correctMemberships(ctx, doc); err != nil {
		return err
	}
	if err := a.Staleness.Confirm(ctx, a.bucket); err != nil {
		return err
	}
	if err := a.Unknown.Own(ctx, a.bucket); err != nil {
		return err
	}
	a.Mirror.Share(ctx)
	a.Staleness.Trust(a.bucket, settings.NamesOf(a.Members.All())...)
	a.Snapshot.ForgetJanitor(a.bucket)
	// Send the bucket's collections to its servers. A failure doesn't fail the adoption, because
	// the manager retries this in the background.
	if err := a.Publisher.ShareManifest(ctx, a.bucket, lists.Exclude(doc.Servers, a.without...)); err != nil {
		a.Log.Warn("collections_not_shared", "bucket", a.bucket, "err", err)
	}
	a.Log.Warn("bucket_adopted", "bucket", a.bucket, "node", a.from, "generation", a.newest.Epoch, "revision", a.newest.Revision)
	if err := a.Workers.Start(ctx, a.bucket, doc.Servers); err != nil {
		return err
	}
	// A failover may follow at once, and must find the surviving actives.
	if err := a.Fences.Lift(ctx, a.bucket); err != nil {
		a.Log.Warn("fence_not_lifted", "bucket", a.bucket, "err", err) // it is tried again every second
	}
	return nil
}

// doubtRecords discards or corrects the records that would do harm if they came from an outdated
// store, such as those of unfinished operations.
func (a *adoption) doubtRecords(ctx context.Context, doc store.BucketDoc) error {
	// The manager may have resumed a rebalance from the outdated store. That rebalance has failed,
	// and must not be retried.
	if err := a.Orchestrator.CancelRetry(ctx); err != nil {
		return err
	}
	if err := a.doubtRecordsOf(ctx, doc); err != nil {
		return err
	}
	return a.discardPendingWork(ctx)
}

// find asks the nodes for their maps, and picks the newest.
func (a *adoption) find(ctx context.Context) error {
	copied, err := a.Buckets.Copied(ctx)
	if err != nil {
		return err
	}
	_, restored := copied[a.bucket]
	ask := lists.Exclude(settings.NamesOf(a.Members.All()), a.without...)
	answers, _ := engineconn.OnNodes(ask, "asking for the map", func(node string) (publish.Published, error) {
		if err := a.Mirror.Recall(ctx, node); err != nil {
			return publish.Published{}, err
		}
		return a.Staleness.PublishedOn(ctx, node, a.bucket)
	})
	if silent := lists.Exclude(ask, slices.Sorted(maps.Keys(answers))...); len(silent) > 0 {
		return &cluster.AdoptIncompleteError{Bucket: a.bucket, Nodes: silent, Without: a.without}
	}
	deleted, err := a.deletedUUIDs(ctx)
	if err != nil {
		return err
	}
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		m := answers[node]
		if slices.Contains(deleted, m.UUID) {
			continue // the node has missed the deletion
		}
		if restored && m.Epoch == a.Staleness.Generation.Load() {
			continue // this map came from the outdated store
		}
		if m.Name != "" && !m.Standalone && (a.from == "" || m.Version().Newer(a.newest.Version())) {
			a.newest, a.from = m, node
		}
	}
	a.holders = lists.Keep(slices.Sorted(maps.Keys(answers)), func(node string) bool {
		return answers[node].UUID == a.newest.UUID && answers[node].Epoch == a.newest.Epoch
	})
	return nil
}

// deletedUUIDs returns the UUIDs of the deleted buckets of this name that a node may still have.
func (a *adoption) deletedUUIDs(ctx context.Context) ([]string, error) {
	stored, err := a.Creator.Stored(ctx, a.bucket)
	uuids := []string{stored.Deleted}
	for _, left := range a.Eraser.Left() {
		if left.Deleted {
			uuids = append(uuids, left.UUID)
		}
	}
	return uuids, catalog.IgnoreNotFound(err)
}

// document converts the newest map into a document for the store.
func (a *adoption) document(ctx context.Context) (doc store.BucketDoc, err error) {
	if a.from == "" {
		return a.fromCopies(ctx)
	}
	return a.newest.Document(func(addr string) (string, error) { return a.memberAt(ctx, addr) })
}

// fromCopies corrects the store's own map from what the active copies report. It is used when all
// engines have restarted, and so have lost the published map. Even after a restart, an engine still
// knows the chain of each vbucket for which it has the active copy.
func (a *adoption) fromCopies(ctx context.Context) (doc store.BucketDoc, err error) {
	doc, err = a.storedOrBlank(ctx)
	if err != nil {
		return doc, err
	}
	members := lists.Exclude(settings.NamesOf(a.Members.All()), a.without...)
	answers, err := a.readCopies(ctx, doc, members)
	if err != nil {
		return doc, err
	}
	for vb, chain := range doc.Map {
		node := chain.Active()
		for _, other := range members {
			info, best := answers[other][uint16(vb)], answers[node][uint16(vb)]
			if info.State == mcbp.VBucketActive &&
				(best.State != mcbp.VBucketActive || (node != chain.Active() && info.HighSeqno > best.HighSeqno)) {
				node = other
			}
		}
		info := answers[node][uint16(vb)]
		if info.State != mcbp.VBucketActive {
			holders := lists.Keep(members, func(node string) bool { return answers[node][uint16(vb)].HighSeqno > 0 })
			// No copy is active, so the vbucket needs a failover, which only promotes members of
			// the chain. After a disaster, the stored chain may be outdated and have no copy with
			// data. In that case, put such a copy into the chain.
			if a.disaster && len(holders) > 0 && len(lists.Intersect(holders, chain)) == 0 {
				chain[len(chain)-1] = holders[0]
			}
			continue
		}
		var known vbmap.Chain
		if len(info.Topology) > 0 {
			known = info.Topology[0]
		}
		switch {
		case known.Active() == node && len(lists.Exclude(known, members...)) == 0:
			doc.Map[vb] = known.Aligned(doc.Replicas + 1)
		// The chain stored with an active copy should begin with this node's name. If it doesn't,
		// it was written by a manager that used other node names, and is useless. Rebuild the chain
		// from the nodes that have replicas instead.
		case len(known) > 0 && known.Active() != node:
			replicas := replicasOf(uint16(vb), settings.NamesOf(a.Members.Active()), answers)
			doc.Map[vb] = append(vbmap.Chain{node}, replicas...).Aligned(doc.Replicas + 1)
		case node != chain.Active():
			doc.Map[vb] = vbmap.Chain{node}.Aligned(doc.Replicas + 1)
		}
	}
	doc.Servers = lists.Union(doc.Servers, doc.Map.Nodes())
	return doc, nil
}

// replicasOf returns the members that have a replica of vb, starting with the most advanced.
func replicasOf(vb uint16, members []string, copies map[string]map[uint16]kv.VBucketInfo) []string {
	replicas := lists.Keep(members, func(node string) bool { return copies[node][vb].State == mcbp.VBucketReplica })
	slices.SortStableFunc(replicas, func(a, b string) int { return cmp.Compare(copies[b][vb].HighSeqno, copies[a][vb].HighSeqno) })
	return replicas
}

// configure replaces the bucket's stored settings with those that its nodes report. Settings that
// only the manager uses are kept.
//
// An outdated store may have missed an edit. It may even describe an earlier bucket of the same
// name, and so name the wrong data directory.
func (a *adoption) configure(ctx context.Context, servers []string) error {
	stored, err := a.Creator.Stored(ctx, a.bucket)
	known := err == nil
	if a.from == "" || (!known && !errors.Is(err, store.ErrNotFound)) {
		return err
	}
	if stored.UUID == a.newest.UUID && a.Mirror.Remembers(a.from) {
		return nil // the agents have brought the settings up to date, whereas an engine may have missed an edit
	}
	config := stored.BucketConfig
	config.Name = a.bucket
	config.VBuckets = len(a.newest.VBuckets.Map)
	config.Replicas = a.newest.VBuckets.Replicas
	running, err := engineconn.OnNodes(a.holders, "asking for the settings", func(node string) (nodes.Running, error) {
		current, err := nodes.RunningOn(ctx, a.Guard.SendFor(nodes.Adopt), a.Limits.Query, node, a.bucket)
		if engineconn.WithoutBucket(err) { // the node only has the map
			err = nil
		}
		return current, err
	})
	if err != nil {
		return err
	}
	if config, err = nodes.WithKindOf(running, config); err != nil {
		return err
	}
	config = settings.Adopt(config, nodes.ReportsOf(running, config), a.newest.TombstoneAge)
	quota, votes := int64(0), map[string]int{}
	for _, node := range lists.Union([]string{a.from}, a.holders) {
		current := running[node]
		quota = max(quota, current.Quota) // a node may have missed an edit, and its documents may not fit the lower quota
		if directory, ok := strings.CutSuffix(current.Path, "/"+a.bucket); ok {
			votes[directory]++
			if votes[directory] > votes[config.Directory] {
				config.Directory = directory
			}
		}
	}
	config.QuotaBytes = cmp.Or(quota, config.QuotaBytes)
	if config.Eviction != cluster.FullEviction && config.Copy == cluster.CopyFiles {
		config.Copy = ""
	}
	if config, err = settings.CheckBucket(config); err != nil {
		return err
	}
	if !known {
		stored = nodes.StoredConfig{}
	}
	// If the engines have a higher maximum TTL than the store, the store has missed an edit that
	// raised the limit. Record that increase, with an unknown time.
	if settings.LowersMaxTTL(config.BucketSettings, stored.BucketSettings) {
		stored.TTLRaised, stored.TTLServers = cmp.Or(stored.TTLRaised, cluster.Unwatched), servers
	}
	stored.BucketConfig, stored.UUID = config, a.newest.UUID
	stored.TombstoneEdit = a.newest.TombstoneEdit
	return a.Creator.Save(ctx, stored)
}

// save writes the adopted bucket's document to the store. It gives the document a higher epoch,
// which fences out any operation that is still working from the previous document.
func (a *adoption) save(ctx context.Context, doc store.BucketDoc) error {
	epoch, err := a.Buckets.NextEpoch(ctx)
	if err != nil {
		return err
	}
	doc.Epoch = epoch
	_, err = a.Buckets.Update(ctx, a.bucket, func(d *store.BucketDoc) error {
		doc.Clients = d.Clients
		if doc.UUID == d.UUID { // the manifest of an earlier bucket would drop this one's collections
			doc.Collections = d.Collections
		}
		*d = doc.Clone()
		return nil
	})
	if errors.Is(err, store.ErrNotFound) {
		_, err = a.Buckets.Create(ctx, doc)
	}
	return err
}
