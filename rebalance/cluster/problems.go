package cluster

// HealthProblem is something that keeps a cluster from being [Healthy]. Programs should decide by
// its Kind and its Nodes, because the wording of Text may change. Since 1.3.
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

// ProblemKind says what sort of problem a [HealthProblem] is. Later releases may add kinds.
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
