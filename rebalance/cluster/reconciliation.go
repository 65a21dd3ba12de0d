package cluster

// Reconciliation is the result of rebalance.Cluster.Reconcile.
type Reconciliation struct {
	// Converged means that the members are exactly the wanted nodes, that none is failed over, and
	// that the cluster is [Healthy] and [Balanced]. Otherwise Waiting or Loss is set, or both.
	Converged bool
	// Waiting says what the cluster is waiting for, in sentences whose wording may change.
	Waiting []string
	// Loss describes the data that may be lost if the cluster proceeds, and names the call with
	// which you can accept that loss. If an operation was refused, Loss wraps its error, such as an
	// *[UnsafeFailover]. Don't accept losses automatically: if a node returns with the data, the
	// cluster proceeds by itself.
	Loss error
}
