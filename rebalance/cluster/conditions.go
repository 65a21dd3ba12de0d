package cluster

// Condition is a state of a whole cluster, for rebalance.Cluster.Unmet and rebalance.Cluster.Await.
type Condition string

// The conditions. The command "shearpin wait" has flags of the same names.
const (
	// Healthy means that the cluster has no known fault. In particular:
	//   - All active nodes and their agents are up.
	//   - Every vbucket has its active and all its replicas, and the replicas are in sync.
	//   - No copy is known to be unreadable.
	//   - No durable writes are waiting for a replica to write its backfill to disk.
	Healthy Condition = "healthy"
	// Balanced means that no operation is running or pending, and a rebalance would
	// have nothing to move.
	Balanced Condition = "balanced"
	// Settled is the condition to wait for before taking a machine out of service. The cluster is
	// [Healthy] and [Balanced], no node is failed over or shutting down, and no maintenance window
	// is open.
	Settled Condition = "settled"
)

// Unmet is one reason why a [Condition] doesn't hold.
type Unmet struct {
	// Condition is the condition that doesn't hold. It may be Healthy or Balanced even if the
	// caller asked about Settled, which includes both.
	Condition Condition
	// Node is set if the reason concerns a single node, and Bucket if it concerns a single bucket.
	Node, Bucket string
	// VBuckets is the number of affected vbuckets in the bucket; 0 if the reason is not about
	// individual vbuckets.
	VBuckets int
	// Kind says what sort of problem it is.
	Kind ProblemKind
	// Reason describes the problem in a sentence, whose wording may change.
	Reason string
}

// UnmetError means that a wait has ended before its conditions held.
type UnmetError struct {
	// Unmet lists the reasons found by the last check.
	Unmet []Unmet
	// Err is why the wait has ended, such as context.DeadlineExceeded.
	Err error
}

func (e *UnmetError) Error() string {
	text := "waiting for the cluster: " + e.Err.Error()
	if len(e.Unmet) > 0 {
		text += "; " + listProblems(e.Unmet, func(u Unmet) string { return u.Reason })
	}
	return text
}

// Unwrap returns why the wait has ended.
func (e *UnmetError) Unwrap() error { return e.Err }
