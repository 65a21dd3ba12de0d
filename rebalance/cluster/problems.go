package cluster

// Problem is something that is wrong with a cluster, or a remark on what the cluster is doing. The
// command's status and the web page print these. Programs should decide by the other fields,
// because the wording of Text may change.
type Problem struct {
	Kind  ProblemKind  `json:"kind"`
	Level ProblemLevel `json:"level"`
	// Prevents is the condition that can't hold while the problem lasts, if there is one. What
	// prevents [Healthy] or [Balanced] prevents [Settled] too.
	Prevents Condition `json:"prevents,omitempty"`

	// Nodes and Bucket are the subject of the problem. Both are empty if it concerns the whole
	// cluster.
	Nodes  []string `json:"nodes,omitempty"`
	Bucket string   `json:"bucket,omitempty"`
	// VBuckets counts the affected vbuckets, and is 0 if the problem isn't about vbuckets.
	VBuckets int `json:"vbuckets,omitempty"`
	// Example is set if the remedy differs from vbucket to vbucket. It is one of the affected
	// vbuckets, for which rebalance.Cluster.Explain has the remedies.
	Example *uint16 `json:"example,omitempty"`

	// Text describes the problem in a sentence. Details are further lines, and Cause is the chain
	// of errors behind the problem, outermost first.
	Text    string   `json:"text"`
	Details []string `json:"details,omitempty"`
	Cause   []string `json:"cause,omitempty"`
	// Remedies are what an operator can do now. It is empty if the manager solves the problem by
	// itself, or if another problem has to be solved first.
	Remedies []Remedy `json:"remedies,omitempty"`
}

// ProblemLevel says how urgent a [Problem] is.
type ProblemLevel string

// The levels.
const (
	// LevelCritical means that clients or data are affected now, or that a repair is blocked until
	// an operator steps in.
	LevelCritical ProblemLevel = "critical"
	// LevelWarning means that the cluster is less able to survive a failure, for example because
	// replicas are missing, or that something has failed or needs attention.
	LevelWarning ProblemLevel = "warning"
	// LevelNote is for a remark that explains what the cluster is doing.
	LevelNote ProblemLevel = "note"
)

// HealthProblem is something that keeps a cluster from being [Healthy]. Programs should decide by
// its Kind and its Nodes, because the wording of Text may change.
type HealthProblem struct {
	Kind ProblemKind `json:"kind"`
	// Nodes are the nodes that have the problem. It is empty if the problem can't be attributed to
	// particular nodes.
	Nodes []string `json:"nodes,omitempty"`
	// IsManagement means that the problem is with the manager's HTTP port for clients, and not with
	// a KV engine. If a node runs on the same machine as the leading manager, Nodes names that
	// node.
	IsManagement bool `json:"management,omitempty"`
	// Text describes the problem in a sentence.
	Text string `json:"text"`
}

// ProblemKind says what sort of problem a [Problem], a [HealthProblem] or an [Unmet] is. Later
// releases may add kinds.
type ProblemKind string

// The kinds in [Status].ClientProblems.
const (
	// ProblemConnection means that an engine's client port refuses or closes new connections, or
	// doesn't answer on them.
	ProblemConnection ProblemKind = "connection"
	// ProblemCertificate means that new clients can't set up TLS with an engine or with the
	// management port, usually because a certificate has expired or lacks the host's name.
	ProblemCertificate ProblemKind = "certificate"
	// ProblemManagement is like ProblemConnection, for the management port.
	ProblemManagement ProblemKind = "management"
	// ProblemTraffic means that an engine refuses clients' writes to a bucket that it should serve.
	ProblemTraffic ProblemKind = "traffic"
)

// The kinds in [BucketStatus].ProblemDetails.
const (
	// ProblemRepair means that a step of the janitor's last run has failed.
	ProblemRepair ProblemKind = "repair"
	// ProblemHold means that the janitor's last run could not change the bucket, because the
	// bucket's nodes have, or may have, newer state than the store.
	ProblemHold ProblemKind = "hold"
	// ProblemSettings means that engines run the bucket with other settings than the stored ones.
	ProblemSettings ProblemKind = "settings"
	// ProblemTombstones means that an ephemeral bucket has little room left for documents, because
	// its memory is full of tombstones or of the records that durable writes leave behind. The
	// engine can't evict either kind until it is older than [BucketSettings].TombstoneAge.
	ProblemTombstones ProblemKind = "tombstones"
	// ProblemCollections means that the bucket's nodes can't agree on its collections.
	ProblemCollections ProblemKind = "collections"
)

// The other kinds that keep a cluster from being [Healthy].
const (
	// ProblemNode means that a node is down, or has a [NodeProblem] without a kind of its own.
	ProblemNode ProblemKind = "node"
	// ProblemFull means that a node is up, but is [NodeFull].
	ProblemFull ProblemKind = "full"
	// ProblemNotPersisting means that a node is up, but is [NodeNotPersisting].
	ProblemNotPersisting ProblemKind = "not_persisting"
	// ProblemAgent means that a node's agent isn't connected.
	ProblemAgent ProblemKind = "agent"
	// ProblemContested stands for an entry of [Status].Contested.
	ProblemContested ProblemKind = "contested"
	// ProblemUsers stands for an entry of [Status].UsersBehind.
	ProblemUsers ProblemKind = "users"
	// ProblemUnknownBucket stands for an entry of [Status].UnknownBuckets.
	ProblemUnknownBucket ProblemKind = "unknown_bucket"
	// ProblemUnchecked means that the manager hasn't checked a bucket yet, or hasn't answered.
	ProblemUnchecked ProblemKind = "unchecked"
	// ProblemNoActive means that vbuckets have no active that serves clients.
	ProblemNoActive ProblemKind = "no_active"
	// ProblemTooFewReplicas stands for [MapSummary].Short.
	ProblemTooFewReplicas ProblemKind = "too_few_replicas"
	// ProblemNotDurable stands for [MapSummary].NotDurable.
	ProblemNotDurable ProblemKind = "not_durable"
	// ProblemAwaitingDisk stands for an entry of [MapSummary].AwaitingDisk.
	ProblemAwaitingDisk ProblemKind = "awaiting_disk"
	// ProblemOutOfSync stands for [MapSummary].OutOfSync.
	ProblemOutOfSync ProblemKind = "out_of_sync"
	// ProblemUnreadable means that copies can't be read from disk.
	ProblemUnreadable ProblemKind = "unreadable"
	// ProblemHeldVBuckets stands for [BucketStatus].Held.
	ProblemHeldVBuckets ProblemKind = "held_vbuckets"
)

// The kinds that keep a cluster from being [Balanced] or [Settled].
const (
	// ProblemBusy means that an operation, such as a rebalance, is running.
	ProblemBusy ProblemKind = "busy"
	// ProblemRetry means that a failed rebalance will start again.
	ProblemRetry ProblemKind = "retry"
	// ProblemMoves means that vbuckets have to move, or that their number isn't known yet.
	ProblemMoves ProblemKind = "moves"
	// ProblemFailedOver means that a node is failed over.
	ProblemFailedOver ProblemKind = "failed_over"
	// ProblemStopping means that a node has announced a clean stop.
	ProblemStopping ProblemKind = "stopping"
	// ProblemMaintenance means that a maintenance window is open.
	ProblemMaintenance ProblemKind = "maintenance"
	// ProblemTooRecent means that the cluster hasn't been settled for long enough yet.
	ProblemTooRecent ProblemKind = "too_recent"
)

// The kinds that prevent no [Condition] by themselves, so that no [Unmet] has them.
const (
	// ProblemOutage means that nodes with copies aren't running. It sums up what that costs.
	ProblemOutage ProblemKind = "outage"
	// ProblemFenced stands for an entry of [BucketStatus].Fenced.
	ProblemFenced ProblemKind = "fenced"
	// ProblemSlow means that a node is up, but is [NodeSlow].
	ProblemSlow ProblemKind = "slow"
	// ProblemWarning stands for an entry of [Status].Warnings.
	ProblemWarning ProblemKind = "warning"
	// ProblemAutoFailover says what the manager does about a failed node, or why it doesn't act.
	ProblemAutoFailover ProblemKind = "auto_failover"

	// ProblemDiverged stands for [BucketStatus].Kept.
	ProblemDiverged ProblemKind = "diverged"
	// ProblemLoss stands for an entry of [BucketStatus].Losses.
	ProblemLoss ProblemKind = "loss"
	// ProblemDiffering means that the copies of vbuckets have different documents.
	ProblemDiffering ProblemKind = "differing"
	// ProblemComparison says when a bucket's copies were last compared, and whether that is
	// overdue.
	ProblemComparison ProblemKind = "comparison"
	// ProblemBackup says when a bucket was last backed up, and what has gone wrong since.
	ProblemBackup ProblemKind = "backup"
	// ProblemErasing stands for an entry of [Status].Erasing.
	ProblemErasing ProblemKind = "erasing"
	// ProblemSaved stands for an entry of [Status].Saved.
	ProblemSaved ProblemKind = "saved"
	// ProblemDeleted stands for an entry of [Status].Deleted.
	ProblemDeleted ProblemKind = "deleted"

	// ProblemStuck means that a rebalance, or one of its takeovers, makes no progress.
	ProblemStuck ProblemKind = "stuck"
	// ProblemPaused means that a rebalance is paused.
	ProblemPaused ProblemKind = "paused"
	// ProblemUnfinished means that a rebalance or a graceful failover has left work undone.
	ProblemUnfinished ProblemKind = "unfinished"
	// ProblemUnbalanced means that nothing but a rebalance is needed to balance the cluster.
	ProblemUnbalanced ProblemKind = "unbalanced"
	// ProblemRestoring stands for [Status].Restoring.
	ProblemRestoring ProblemKind = "restoring"
	// ProblemRollingRestart stands for [Status].RollingRestart.
	ProblemRollingRestart ProblemKind = "rolling_restart"
	// ProblemReplacement stands for [Status].Replacement.
	ProblemReplacement ProblemKind = "replacement"
)
