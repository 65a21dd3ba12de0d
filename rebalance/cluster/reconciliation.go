package cluster

// Reconciliation is the result of rebalance.Cluster.Reconcile.
type Reconciliation struct {
	// Converged means that the members are exactly the wanted nodes, that none is failed over, and
	// that the cluster is [Healthy] and [Balanced]. Otherwise Waiting or Loss is set, or both.
	Converged bool
	// Waiting says what the cluster is waiting for, in sentences whose wording may change.
	Waiting []string
	// Loss says which data may be lost if the cluster continues, and which call gives your consent.
	// It wraps the refusal if there was one, such as an *[UnsafeFailover]. Don't consent
	// automatically: if a node returns with the data, the cluster goes on by itself.
	Loss error
}
