package cluster

import (
	"errors"
	"time"

	"github.com/shearpin/shearpin/dcp"
)

// Status describes a cluster and its buckets. The manager builds it from information that it
// already has, without querying any node.
type Status struct {
	// Maintenance is the current maintenance window, during which the manager takes no automatic
	// action. It is nil if there is none.
	Maintenance *Maintenance `json:"maintenance,omitempty"`
	// AutoFailover is nil if automatic failover is off.
	AutoFailover *AutoFailover `json:"auto_failover,omitempty"`
	// Returns lists the failed-over nodes that the manager plans to add back to the cluster
	// automatically.
	Returns []Return `json:"returns,omitempty"`
	// Failbacks lists the nodes to which the manager will automatically move active vbuckets back.
	// These nodes lost their actives without a failover: after a crash, or in an interrupted
	// handover, which moves a node's actives away before a planned shutdown.
	Failbacks []string `json:"failbacks,omitempty"`
	// Stopping names the nodes that have announced a clean stop of their engine. A node is listed
	// until it has handed its actives over, or has stopped.
	Stopping []string `json:"stopping,omitempty"`

	// Incidents lists the automatic failovers of the last day, newest first, including those that
	// the manager refused to carry out. Older ones stay listed while they need an operator's
	// attention.
	//
	// A node may also be failed over as part of a planned shutdown. That is only listed if it needs
	// an operator's attention.
	Incidents []Incident `json:"incidents,omitempty"`

	// Saved lists the last week's backups of diverged copies, newest first. Such a backup is made
	// before a copy is deleted, to preserve the changes that no other copy has.
	Saved []SavedChanges `json:"saved,omitempty"`
	// Deleted lists the documents that were deleted in the last week because they couldn't be read
	// from disk, newest first. An operator has to allow that with [CopyChoice].AllowLoss.
	Deleted []DeletedDocuments `json:"deleted,omitempty"`

	// Restoring is set while the restore of a whole cluster from a backup is unfinished. It is
	// cleared after a week, even if the restore was never finished.
	Restoring Restoring `json:"restoring,omitzero"`
	// RollingRestart is set while a rolling restart is running or interrupted.
	RollingRestart RollingRestart `json:"rolling_restart,omitzero"`
	// Replacement is set while a replacement of machines is running or interrupted.
	Replacement Replacement `json:"replacement,omitzero"`

	State State `json:"state"`
	// Cluster identifies this cluster to other managers.
	Cluster ClusterIdentity `json:"cluster"`
	// Run is the ID of the current rebalance, empty if there is none. Progress is how
	// far it has got.
	Run      string    `json:"rebalance_id,omitempty"`
	Progress *Progress `json:"progress,omitempty"`
	// Origin says who asked for the current rebalance, and why. It is nil if no
	// rebalance is running.
	Origin *Origin `json:"origin,omitempty"`
	// Retry is a failed rebalance that will be retried or is being retried, nil if there is none.
	Retry *PendingRetry `json:"retry,omitempty"`
	// Members are the known nodes, in the order in which they were added.
	Members []Member `json:"members"`
	// Nodes has the status of each member, in the same order.
	Nodes []NodeStatus `json:"nodes"`
	// Warnings describe nodes that are up, but are running out of a resource.
	Warnings []NodeWarning `json:"warnings,omitempty"`
	// ClientProblems lists the reasons why newly started clients can't use the cluster, although
	// the nodes are up. These problems keep the cluster from being [Healthy], but they neither
	// cause nor prevent a failover or a rebalance.
	ClientProblems []HealthProblem `json:"client_problems,omitempty"`
	// Contested lists the members that the manager won't touch, because the member's KV engine:
	//   - belongs to another cluster;
	//   - is also a member under another name; or
	//   - has documents of its own in a bucket, from a time when it ran without a manager.
	Contested []ContestedMember `json:"contested,omitempty"`
	// UsersBehind lists the nodes that have not confirmed the latest change to the users, as in
	// [Users].Behind.
	UsersBehind map[string]string `json:"users_behind,omitempty"`
	// Erasing lists the flushes and deletions of buckets that some nodes have not carried out yet.
	Erasing []Erasing `json:"erasing,omitempty"`
	// UnknownBuckets lists the buckets that the nodes have and the store lacks.
	UnknownBuckets []UnknownBucket `json:"unknown_buckets,omitempty"`
	// Advice says what an operator should do next, one action per entry. Some entries may be
	// alternatives, of which only one is needed.
	//
	// Nodes that are not running, or are out of memory or disk space, are dealt with first. Most
	// advice on failed-over nodes and on missing or lagging replicas only follows once the nodes
	// that the buckets need are running.
	Advice []Remedy `json:"advice,omitempty"`
	// Unsafe is set if failing over the nodes that are down would lose data. It names those nodes,
	// and describes the data. It lists all affected vbuckets, whereas Advice may name only the
	// first few.
	Unsafe *UnsafeFailover `json:"unsafe,omitempty"`
	// Buckets are sorted by name.
	Buckets []BucketStatus `json:"buckets"`
	// LastReport is the report of the last rebalance, without its list of vbuckets. It is nil if
	// there was none.
	LastReport *Report `json:"last_report,omitempty"`
}

// Erasing describes an unfinished flush or deletion of a bucket: some nodes did not answer at the
// time. Those nodes delete their copies when they return.
type Erasing struct {
	Bucket  string   `json:"bucket"`
	Deleted bool     `json:"deleted,omitempty"`
	Nodes   []string `json:"nodes"`
	// Serving lists those of Nodes that were lost during a flush, and may still be serving the old
	// documents. Their active copies are saved to files before they are erased: see [Status].Saved.
	Serving []string `json:"serving,omitempty"`
}

// UnknownBucket is a bucket that the nodes have and the store lacks, such as one that was created
// after the backup from which the store was restored. The manager neither repairs nor rebalances
// it. Until it is adopted or ignored, the cluster isn't [Healthy], and Nodes can't be removed.
type UnknownBucket struct {
	Name string `json:"name"`
	// Nodes are the members that have, or may have, copies of the bucket.
	Nodes []string `json:"nodes"`
}

// BucketStatus describes a bucket.
type BucketStatus struct {
	Name     string `json:"name"`
	UUID     string `json:"uuid"`
	VBuckets int    `json:"vbuckets"`
	Replicas int    `json:"replicas"`
	// QuotaBytes is the memory that each node may use for the bucket. Directory is where nodes keep
	// the bucket's files. Compaction is nil if the bucket uses the cluster's settings.
	QuotaBytes int64             `json:"quota_bytes,omitempty"`
	Directory  string            `json:"directory,omitempty"`
	Compaction *BucketCompaction `json:"compaction,omitempty"`
	// Eviction and Copy are as in [BucketConfig].
	Eviction Eviction   `json:"eviction,omitempty"`
	Copy     CopyMethod `json:"copy,omitempty"`
	// Kind and Backend are as in [BucketConfig].
	Kind    BucketKind `json:"kind,omitempty"`
	Backend string     `json:"backend,omitempty"`
	BucketSettings
	// Servers are the nodes that hold the bucket now, including those that are joining or leaving.
	Servers []string `json:"servers"`
	// Map counts the vbuckets that lack an active or replicas, and the copies on each node.
	Map MapSummary `json:"map"`
	// Documents is the number of documents in the bucket, and may be a few seconds old. It is nil
	// unless all nodes with actives have reported their counts.
	Documents *uint64 `json:"documents,omitempty"`
	// Limits lists the restrictions that follow from the bucket's settings, one sentence each.
	Limits []string `json:"limits,omitempty"`
	// Checked is when the janitor last checked the bucket, zero if it has not yet.
	Checked time.Time `json:"checked"`
	// Hold says why the manager refuses to change the bucket: its nodes have newer state than the
	// store. It is empty if all is well.
	Hold string `json:"hold,omitempty"`
	// Problems describes what is wrong with the bucket, such as the nodes and steps that failed in
	// the janitor's last run.
	Problems []string `json:"problems,omitempty"`
	// ProblemDetails has the entries of Problems in the same order, with their kinds and nodes.
	ProblemDetails []HealthProblem `json:"problem_details,omitempty"`
	// OutOfMemory lists the nodes that are reported as [NodeFull] because this bucket has run out
	// of memory on them. A node isn't listed if it also has a problem other than memory, such as a
	// full disk.
	OutOfMemory []string `json:"out_of_memory,omitempty"`
	// Fenced lists the nodes whose agents have stopped their actives of this bucket while they were
	// cut off, and haven't lifted that fence yet. A node is only listed once its agent is connected
	// again.
	Fenced []string `json:"fenced,omitempty"`
	// Held are the vbuckets that the janitor left unchanged because it could not repair them
	// safely, sorted.
	Held []HeldVBucket `json:"held,omitempty"`
	// Kept lists, by vbucket, the nodes with a diverged copy: one that is outside the chain, but
	// was not deleted because it has data that the active lacks.
	Kept map[uint16][]string `json:"kept,omitempty"`
	// KeptChanges has an entry for each diverged copy in BucketStatus.Kept. The entry says how many
	// of the copy's changes the active lacks, and how many of the active's changes the copy lacks.
	KeptChanges Divergence `json:"kept_changes,omitempty"`
	// Losses lists the possible losses of acknowledged changes from the last few days. If vbuckets
	// had to be recreated empty, that loss stays listed until an operator acknowledges it.
	Losses []PossibleLoss `json:"losses,omitempty"`
	// Backup is what backup commands have reported about this bucket.
	Backup BackupStatus `json:"backup,omitzero"`
	// Comparison has the state of the background check that compares the bucket's copies with each
	// other, and lists the copies that are known to differ or to be unreadable.
	//
	// It is nil if there is nothing to report: no such copies are known, and the check is turned
	// off or the bucket has no replicas.
	Comparison *Comparison `json:"comparison,omitempty"`
}

// MapSummary sums up a map.
type MapSummary struct {
	// Epoch is the bucket's fencing number. It goes up with each rebalance, failover or repair that
	// changes the bucket. Commands from earlier operations carry a lower epoch, and are refused.
	Epoch uint64 `json:"epoch"`
	// Nodes counts the copies on each node.
	Nodes map[string]CopyCount `json:"nodes"`
	// Lost counts the vbuckets without an active. Short counts those with too few replicas.
	Lost  int `json:"lost"`
	Short int `json:"short"`
	// Dead counts the vbuckets whose active copy doesn't serve clients, although its engine is
	// running. The usual causes are:
	//   - The engine hasn't loaded the bucket yet.
	//   - Another node is down, and the manager keeps the copy offline until that node returns or
	//     is failed over.
	Dead int `json:"dead,omitempty"`
	// NotDurable counts the vbuckets whose active works but can't take durable writes, because less
	// than a majority of their chain is up.
	NotDurable int `json:"not_durable,omitempty"`
	// AwaitingDisk counts, by node, the vbuckets that can't acknowledge durable writes until that
	// node has written its replica to disk. This is normal for a moment after a backfill.
	AwaitingDisk map[string]int `json:"awaiting_disk,omitempty"`
	// OutOfSync counts the vbuckets that have a running replica that isn't known to be in sync.
	// Either the replica may lack acknowledged changes, or no recent poll has confirmed that it
	// keeps up with its active. The copies are polled every 2 s.
	OutOfSync int `json:"out_of_sync,omitempty"`
	// Moving counts the vbuckets that the current rebalance still has to move. If no rebalance is
	// running, it counts the vbuckets that a rebalance of all nodes would move.
	Moving int `json:"moving"`
	// Planning means that the manager is still working out how many vbuckets would move. Until it
	// has finished, MapSummary.Moving is 0.
	Planning bool `json:"planning,omitempty"`
}

// CopyCount counts the copies that the map gives a node.
type CopyCount struct {
	Active  int `json:"active"`
	Replica int `json:"replica"`
}

// HeldVBucket is a vbucket that the janitor left unchanged because it could not repair it safely.
type HeldVBucket struct {
	VB     uint16   `json:"vb"`
	Kind   HoldKind `json:"kind"`
	Reason string   `json:"reason"`
	// Cause is the same explanation as Reason, but with the vbucket's number left out, so that
	// vbuckets with the same problem can be grouped. It is empty if the explanation only fits this
	// vbucket.
	Cause string `json:"cause,omitempty"`
	// Node names a node that the janitor must hear from before it can repair the vbucket. If there
	// are several, it names one that is down, if possible. It is only filled in when the
	// HeldVBucket is part of a [Status].
	Node string `json:"node,omitempty"`
}

// ErrNoReport means that a report does not exist, or is no longer kept.
var ErrNoReport = errors.New("no such report")

// ReplicationRecord describes one replication, including the last messages on its connections.
type ReplicationRecord struct {
	// Bucket is the bucket that is replicated, and Consumer is the node that receives it. The node
	// that sends it is in Status.Producer.
	Bucket, Consumer string
	Status           dcp.ReplicationStatus
	// Flight is the replication's flight recorder: the most recent DCP control messages on its
	// connections. See [dcp.Manager.Flight]. It is empty while the connections are down.
	Flight []dcp.FlightEvent
	// Err is why other fields are missing or incomplete.
	Err error
}

// Maintenance is a maintenance window: a period in which the manager takes no automatic action.
type Maintenance struct {
	Since time.Time `json:"since"`
	Until time.Time `json:"until"`
	// Who and Reason say who asked for the maintenance window, and why.
	Who    string `json:"who,omitempty"`
	Reason string `json:"reason,omitempty"`
}

// RetryState is the state of a retry.
type RetryState string

// The states.
const (
	RetryNotPending RetryState = "not_pending"
	// RetryPending means that the retry is waiting to start.
	RetryPending RetryState = "pending"
	// RetryInProgress means that the retry is running.
	RetryInProgress RetryState = "in_progress"
)

// PendingRetry is a failed rebalance that will be retried, or is being retried.
type PendingRetry struct {
	State RetryState `json:"retry_rebalance"`
	// RebalanceID is the ID of the original rebalance, whose failure led to the retries. The report
	// of each retry has this ID in [Report].RetryOf.
	RebalanceID string        `json:"rebalance_id"`
	Type        RebalanceType `json:"type"`
	// AttemptsRemaining counts the retries that have not started.
	AttemptsRemaining int `json:"attempts_remaining"`
	// At is when the next retry starts, zero if it is running.
	At time.Time `json:"at"`
	// RetryAfter is the time left until the next retry starts.
	RetryAfter Seconds `json:"retry_after_secs"`
	// Keep, Buckets and Nodes are the arguments of the failed operation. Keep and Buckets come from
	// the rebalance's [Request]. For a graceful failover, Nodes lists the nodes to fail over.
	Keep    []string `json:"keep,omitempty"`
	Buckets []string `json:"buckets,omitempty"`
	Nodes   []string `json:"nodes,omitempty"`
}

// Replacement records that an operator is in the middle of replacing or retiring machines.
//
// Before a machine shuts down, it can ask the manager whether the cluster can spare it. During a
// replacement, the answer is always no. A replacement takes a series of commands, and between two
// of them the cluster can look safer than it is.
type Replacement struct {
	// Unfinished means that a replacement of machines has begun, and has not been completed.
	Unfinished bool `json:"unfinished,omitempty"`
}

// RollingRestart tells the manager that an external tool is restarting all engines, one after
// another. The manager uses this record to avoid having two machines down at once.
//
// While the restart is unfinished, the manager refuses machines permission to shut down. It also
// delays moving the actives off a stopping node until the restart's failed-over node is back, and
// until any operator's rebalance has ended.
type RollingRestart struct {
	// Unfinished means that a rolling restart has begun, and has not been completed.
	Unfinished bool `json:"unfinished,omitempty"`
	// Run means that the rolling restart was given a command to run on each machine. The text of
	// that command is not recorded, because it may contain secrets.
	Run bool `json:"run,omitempty"`
	// Reboot means that whole machines restart.
	Reboot bool `json:"reboot,omitempty"`
	// InPlace means that the nodes are restarted without being failed over first, so they stay in
	// the map.
	InPlace bool `json:"in_place,omitempty"`
	// Node is the last node that the rolling restart began to fail over, or empty if there is none.
	Node string `json:"node,omitempty"`
}
