package cluster

// Reconciliation is the result of rebalance.Cluster.Reconcile.
type Reconciliation struct {
	// Converged means that the members are exactly the wanted nodes, that none is failed over, and
	// that the cluster is [Healthy] and [Balanced]. Otherwise Waiting or Loss is set, or both.
	Converged bool
	// Waiting says what the cluster is waiting for, in sentences whose wording may change.
	Waiting []string
	// Loss is set if the next step could lose data, and so was not taken. It describes the risk,
	// and says how to proceed if you accept it. If an operation was refused, Loss wraps that
	// operation's error, such as an *[UnsafeFailover].
	//
	// Don't accept losses automatically. A node may yet return with the data, and the cluster then
	// proceeds by itself.
	Loss error
}
