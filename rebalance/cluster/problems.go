package cluster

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

// ProblemKind says what sort of problem a [HealthProblem] or an [Unmet] is. Later releases may add
// kinds.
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

// The kinds that only an [Unmet] has. These keep a cluster from being [Healthy].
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
