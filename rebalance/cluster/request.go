package cluster

// Request describes a rebalance.
type Request struct {
	// Keep lists the nodes that should hold data afterwards. Empty means all active members that
	// are not in Remove.
	Keep []string
	// Buckets lists the buckets to rebalance, in that order. Empty means all.
	Buckets []string
	// Plan, if set, makes the rebalance carry out exactly the moves that rebalance.Cluster.Plan has
	// computed. Request.Keep, Request.Remove and Request.Buckets must then be empty.
	//
	// If a node, bucket or map has changed since the plan was made, the rebalance fails with a
	// *[PlanChangedError]. It does so either at once, or before the first move in the affected
	// bucket.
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
	// RebuildOnly makes the rebalance build the missing replicas, and do nothing else.
	// Request.Keep, Request.Remove and Request.Plan must be empty.
	//
	// Use it to get durable writes working again quickly after a failover. The new replicas are
	// spread over the nodes that already hold the bucket, so many disks share the work. That is
	// faster than copying everything to one new node. Buckets with too few copies for durable
	// writes go first.
	RebuildOnly bool
	// AllowExpiry lets the rebalance go ahead even if it makes documents expire early. Without it,
	// such a rebalance fails with [ErrExpiryNotConfirmed].
	//
	// The risk arises if a bucket's default collection has a higher maximum TTL than the bucket
	// itself. A newly built copy applies the bucket's lower limit to that collection's older
	// documents.
	AllowExpiry bool
	// AllowLoss lets the rebalance recreate lost vbuckets empty. Without it, a bucket that has such
	// vbuckets fails with *[LostVBuckets]. A cache doesn't need it, and neither does an ephemeral
	// bucket if the engines of all failed-over nodes have exited.
	AllowLoss bool
}
