package cluster

// Request describes a rebalance.
type Request struct {
	// Keep lists the nodes that should hold data afterwards. Empty means all active members that
	// are not in Remove.
	Keep []string
	// Buckets lists the buckets to rebalance, in that order. Empty means all.
	Buckets []string
	// Plan executes an earlier plan exactly as it is. Keep, Remove and Buckets must be empty then.
	// If a node, bucket or map has changed since rebalance.Cluster.Plan, the rebalance is refused,
	// or fails before the bucket's first move, with a *[PlanChangedError].
	Plan *Plan
	// Who and Reason say who asked for the rebalance, and why, unless the context overrides them:
	// see [WithOrigin].
	Who, Reason string
	// Force starts the rebalance even if nodes lack memory or disk for the copies that
	// they would receive.
	Force bool
	// Remove lists nodes to remove from the cluster once the rebalance is complete, as
	// rebalance.Cluster.RemoveNode does. Keep must not include these nodes. A node is not removed
	// if it still holds a bucket that was not part of the rebalance.
	Remove []string
	// RebuildOnly only builds the missing replicas, on the nodes that already have copies of each
	// bucket. Their disks share the work, so after a failover durable writes return sooner than if
	// one new node received everything. The buckets with the least work go first. Keep, Remove and
	// Plan must be empty.
	RebuildOnly bool
	// AllowExpiry accepts that moves let documents expire early, in buckets whose default
	// collection outlives the bucket's maximum TTL.
	AllowExpiry bool
}
