package rebalance

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Explain says where a vbucket is, what keeps it from being where it should be, and how to fix
// that. It changes nothing. It asks the nodes for the state of their copies, and the result names
// any node that does not answer within 3 seconds. Explain fails with a *[NoSuchVBucketError], or
// with an error that wraps store.ErrNotFound if there is no such bucket. To find the vbucket of a
// document, use vbmap.VBucketOf.
func (c *Cluster) Explain(ctx context.Context, bucket string, vb uint16) (*Explanation, error) {
	return ask(ctx, c, func(ctx context.Context) (*Explanation, error) { return c.inspector.Explain(ctx, bucket, vb) })
}

// AwaitNode waits until a member is ready: its KV engine answers, serves the actives that the maps
// assign to it, and receives streams for its replicas. A failed-over member only has to answer. If
// ctx ends first, the error is a *[NodeNotReadyError] that says what is missing. AwaitNode fails at
// once if waiting does not help, for example with [ErrUnknownNode].
func (c *Cluster) AwaitNode(ctx context.Context, name string) error {
	return c.do(ctx, func(ctx context.Context) error { return c.nodes.AwaitNode(ctx, c.root.Done(), name) })
}

// VerifyReplicas checks whether the replicas of a bucket equal their actives. Clients can keep
// writing: each replica only has to reach the seqno that its active had at the start of the check.
// No copy is changed or blocked. By default only histories and seqnos are compared. That takes at
// most a minute, during which the nodes are polled for two statistics each. [VerifyRequest] can ask
// for the documents to be compared too. Replicas that could not be compared are listed as
// differences.
//
// If documents differ or are unreadable, the manager remembers that, and refuses steps that could
// lose the right copy: see [ErrCopiesInDoubt].
//
// VerifyReplicas fails with an error that wraps store.ErrNotFound if there is no such bucket, and
// with a *[NoSuchVBucketError] if there is no such vbucket.
func (c *Cluster) VerifyReplicas(ctx context.Context, bucket string, request VerifyRequest) (*VerifyReport, error) {
	return ask(ctx, c, func(ctx context.Context) (*VerifyReport, error) {
		return c.comparer.VerifyReplicas(ctx, bucket, deep.Copy(request))
	})
}

// Replications returns a record of each replication, including its flight recorder: the last
// control messages on its connections. It waits at most Limits.Query for a replication that hangs.
// To poll, use [Cluster.ReplicationStates], which leaves the recorders out.
func (c *Cluster) Replications(ctx context.Context) []ReplicationRecord {
	return deep.Copy(c.nodes.Replications(ctx, true))
}

// ReplicationStates is like [Cluster.Replications], but cheap enough to poll. It leaves out each
// replication's log of recent DCP messages, which accounts for nearly all of the cost.
func (c *Cluster) ReplicationStates(ctx context.Context) []ReplicationRecord {
	return deep.Copy(c.nodes.Replications(ctx, false))
}

// NodeStats reads one group of a bucket's statistics from a node, and passes every entry to the
// callback. The keys are the engine's own. NodeStats waits at most Limits.Query.
func (c *Cluster) NodeStats(ctx context.Context, node, bucket, group string, each func(key, value string)) error {
	return c.do(ctx, func(ctx context.Context) error {
		if each == nil {
			return errors.New("rebalance: the callback for the statistics is nil")
		}
		return c.nodes.Stats(ctx, node, bucket, group, each)
	})
}

// Status describes the cluster. It reads the store but queries no node or process, so it returns
// even while nodes hang. If you only need to know whether a rebalance or failover is running, use
// [Cluster.State].
func (c *Cluster) Status(ctx context.Context) (Status, error) {
	return ask(ctx, c, c.inspector.Status)
}

// Problems returns everything that [Cluster.Status] shows to be wrong, with the remedies. It also
// has notes on what the cluster is doing. These are the problems that "shearpin status" prints, and
// from which [Cluster.Unmet] selects.
func (c *Cluster) Problems(ctx context.Context) ([]Problem, error) {
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	return problems.Of(status, time.Now()).Public(), nil
}

// NodeStatuses returns the status of all known nodes, in the order in which they were added. It
// never waits. For their settings, use [Cluster.Members]; for buckets and advice too,
// [Cluster.Status].
func (c *Cluster) NodeStatuses() []NodeStatus { return deep.Copy(c.nodes.NodeStatuses()) }

// EventLog returns the events after number sinceSeq, oldest first; 0 means from the beginning.
// Events that are no longer kept are skipped; in that case, the first event returned has a number
// greater than sinceSeq+1. EventLog fails only if ctx ends, and also works after the cluster was
// closed. To wait for more, use [Cluster.FollowEventLog].
func (c *Cluster) EventLog(ctx context.Context, sinceSeq uint64) ([]LoggedEvent, error) {
	events, _ := c.inspector.Log.Since(sinceSeq)
	return deep.Copy(events), context.Cause(ctx)
}

// FollowEventLog yields the events after number sinceSeq, and new ones as they happen, until ctx
// ends or the cluster is closed. The log keeps as many events as [Config].EventLog says. A reader
// that falls further behind than that misses events, and sees a gap in their numbers. To read the
// log without waiting, use [Cluster.EventLog]. To get new events as Go values, use
// [Cluster.Events].
func (c *Cluster) FollowEventLog(ctx context.Context, sinceSeq uint64) iter.Seq[LoggedEvent] {
	return copies(c.inspector.Log.Follow(ctx, c.root, sinceSeq))
}

// Unmet returns the reasons why the cluster is not [Healthy], [Balanced] or [Settled] now, or none
// if all the wanted conditions hold. Like [Cluster.Status], it queries no node, so it may not show
// a fault of the last few seconds.
func (c *Cluster) Unmet(ctx context.Context, wanted ...Condition) ([]Unmet, error) {
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	if len(wanted) == 0 || slices.ContainsFunc(wanted, func(condition Condition) bool {
		return condition != Healthy && condition != Balanced && condition != Settled
	}) {
		return nil, fmt.Errorf("%w: the conditions are %q, must be one or more of Healthy, Balanced and Settled", ErrInvalidSetting, wanted)
	}
	return conditions.Unmet(status, wanted...), nil
}

// Await waits until [Cluster.Unmet] reports no unmet condition. If one of the conditions is
// [Settled], they all have to hold for 6 s in a row, because a fault can take a few seconds to be
// noticed. If ctx ends first, the error is an *[UnmetError] with the reasons. Await starts no
// operation: only a rebalance makes a cluster balanced.
func (c *Cluster) Await(ctx context.Context, wanted ...Condition) error {
	return c.do(ctx, func(ctx context.Context) error {
		return conditions.Await(ctx, slices.Contains(wanted, Settled), func(ctx context.Context) ([]Unmet, error) {
			return c.Unmet(ctx, wanted...)
		})
	})
}

const engineLogTimeout = 8 * time.Second

// EngineLog returns the last size bytes of a node's KV engine log, up to 2 MiB. Text that the
// engine has marked as user data is redacted. EngineLog waits a few seconds at most.
//
// The log is read by the node's agent. It is unavailable if the node has no agent, or if the agent
// finds no log in [AgentConfig].EngineFolder. That is not an error: the text is empty, and the
// second result explains why.
func (c *Cluster) EngineLog(ctx context.Context, node string, size int) (text, absent string, err error) {
	tail, err := ask(ctx, c, func(ctx context.Context) (wire.LogTail, error) {
		if _, known := c.members.Endpoint(node); !known {
			return wire.LogTail{}, fmt.Errorf("%w: %q", ErrUnknownNode, node)
		}
		return workercmd.WithTimeout(ctx, engineLogTimeout, func(ctx context.Context) (wire.LogTail, error) {
			return c.router.Remote.EngineLog(ctx, node, size)
		})
	})
	return tail.Text, tail.Absent, err
}
