package rebalance

import (
	"context"
	"iter"

	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// Explain says where a vbucket is, what keeps it from being where it should be, and how to fix that. It changes nothing. It asks the nodes for the
// state of their copies, and the result names any node that does not answer within 3 seconds. Explain fails with a *[NoSuchVBucketError], or with an
// error that wraps store.ErrNotFound if there is no such bucket. To find the vbucket of a document, use vbmap.VBucketOf.
func (c *Cluster) Explain(ctx context.Context, bucket string, vb uint16) (*Explanation, error) {
	return ask(ctx, c, func(ctx context.Context) (*Explanation, error) { return c.inspector.Explain(ctx, bucket, vb) })
}

// AwaitNode waits until a member is ready: its KV engine answers, serves the actives that the maps assign to it, and receives streams for its
// replicas. A failed-over member only has to answer. If ctx ends first, the error is a *[NodeNotReadyError] that says what is missing. AwaitNode
// fails at once if waiting does not help, for example with [ErrUnknownNode].
func (c *Cluster) AwaitNode(ctx context.Context, name string) error {
	return c.do(ctx, func(ctx context.Context) error { return c.nodes.AwaitNode(ctx, c.root.Done(), name) })
}

// VerifyReplicas checks whether the replicas of a bucket equal their actives. Clients can keep writing: each replica only has to reach the seqno that
// its active had at the start of the check. Nothing is changed or blocked. Comparing seqnos takes at most a minute, and each poll reads two
// statistics per node. Replicas that could not be compared are listed as differences. VerifyReplicas fails with an error that wraps store.ErrNotFound
// if there is no such bucket, and with a *[NoSuchVBucketError] if there is no such vbucket.
func (c *Cluster) VerifyReplicas(ctx context.Context, bucket string, request VerifyRequest) (*VerifyReport, error) {
	return ask(ctx, c, func(ctx context.Context) (*VerifyReport, error) {
		return c.inspector.VerifyReplicas(ctx, bucket, deep.Copy(request))
	})
}

// Replications returns a record of each replication, including its flight recorder: the last control messages on its connections. It waits at most
// Limits.Query for a replication that hangs. To poll, use [Cluster.ReplicationStates], which leaves the recorders out.
func (c *Cluster) Replications(ctx context.Context) []ReplicationRecord {
	return deep.Copy(c.nodes.Replications(ctx, true))
}

// ReplicationStates is like [Cluster.Replications], but cheap enough to poll: it omits the flight recorders, which are nearly all of the cost.
func (c *Cluster) ReplicationStates(ctx context.Context) []ReplicationRecord {
	return deep.Copy(c.nodes.Replications(ctx, false))
}

// NodeStats reads one group of a bucket's statistics from a node, and passes every entry to the callback. The keys are the engine's own. NodeStats
// waits at most Limits.Query.
func (c *Cluster) NodeStats(ctx context.Context, node, bucket, group string, each func(key, value string)) error {
	return c.do(ctx, func(ctx context.Context) error { return c.nodes.Stats(ctx, node, bucket, group, each) })
}

// Status describes the cluster. It reads the store but queries no node or process, so it returns even while nodes hang.
// If you only need to know whether a rebalance or failover is running, use [Cluster.State].
func (c *Cluster) Status(ctx context.Context) (Status, error) {
	return ask(ctx, c, c.inspector.Status)
}

// NodeStatuses returns the status of all known nodes, in the order in which they were added. It never waits.
// For their settings, use [Cluster.Members]; for buckets and advice too, [Cluster.Status].
func (c *Cluster) NodeStatuses() []NodeStatus { return deep.Copy(c.nodes.NodeStatuses()) }

// EventLog returns the events after number sinceSeq, oldest first; 0 means from the beginning. Events that are no longer kept are skipped; in that
// case, the first event returned has a number greater than sinceSeq+1. EventLog fails only if ctx ends, and also works after the cluster was closed.
// To wait for more, use [Cluster.FollowEventLog].
func (c *Cluster) EventLog(ctx context.Context, sinceSeq uint64) ([]LoggedEvent, error) {
	events, _ := c.inspector.Log.Since(sinceSeq)
	return deep.Copy(events), context.Cause(ctx)
}

// FollowEventLog yields the events after number sinceSeq, and new ones as they happen, until ctx ends or the cluster is closed. A reader that falls
// behind by no more than Config.EventLog loses nothing; one that falls further behind sees a gap in the numbers. To read the log without waiting, use
// [Cluster.EventLog]. To get new events as Go values, use [Cluster.Events].
func (c *Cluster) FollowEventLog(ctx context.Context, sinceSeq uint64) iter.Seq[LoggedEvent] {
	return copies(c.inspector.Log.Follow(ctx, c.root, sinceSeq))
}
