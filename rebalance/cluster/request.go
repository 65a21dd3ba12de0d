package cluster

// Request describes a rebalance.
type Request struct {
	// Keep lists the nodes that should hold data afterwards. Empty means all active members that
	// are not in Remove.
	Keep []string
	// Buckets lists the buckets to rebalance, in that order. Empty means all.
	Buckets []string
	// Plan is a plan from rebalance.Cluster.Plan, which the rebalance is to execute exactly. If it
	// is set, Keep, Remove and Buckets must be empty.
	//
	// If a node, bucket or map has changed since the plan was made, the error is a
	// *[PlanChangedError]. The rebalance is then either refused, or fails before the first move of
	// the affected bucket.
	Plan *Plan
	// Who and Reason say who asked for the rebalance, and why, unless the context overrides them:
	// see [WithOrigin].
	Who, Reason string
	// Force starts the rebalance even if nodes lack memory or disk for the copies that
	// they would receive.
	Force bool
	// Remove lists nodes to remove from the cluster once the rebalance is complete, as
	// rebalance.Cluster.RemoveNode does. Keep must not include these nodes.
	//
	// A node that still holds a bucket that was not part of the rebalance simply stays in the
	// cluster. If a node can't be removed for any other reason, the rebalance fails.
	Remove []string
	// RebuildOnly limits the rebalance to building the missing replicas. It builds them on the
	// nodes that already have copies of each bucket. The disks of all those nodes share the work,
	// so after a failover, durable writes work again sooner than if one new node had to receive
	// everything. The buckets with the least work go first. Keep, Remove and Plan must be empty.
	RebuildOnly bool
	// AllowExpiry accepts that the moves make documents expire early. That happens in a bucket
	// whose default collection has a higher maximum TTL than the bucket itself, because new copies
	// apply the bucket's limit to that collection's older documents. Without AllowExpiry, a
	// rebalance of such a bucket fails with [ErrExpiryNotConfirmed].
	AllowExpiry bool
}
