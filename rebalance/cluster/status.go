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
	// Returns lists the failed-over nodes that will be added back automatically.
	Returns []Return `json:"returns,omitempty"`
	// Failbacks names the nodes that will get their actives back automatically. These nodes were
	// not failed over, but their actives have moved to other nodes, after a crash or during a
	// handover that was interrupted.
	Failbacks []string `json:"failbacks,omitempty"`
	// Stopping names the nodes that have announced a clean stop of their engine. A node is listed
	// until it has handed its actives over, or has stopped.
	Stopping []string `json:"stopping,omitempty"`

	// Incidents lists the last day's automatic failovers, including those that the manager refused
	// to carry out, newest first. An older incident is listed too if it still needs an operator's
	// action. The planned failover of a handover is only listed if it needs such action.
	Incidents []Incident `json:"incidents,omitempty"`

	// Saved says where the changes of diverged copies were saved in the last week, newest first.
	Saved []SavedChanges `json:"saved,omitempty"`
	// Deleted lists the unreadable documents that operators gave up in the last week, newest first.
	// Since 1.1.
	Deleted []DeletedDocuments `json:"deleted,omitempty"`

	// Restoring is set while the restore of a whole cluster from a backup is unfinished. It is
	// cleared after a week, even if the restore was never finished.
	Restoring Restoring `json:"restoring,omitzero"`
	// RollingRestart is set while a rolling restart is running or interrupted.
	RollingRestart RollingRestart `json:"rolling_restart,omitzero"`
	// Replacement is set while a replacement of machines is running or interrupted. Since 1.2.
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
	// cause nor prevent a failover or a rebalance. Since 1.3.
	ClientProblems []HealthProblem `json:"client_problems,omitempty"`
	// Contested lists the members that the manager leaves unchanged, because of a conflict over
	// their KV engines. There are three kinds of conflict. The engine may belong to another
	// cluster. It may be a member under two names. Or it may have served a bucket without a
	// manager, and so have documents of its own in that bucket.
	Contested []ContestedMember `json:"contested,omitempty"`
	// UsersBehind lists the nodes that have not confirmed the latest change to the users, as in
	// [Users].Behind.
	UsersBehind map[string]string `json:"users_behind,omitempty"`
	// Erasing lists the flushes and deletions of buckets that some nodes have not carried out yet.
	Erasing []Erasing `json:"erasing,omitempty"`
	// Advice says what an operator should do next. While any nodes are full or not running, the
	// advice deals with those nodes. Once all nodes are running, it deals with failed-over nodes,
	// and with replicas that are missing or lagging. Each entry is one action. Some entries may be
	// alternatives, of which only one is needed.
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
	// Serving is only set for a flush. It lists those of Nodes that may merely be cut off from the
	// manager, and so may still be serving clients: see [BucketChange].Serving.
	Serving []string `json:"serving,omitempty"`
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
	// Since 1.3.
	ProblemDetails []HealthProblem `json:"problem_details,omitempty"`
	// OutOfMemory lists the nodes that count as full because this bucket has run out of memory on
	// them. It leaves out nodes that are also full for another reason, such as their disk. Since
	// 1.3.
	OutOfMemory []string `json:"out_of_memory,omitempty"`
	// Held are the vbuckets that the janitor left unchanged because it could not repair them
	// safely, sorted.
	Held []HeldVBucket `json:"held,omitempty"`
	// Kept lists, by vbucket, the nodes with a diverged copy: one that is outside the chain, but
	// was not deleted because it has data that the active lacks.
	Kept map[uint16][]string `json:"kept,omitempty"`
	// KeptChanges says how far the copies in Kept have diverged. For each copy, it counts the
	// changes that only the copy has, and those that only its active has.
	KeptChanges Divergence `json:"kept_changes,omitempty"`
	// Losses lists the possible losses of acknowledged changes from the last few days. If vbuckets
	// had to be recreated empty, that loss stays listed until an operator acknowledges it.
	Losses []PossibleLoss `json:"losses,omitempty"`
	// Backup is what backup commands have reported about this bucket.
	Backup BackupStatus `json:"backup,omitzero"`
	// Comparison is the state of the background comparison of the bucket's copies. It also lists
	// the copies that are known to differ or to be unreadable. It is nil if no such copies are
	// known and the bucket isn't being compared. A bucket isn't compared if it has no replicas, or
	// if the background comparison is off.
	Comparison *Comparison `json:"comparison,omitempty"`
}

// MapSummary sums up a map.
type MapSummary struct {
	// Epoch is a number that grows with each rebalance, failover or repair that changes the bucket.
	// Commands that carry a lower epoch are refused.
	Epoch uint64 `json:"epoch"`
	// Nodes counts the copies on each node.
	Nodes map[string]CopyCount `json:"nodes"`
	// Lost counts the vbuckets without an active. Short counts those with too few replicas.
	Lost  int `json:"lost"`
	Short int `json:"short"`
	// Dead counts the vbuckets whose active copy doesn't serve clients, although its engine is
	// running. That has two possible causes. The engine may not have loaded the bucket yet. Or the
	// manager may be keeping the copy offline while it waits for another node, which is down, to
	// return or to be failed over.
	Dead int `json:"dead,omitempty"`
	// NotDurable counts the vbuckets whose active works but can't take durable writes, because less
	// than a majority of their chain is up.
	NotDurable int `json:"not_durable,omitempty"`
	// AwaitingDisk maps each node to the number of vbuckets whose durable writes are waiting for
	// that node's disk. Such a vbucket acknowledges no durable writes until the node has written
	// its replica to disk. That is normal for a moment after a backfill.
	AwaitingDisk map[string]int `json:"awaiting_disk,omitempty"`
	// OutOfSync counts the vbuckets with a replica that is up, but may lack acknowledged changes or
	// has not recently been confirmed to keep up with its active. The copies are polled every 2 s.
	OutOfSync int `json:"out_of_sync,omitempty"`
	// Moving counts the vbuckets that the current rebalance still has to move. If no rebalance is
	// running, it counts the vbuckets that a rebalance of all nodes would move.
	Moving int `json:"moving"`
	// Planning means that the manager is still computing the field Moving, which is 0 meanwhile.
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
	// Cause is the text of Reason without the vbucket's number, so that vbuckets can be grouped by
	// cause. It is empty if the reason is specific to this vbucket.
	Cause string `json:"cause,omitempty"`
	// Node is a node that the janitor is waiting for before it can repair the vbucket. If the
	// janitor is waiting for several nodes, one that is down is preferred. This field is only set
	// in a [Status]. Since 1.3.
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
	// Flight has the last control messages on the replication's connections, as in
	// [dcp.Manager.Flight]. It is empty while the connections are down.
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
	// Keep and Buckets are the fields of those names in the failed rebalance's [Request]. If it was
	// a graceful failover, Nodes lists the nodes to fail over.
	Keep    []string `json:"keep,omitempty"`
	Buckets []string `json:"buckets,omitempty"`
	Nodes   []string `json:"nodes,omitempty"`
}

// Replacement records that an operator is replacing or retiring machines, which takes a series of
// commands. Between two of those commands, the cluster can look as if it could spare a machine
// although it can't. So no machine gets permission to stop while a replacement is unfinished.
type Replacement struct {
	// Unfinished means that a replacement of machines has begun, and has not been completed.
	Unfinished bool `json:"unfinished,omitempty"`
}

// RollingRestart records that a program is restarting all engines, one after another. The manager
// doesn't carry out the restart itself, but the record changes how it treats machines that want to
// stop.
//
// While the rolling restart is unfinished, no machine gets permission to stop. A node's handover
// also has to wait during that time if the rolling restart has taken a node out of the map, or if
// an operator's rebalance is running.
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
	// Node is the node whose failover the rolling restart has started most recently. It is empty if
	// there is none. Since 1.3.
	Node string `json:"node,omitempty"`
}
