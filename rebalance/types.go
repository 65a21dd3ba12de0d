package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

//go:generate go run ../test/aliases

// These are the types that most programs use. They are aliases for types in other packages. Since
// go doc doesn't show the fields of an alias, each comment below names the most important fields.

// Config is the configuration for [Open]. Most programs set these fields:
//
//   - [cluster.Config.Nodes]: the first nodes, as a []Node. [Cluster.AddNode] adds more.
//   - [cluster.Config.Credentials]: the manager's user on the nodes, as a kv.Credentials{User,
//     Password}.
//   - [cluster.Config.Store]: where the manager keeps its state, such as a store from
//     store.OpenFile. Without a store, the next Open doesn't recognise the nodes as its own, and
//     refuses them as belonging to another manager.
//   - [cluster.Config.TLS], [cluster.Config.Log], [cluster.Config.Metrics] and
//     [cluster.Config.ActorSystem].
//
// All other fields have defaults.
//
// The definition is [cluster.Config].
type Config = cluster.Config

// Node is a KV node. [cluster.Node.Name] identifies it permanently, and [cluster.Node.Addr] is its
// host:port. [cluster.Node.Group] is its server group, such as a rack: if possible, a replica is
// placed in a different group from its active. [cluster.Node.Agent] is the address of the node's
// [Agent], which runs the replication into the node. If the node has no agent, the manager's
// process runs that replication.
//
// The definition is [cluster.Node].
type Node = cluster.Node

// BucketConfig describes a bucket for [Cluster.CreateBucket]. Its main fields are
// [cluster.BucketConfig.Name], [cluster.BucketConfig.VBuckets] (default 1024),
// [cluster.BucketConfig.Replicas] (default 2, if there are enough nodes) and
// [cluster.BucketConfig.QuotaBytes], the memory quota on each node.
//
// The definition is [cluster.BucketConfig].
type BucketConfig = cluster.BucketConfig

// BucketEdit describes the changes for [Cluster.EditBucket], such as a new number of
// [cluster.BucketEdit.Replicas]. A field that is nil or empty leaves its setting as it is.
//
// The definition is [cluster.BucketEdit].
type BucketEdit = cluster.BucketEdit

// Request is the argument of [Cluster.Rebalance]. The zero value spreads all buckets over all
// active nodes. [cluster.Request.Keep] names the nodes that should hold data after the rebalance.
// [cluster.Request.Remove] names nodes that should be emptied and then removed from the cluster. It
// is enough to set one of these two fields. [cluster.Request.Buckets] limits the rebalance to the
// named buckets.
//
// The definition is [cluster.Request].
type Request = cluster.Request

// Plan is the result of [Cluster.Plan], and says what a rebalance would do. [cluster.Plan.Buckets]
// has the moves. Pass the plan in [cluster.Request.Plan] to execute exactly these moves.
//
// The definition is [cluster.Plan].
type Plan = cluster.Plan

// Progress says how far a rebalance has come; [Run.Progress] yields it. [cluster.Progress.Fraction]
// goes from 0 to 1, and [cluster.Progress.MovesDone] counts the finished moves out of
// [cluster.Progress.MovesPlanned].
//
// The definition is [cluster.Progress].
type Progress = cluster.Progress

// Report is the result of [Run.Wait], and says how a rebalance has ended. [cluster.Report.Outcome]
// sums it up, and [cluster.Report.Moves] counts the moves. Unless the outcome is [Complete],
// [cluster.Report.Err] is the error, and [cluster.Report.Cause] has its chain of causes as text,
// one per line.
//
// The definition is [cluster.Report].
type Report = cluster.Report

// Outcome is how a rebalance has ended: [Complete], [Partial], [Failed], [Stopped] or
// [Interrupted].
//
// The definition is [cluster.Outcome].
type Outcome = cluster.Outcome

// Throttle slows rebalances down, by limiting [cluster.Throttle.MovesPerNode] or
// [cluster.Throttle.BytesPerSecond]. See [Cluster.SetThrottle].
//
// The definition is [cluster.Throttle].
type Throttle = cluster.Throttle

// Status is the result of [Cluster.Status], and describes the whole cluster: [cluster.Status.Nodes]
// is a []NodeStatus, [cluster.Status.Buckets] a []BucketStatus, and [cluster.Status.Advice] says
// what to do if something is wrong.
//
// The definition is [cluster.Status].
type Status = cluster.Status

// State is the result of [Cluster.State], and says what the cluster is doing: [Idle],
// [Rebalancing], [Paused], [Stopping], [FailingOver] or [ChangingMembers].
//
// The definition is [cluster.State].
type State = cluster.State

// Condition is [Healthy], [Balanced] or [Settled], for [Cluster.Unmet] and [Cluster.Await].
//
// The definition is [cluster.Condition].
type Condition = cluster.Condition

// Unmet is one reason why a [Condition] doesn't hold. [cluster.Unmet.Reason] describes it in a
// sentence, and [cluster.Unmet.Node] or [cluster.Unmet.Bucket] names the affected node or bucket.
//
// The definition is [cluster.Unmet].
type Unmet = cluster.Unmet

// NodeStatus is the health of the node named in [cluster.NodeStatus.Node]. Its
// [cluster.NodeStatus.State] is [NodeUp], [NodeDown] or [NodeUnknown]. [cluster.NodeStatus.Problem]
// is empty if all is well, and [cluster.NodeStatus.Reason] describes the problem. A node that has
// died still shows as up for about a second. A node that has frozen shows as up until the timeout
// [cluster.Limits.Frozen] has passed. NodeStatus doesn't say whether the node is failed over: see
// [Member] for that.
//
// The definition is [cluster.NodeStatus].
type NodeStatus = cluster.NodeStatus

// BucketStatus describes the bucket named in [cluster.BucketStatus.Name].
// [cluster.BucketStatus.Map] is a [MapSummary] that counts missing replicas,
// [cluster.BucketStatus.Held] lists the vbuckets that the janitor can't repair safely, and
// [cluster.BucketStatus.Losses] lists acknowledged changes that may have been lost.
//
// The definition is [cluster.BucketStatus].
type BucketStatus = cluster.BucketStatus

// MapSummary sums up a bucket's map. [cluster.MapSummary.Lost] counts the vbuckets without an
// active, [cluster.MapSummary.Short] those with too few replicas, and
// [cluster.MapSummary.NotDurable] those that cannot accept durable writes.
// [cluster.MapSummary.Nodes] counts the copies on each node.
//
// The definition is [cluster.MapSummary].
type MapSummary = cluster.MapSummary

// Member is a [Node] and its [cluster.Member.Membership], [Active] or [FailedOver]. See
// [Cluster.Members].
//
// The definition is [cluster.Member].
type Member = cluster.Member

// FailoverRequest is the argument of [Cluster.Failover]. List the names of all nodes that are down
// in [cluster.FailoverRequest.Nodes], which is a []string. To allow a failover that may lose data,
// also set [cluster.FailoverRequest.AllowUnsafe].
//
// The definition is [cluster.FailoverRequest].
type FailoverRequest = cluster.FailoverRequest

// FailoverReport says what a failover has done in each of the [cluster.FailoverReport.Buckets].
// Check the field [cluster.FailoverReport.Err]: it reports any work that could not be done, and is
// not part of the error that [Cluster.Failover] returns.
//
// The definition is [cluster.FailoverReport].
type FailoverReport = cluster.FailoverReport

// UnsafeFailover is the error for a failover that was refused because it could lose data.
// [cluster.UnsafeFailover.Lost] lists the vbuckets that have no copy on any other node.
// [cluster.UnsafeFailover.Incomplete] lists the vbuckets whose other copies may lack changes.
//
// The definition is [cluster.UnsafeFailover].
type UnsafeFailover = cluster.UnsafeFailover

// PossibleLoss says that [cluster.PossibleLoss.VBuckets] may lack acknowledged changes made after
// [cluster.PossibleLoss.Since].
//
// The definition is [cluster.PossibleLoss].
type PossibleLoss = cluster.PossibleLoss

// Event is something that has happened in the cluster; [Cluster.Events] delivers events. Tell them
// apart with a type switch: they are values, not pointers. The main types are [RebalanceStarted],
// [MoveEnded], [RebalanceEnded], [NodeChanged], [FailoverEnded] and [JanitorEnded].
//
// The definition is [cluster.Event].
type Event = cluster.Event

// RebalanceEnded is the [Event] at the end of a rebalance, with its
// [cluster.RebalanceEnded.Report].
//
// The definition is [cluster.RebalanceEnded].
type RebalanceEnded = cluster.RebalanceEnded

// NodeChanged is the [Event] for a node whose health has changed. [cluster.NodeChanged.Before] and
// [cluster.NodeChanged.After] are each a [NodeStatus].
//
// The definition is [cluster.NodeChanged].
type NodeChanged = cluster.NodeChanged

// Explanation is the result of [Cluster.Explain], and says where one vbucket is.
// [cluster.Explanation.Findings] say what is wrong with it, and what to do.
//
// The definition is [cluster.Explanation].
type Explanation = cluster.Explanation

// Limits holds a cluster's timeouts; a zero field means the default. For example,
// [cluster.Limits.Frozen] is how long a node may be unresponsive before it counts as down.
//
// The definition is [cluster.Limits].
type Limits = cluster.Limits

// AgentConfig is the configuration for [OpenAgent]. [cluster.AgentConfig.Node] is the name of the
// agent's node, and [cluster.AgentConfig.Engine] the address of that node's KV engine.
// [cluster.AgentConfig.Listen] is where the agent listens for managers, and
// [cluster.AgentConfig.State] is its state file.
//
// The definition is [cluster.AgentConfig].
type AgentConfig = cluster.AgentConfig

// Causes returns the message of each error in err's chain, outermost first, so that a program can
// show one cause per line. It is the same as [cluster.Causes].
func Causes(err error) []string { return cluster.Causes(err) }

// WithOrigin returns a context that says who is asking for a change, and why. Pass that context to
// the methods of [Cluster], which record the origin in the event log and in reports. It is the same
// as [cluster.WithOrigin].
func WithOrigin(ctx context.Context, origin Origin) context.Context {
	return cluster.WithOrigin(ctx, origin)
}
