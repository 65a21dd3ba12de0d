package rebalance

import (
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// Members returns the nodes of the cluster as recorded in the store, in the order in which they
// were added. [Cluster.Nodes] returns them without their membership state, and
// [Cluster.NodeStatuses] returns their health.
func (c *Cluster) Members(ctx context.Context) ([]Member, error) {
	return ask(ctx, c, func(ctx context.Context) ([]Member, error) {
		doc, _, err := c.members.Read(ctx)
		return doc.Members, err
	})
}

// AddNode adds a node to the cluster. The node holds no data until the next rebalance. Adding a
// node again changes nothing; to bring back a failed-over node, use [Cluster.AddBack].
//
// AddNode refuses a name that contains blanks. It fails with [ErrExists] if a member has the same
// name but other settings. It fails with a *[SameEngineError] if the node's KV engine is already a
// member under another name, and with a *[NodeTakenError] if the engine belongs to another cluster.
//
// A node that does not answer is added anyway. If its engine later turns out to be a member
// already, or to belong to another cluster, the node is not used.
//
// A node keeps any standalone buckets that it has served without a manager. If the cluster has a
// bucket of the same name and both have documents, the node is refused with a
// *[SeparateBucketsError].
func (c *Cluster) AddNode(ctx context.Context, node Node) error {
	return c.change(ctx, func(ctx context.Context) error { return c.control.AddNode(ctx, node) })
}

// RemoveNode removes a node from the cluster and deletes nothing on it. It fails with a
// *[NodeInUseError] while a bucket needs the node, with [ErrCopiesInDoubt] if the node may have the
// only intact copy of a vbucket, with [ErrUnknownNode] if there is no such node, and with
// [ErrRebalanceRunning] or a similar error while another operation is running.
//
// A node that is also in [Config.Nodes] comes back with the next [Open], unless
// [Config].KeepRemoved is set. If one KV engine is a member under several names, all but one of the
// names can be removed; its data stays under the remaining name.
func (c *Cluster) RemoveNode(ctx context.Context, name string) error {
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.control.RemoveNode(ctx, name) })
}

// AddBackOption is an option of [Cluster.AddBack].
type AddBackOption func(*Member)

// DiscardDiverged allows the next rebalance to delete the node's diverged copies. A diverged copy
// has writes that its active lacks, because the node acknowledged them but had not replicated them
// before the failover. Those writes are saved first if a folder is configured for them: see
// [Config].DivergedFolder. Without this option, a rebalance that would delete diverged copies fails
// with *[DivergedCopies], and the copies stay.
func DiscardDiverged() AddBackOption { return func(m *Member) { m.DiscardDiverged = true } }

// AddBack makes a failed-over node active again. The node serves no vbuckets until the next
// rebalance, which reuses its old copies where their histories allow. If the node is already
// active, only the options are applied, so [DiscardDiverged] can be given later.
//
// The node has to be reachable, because the manager may still have to tell it that it was failed
// over. If it does not answer, the error is a *[NodeError]. Like [Cluster.RemoveNode], AddBack
// fails while another operation is running.
func (c *Cluster) AddBack(ctx context.Context, name string, options ...AddBackOption) error {
	options = slices.Clone(options)
	edit := func(member *Member) {
		for _, option := range options {
			if option != nil {
				option(member)
			}
		}
	}
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.control.AddBack(ctx, name, edit) })
}

// Failover removes nodes from all maps at once, whether they are up or down. For each vbucket that
// loses its active, the surviving copy with all the data takes over. Nothing is deleted, and the
// nodes stay members, as [FailedOver]. Failover returns when the new maps are in force and the new
// actives serve clients. A running rebalance is stopped first and ends as [Stopped].
//
// A failover can be refused as a whole. Then nothing is changed or stopped, there is no report, and
// the error says why:
//
//   - *[UnsafeFailover]: the failover could lose data, and the request does not allow that. Some
//     vbuckets have no other copy, or no other copy that is known to have every acknowledged
//     change.
//   - *[StillServing]: some of the nodes still serve clients and can't be told to stop, and the
//     request does not allow a loss of data.
//   - *[FullNodesError]: the nodes still work, and all nodes that could take over are full.
//   - [ErrNoNodesLeft]: no node would be left.
//   - [ErrUnknownNode]: the request names a node that is not a member.
//   - [ErrFailoverRunning]: another failover has to end first.
//
// A failover is also refused while the manager won't change a bucket because its store may be
// outdated, or if the failover would drop a collection that is in conflict.
//
// A failover that is not refused may still be incomplete. [FailoverReport].Err then says what could
// not be done. To complete the failover, repeat the request, with more nodes if necessary.
//
// A failover continues even if ctx ends. After a crash the next [Open] completes it. If the nodes
// still work, use [Cluster.GracefulFailover] instead, which loses nothing. [Cluster.CheckFailover]
// only says what would happen.
func (c *Cluster) Failover(ctx context.Context, request FailoverRequest) (*FailoverReport, error) {
	return ask(ctx, c, func(ctx context.Context) (*FailoverReport, error) { return c.control.Failover(ctx, deep.Copy(request)) })
}

// CheckFailover returns the report that [Cluster.Failover] would return now, and changes nothing.
// It fails with the same errors if the failover would be refused as a whole. If a surviving node
// doesn't answer, the vbuckets that depend on it are reported as refused, although a real failover
// may find that it doesn't need that node.
func (c *Cluster) CheckFailover(ctx context.Context, request FailoverRequest) (*FailoverReport, error) {
	return ask(ctx, c, func(ctx context.Context) (*FailoverReport, error) {
		return c.control.CheckFailover(ctx, deep.Copy(request))
	})
}

// GracefulFailover fails over nodes without losing anything. A rebalance first makes other copies
// active; then the nodes, which hold only replicas by then, are failed over. GracefulFailover
// returns at once, and the run's report includes the failover. It fails with the same errors as
// [Cluster.Failover], including *[UnsafeFailover] if the nodes have the only copy of a vbucket, and
// with [ErrRebalanceRunning] during a rebalance.
func (c *Cluster) GracefulFailover(ctx context.Context, nodes []string) (*Run, error) {
	run, err := askRetrying(ctx, c, func(ctx context.Context) (*orchestrator.Run, error) {
		return c.control.GracefulFailover(ctx, slices.Clone(nodes))
	})
	return (*Run)(run), err
}

// CheckGracefulFailover returns the report of the failover that [Cluster.GracefulFailover] would
// end with, and changes nothing. Like [Cluster.CheckFailover], it fails if that failover would be
// refused as a whole. It also fails during a rebalance, and with a *[NodeDownError] if any node
// that holds a bucket is down.
func (c *Cluster) CheckGracefulFailover(ctx context.Context, nodes []string) (*FailoverReport, error) {
	return askRetrying(ctx, c, func(ctx context.Context) (*FailoverReport, error) {
		return c.control.CheckGracefulFailover(ctx, slices.Clone(nodes))
	})
}

// Promote resolves a vbucket's [Conflict] or [OrphanedData] by making the copy on one node the
// active. Clients can then no longer see the writes that only the other copies have. Those copies
// are kept, but not used, until [DiscardDiverged] allows a rebalance to delete them. The next
// rebalance builds the replicas. Unlike a failover of the other nodes, this affects no other
// vbuckets.
//
// Without such a conflict the error is a *[NoConflictError], and nothing changes. Like
// [Cluster.RemoveNode], Promote fails while another operation is running. If the vbucket has an
// active and you want a diverged copy instead, use [Cluster.PromoteKept].
func (c *Cluster) Promote(ctx context.Context, bucket string, vb uint16, node string) error {
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.control.Promote(ctx, bucket, vb, node) })
}

// PromoteKept makes diverged copies of vbuckets active, and returns a description of those copies.
// A diverged copy has changes that the vbucket's current active lacks, so the janitor keeps it
// instead of deleting it. Use PromoteKept when a node that was added back has more data than the
// nodes that replaced it. The former actives then become diverged copies themselves, and are kept,
// as after [Cluster.Promote].
//
// Without request.Confirm nothing changes, and a *[PromotionNotConfirmedError] says how many
// changes the diverged copies and the current actives each have. The error is a *[NoKeptCopyError]
// if there is nothing to promote. Like [Cluster.RemoveNode], PromoteKept fails while another
// operation is running.
func (c *Cluster) PromoteKept(ctx context.Context, bucket string, request KeptPromotion) (Divergence, error) {
	return askRetrying(ctx, c, func(ctx context.Context) (Divergence, error) {
		return c.control.PromoteKept(ctx, bucket, deep.Copy(request))
	})
}

// EditNode changes the settings of a member. Its name never changes.
//
// If the address changes, the node has to answer at the new address, with its data; replications
// and clients then follow it there. Otherwise the error is an *[AnotherEngineError] or says what
// has failed, and nothing changes. To move a node that has lost its data, fail it over first, and
// add it back afterwards. Like [Cluster.RemoveNode], a change of address fails while another
// operation is running.
//
// If a different engine process answers at the new address, the manager treats the change as a
// crash of the old engine. If nothing answers at the old address, the manager can't tell whether
// the old engine has stopped or is only cut off. So the caller must guarantee that the old engine
// and its agent have stopped.
//
// The manager takes two precautions in case the old engine is still running. The replicas stop
// confirming the old engine's writes before the new engine admits clients. And if the manager ever
// reaches the old engine, it demotes that engine, so that it stops serving clients. Until that
// demotion, data can be lost:
//
//   - Clients that reach the old engine read stale data, and lose their plain writes.
//   - If the bucket has no replicas, those clients lose their durable writes too.
//   - The old agent may still confirm durable writes on behalf of the node's replicas. Those writes
//     are lost if their active then fails.
//
// The edit takes precedence over the node's entry in [Config.Nodes], also after the next [Open],
// until you change that entry. To change several nodes together, use [Cluster.EditNodes].
func (c *Cluster) EditNode(ctx context.Context, name string, edit NodeEdit) error {
	return c.EditNodes(ctx, map[string]NodeEdit{name: edit})
}

// EditNodes is [Cluster.EditNode] for several nodes at once, by name: either all are changed, or
// none. This lets nodes swap addresses; the manager then tells their engines apart by the vbucket
// copies that each one holds.
func (c *Cluster) EditNodes(ctx context.Context, edits map[string]NodeEdit) error {
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.control.EditNodes(ctx, deep.Copy(edits)) })
}

// SetAutoFailover changes the automatic failover settings; zero fields keep their value. Every node
// must have an agent. The settings survive a restart of the manager. They take precedence over
// [Config].AutoFailover until you change that field.
func (c *Cluster) SetAutoFailover(ctx context.Context, s AutoFailoverSettings) error {
	return c.change(ctx, func(ctx context.Context) error { return c.autoFailover.Set(ctx, deep.Copy(s)) })
}

// AutoFailover returns the state of automatic failover: the settings, whether the nodes that are
// currently down will be failed over, and when replicas will be rebuilt.
func (c *Cluster) AutoFailover() AutoFailover {
	auto := c.autoFailover.Status()
	auto.Warning = c.autoFailover.Warning()
	return deep.Copy(auto)
}

// ResetAutoFailover sets the count of automatically failed-over nodes to 0. The manager makes no
// more automatic failovers once that count has reached [AutoFailoverSettings].MaxNodes, so a reset
// allows them again. A complete rebalance of all buckets resets the count too.
func (c *Cluster) ResetAutoFailover(ctx context.Context) error {
	return c.change(ctx, c.autoFailover.Reset)
}

// CancelRebuild cancels the rebuild of replicas that the manager has scheduled after an automatic
// failover. The replicas then stay missing until the next rebalance. It doesn't stop a rebuild that
// has already started. That is an ordinary rebalance, so stop it with [Run.Stop].
//
// The cancellation also keeps [Cluster.Reconcile] from rebuilding the missing replicas, until
// another node is failed over. It doesn't keep Reconcile from starting a full rebalance once all
// the nodes in its list are up.
func (c *Cluster) CancelRebuild(ctx context.Context) error {
	return c.change(ctx, c.autoFailover.CancelRebuild)
}

// Incidents returns the last ten automatic failovers and refusals, newest first.
func (c *Cluster) Incidents() []cluster.Incident { return deep.Copy(c.autoFailover.Incidents()) }

// SetRollingRestart records that the caller is restarting all engines in turn, so that the manager
// takes that into account when other machines want to stop: see [cluster.RollingRestart]. It
// restarts nothing itself. The record appears in [Status].RollingRestart. Pass the zero value to
// clear it when the restart is over.
func (c *Cluster) SetRollingRestart(ctx context.Context, restart cluster.RollingRestart) error {
	if !restart.Unfinished && restart != (cluster.RollingRestart{}) {
		return fmt.Errorf("%w: only an unfinished rolling restart has options", ErrInvalidSetting)
	}
	return c.change(ctx, func(ctx context.Context) error {
		return c.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.RollingRestart = restart
			return nil
		})
	})
}

// SetReplacement records that the caller is replacing or retiring machines, so that no machine gets
// permission to stop meanwhile: see [cluster.Replacement]. The record appears in
// [Status].Replacement. Pass the zero value to clear it when the replacement is over.
func (c *Cluster) SetReplacement(ctx context.Context, replacement cluster.Replacement) error {
	return c.change(ctx, func(ctx context.Context) error {
		return c.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.Replacement = replacement
			return nil
		})
	})
}
