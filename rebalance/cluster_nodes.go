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
	return c.change(ctx, func(ctx context.Context) error {
		if err := c.checkSeeds(ctx); err != nil {
			return err
		}
		return c.nodeAdmin.AddNode(ctx, node)
	})
}

// RemoveNode removes a node from the cluster, without deleting any data on the node. If the node
// has been failed over, its diverged changes are saved first: see [Config].DivergedFolder. It
// fails:
//
//   - with [ErrLossNotAllowed] if those changes can't be saved, for example because the node is
//     down and not [Member].Drained, or if the node may have the data of lost vbuckets;
//   - with a *[NodeInUseError] while a bucket needs the node;
//   - with [ErrCopiesInDoubt] if the node may have the only intact copy of a vbucket;
//   - with [ErrUnknownNode] if there is no such node;
//   - with [ErrRebalanceRunning] or a similar error while another operation is running.
//
// If the node is listed in [Config.Nodes], the next [Open] adds it again, unless
// [Config].KeepRemoved is set.
//
// If several members turn out to be the same KV engine, you can remove all but one of them. The
// engine's data then belongs to the remaining member.
func (c *Cluster) RemoveNode(ctx context.Context, name string) error {
	return c.RemoveNodeWith(ctx, name, Removal{})
}

// RemoveNodeWith is like [Cluster.RemoveNode], but can accept the loss of data that only the node
// has. Whatever can be saved is still saved.
func (c *Cluster) RemoveNodeWith(ctx context.Context, name string, removal Removal) error {
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.nodeAdmin.RemoveNode(ctx, name, removal) })
}

// AddBackOption is an option of [Cluster.AddBack].
type AddBackOption func(*Member)

// DiscardDiverged allows the next rebalance to delete the node's diverged copies. A diverged copy
// has writes that its active lacks, because the node acknowledged them but had not replicated them
// before the failover. Those writes are saved first if a folder is configured for them: see
// [Config].DivergedFolder. Without this option, a rebalance that would delete diverged copies fails
// with *[DivergedCopies], and the copies stay.
func DiscardDiverged() AddBackOption { return func(m *Member) { m.DiscardDiverged = true } }

// AddBack lets a failed-over node rejoin the cluster. The node serves no vbuckets until the next
// rebalance, which reuses its old copies where their failover logs allow. If the node has already
// been added back, AddBack only applies the options. So you can call it again later to add
// [DiscardDiverged].
//
// The node has to be reachable, because it may not have learnt of its failover yet, and the manager
// has to tell it. If it does not respond, the error is a *[NodeError]. Like [Cluster.RemoveNode],
// AddBack fails while another operation is running.
func (c *Cluster) AddBack(ctx context.Context, name string, options ...AddBackOption) error {
	options = slices.Clone(options)
	edit := func(member *Member) {
		for _, option := range options {
			if option != nil {
				option(member)
			}
		}
	}
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.nodeAdmin.AddBack(ctx, name, edit) })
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
//   - *[FullNodesError]: the nodes still work, and all nodes that could take over are out of memory
//     or disk space.
//   - [ErrNoNodesLeft]: no node would be left.
//   - [ErrUnknownNode]: the request names a node that is not a member.
//   - [ErrFailoverRunning]: another failover has to end first.
//
// A failover is also refused while the store's record of a bucket may be outdated (see
// [Cluster.Adopt]), or if it would drop a collection on which the nodes disagree.
//
// A failover that is not refused may still be incomplete. [FailoverReport].Err then says what could
// not be done. To complete the failover, repeat the request, with more nodes if necessary.
//
// A failover continues even if ctx ends. If the manager crashes, the next [Open] completes it. If
// the nodes still work, use [Cluster.GracefulFailover] instead, which loses nothing. For a dry run,
// use [Cluster.CheckFailover].
func (c *Cluster) Failover(ctx context.Context, request FailoverRequest) (*FailoverReport, error) {
	return ask(ctx, c, func(ctx context.Context) (*FailoverReport, error) {
		return c.nodeAdmin.Failover(ctx, deep.Copy(request))
	})
}

// CheckFailover is a dry run of [Cluster.Failover]. It changes nothing, and returns the report that
// the failover would produce now. If the failover would be refused as a whole, CheckFailover fails
// with the same error.
//
// The report can be pessimistic. If one of the remaining nodes doesn't respond, the vbuckets that
// depend on it are listed as refused, although a real failover may manage without that node.
func (c *Cluster) CheckFailover(ctx context.Context, request FailoverRequest) (*FailoverReport, error) {
	return ask(ctx, c, func(ctx context.Context) (*FailoverReport, error) {
		return c.nodeAdmin.CheckFailover(ctx, deep.Copy(request))
	})
}

// GracefulFailover fails over nodes without losing anything. It starts a rebalance that moves the
// nodes' actives to other nodes, and then fails the nodes over once they hold only replicas. It
// returns without waiting. The result of the failover is in the run's [Report].Failover.
//
// It fails with [ErrRebalanceRunning] during a rebalance. It can also fail with the same errors as
// [Cluster.Failover], including *[UnsafeFailover] if the nodes have the only copy of a vbucket.
func (c *Cluster) GracefulFailover(ctx context.Context, nodes []string) (*Run, error) {
	run, err := askRetrying(ctx, c, func(ctx context.Context) (*orchestrator.Run, error) {
		return c.nodeAdmin.GracefulFailover(ctx, slices.Clone(nodes))
	})
	return (*Run)(run), err
}

// CheckGracefulFailover returns the report of the failover that [Cluster.GracefulFailover] would
// end with, and changes nothing. Like [Cluster.CheckFailover], it fails if that failover would be
// refused as a whole. It also fails during a rebalance, and with a *[NodeDownError] if any node
// that holds a bucket is down.
func (c *Cluster) CheckGracefulFailover(ctx context.Context, nodes []string) (*FailoverReport, error) {
	return askRetrying(ctx, c, func(ctx context.Context) (*FailoverReport, error) {
		return c.nodeAdmin.CheckGracefulFailover(ctx, slices.Clone(nodes))
	})
}

// Promote makes the given node's copy of a vbucket the active. Use it when the manager won't choose
// an active itself, and reports a [Conflict], [OrphanedData] or [HalfBuilt]. Unlike failing over
// the other nodes, it affects only this vbucket.
//
// Clients can then no longer see the writes that only the other copies have. Those copies are kept,
// but not used, until [DiscardDiverged] allows a rebalance to delete them. The next rebalance
// builds the replicas.
//
// If no such problem involves the node's copy, Promote fails with a *[NoConflictError], and nothing
// changes. To replace a working active with a copy that has diverged from it, use
// [Cluster.PromoteKept]. Like [Cluster.RemoveNode], Promote fails while another operation is
// running.
func (c *Cluster) Promote(ctx context.Context, bucket string, vb uint16, node string) error {
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.nodeAdmin.Promote(ctx, bucket, vb, node) })
}

// PromoteKept makes a node's diverged copies active, and returns a description of them. A copy is
// diverged if it has changes that the current active lacks; the janitor keeps such copies instead
// of deleting them. Use PromoteKept when a failed-over node has been added back, and turns out to
// have more data than the nodes that replaced it. The former actives are then kept as diverged
// copies in turn.
//
// Unless request.Confirm is set, nothing changes, and the error is a *[PromotionNotConfirmedError]
// that counts the changes on each side. The error is a *[NoKeptCopyError] if there is nothing to
// promote. Like [Cluster.RemoveNode], PromoteKept fails while another operation is running.
func (c *Cluster) PromoteKept(ctx context.Context, bucket string, request KeptPromotion) (Divergence, error) {
	return askRetrying(ctx, c, func(ctx context.Context) (Divergence, error) {
		return c.nodeAdmin.PromoteKept(ctx, bucket, deep.Copy(request))
	})
}

// EditNode changes the settings of a member. Its name never changes.
//
// The edit overrides the node's entry in [Config.Nodes], even after the next [Open], until you
// change that entry. To change several nodes together, use [Cluster.EditNodes].
//
// # Changing the address
//
// The node must already respond at the new address, and still have its data. Replications and
// clients then follow it there. If it doesn't, nothing changes, and the error is an
// *[AnotherEngineError] or says what has failed. To move a node that has lost its data, fail it
// over first, and add it back afterwards. Like [Cluster.RemoveNode], a change of address fails
// while another operation is running.
//
// If the engine at the new address is a different process, the manager acts as if the old engine
// had crashed. You must guarantee that the old engine and its agent really have stopped, because
// the manager can't tell a stopped engine from an unreachable one.
//
// The manager still takes two precautions. Before the new engine admits clients, the replicas stop
// acknowledging the old engine's writes. And if the manager ever reaches the old engine, it makes
// that engine stop serving clients. Until then, an old engine that is still running can lose data:
//
//   - Clients that reach the old engine read stale data, and lose their non-durable writes.
//   - If the bucket has no replicas, those clients lose their durable writes too.
//   - The old agent may still acknowledge durable writes on behalf of the node's replicas. Those
//     writes are lost if their active then fails.
func (c *Cluster) EditNode(ctx context.Context, name string, edit NodeEdit) error {
	return c.EditNodes(ctx, map[string]NodeEdit{name: edit})
}

// EditNodes is [Cluster.EditNode] for several nodes at once, by name: either all are changed, or
// none. This lets nodes swap addresses; the manager then tells their engines apart by the vbucket
// copies that each one holds.
func (c *Cluster) EditNodes(ctx context.Context, edits map[string]NodeEdit) error {
	return c.changeRetrying(ctx, func(ctx context.Context) error { return c.nodeAdmin.EditNodes(ctx, deep.Copy(edits)) })
}

// SetAutoFailover changes the automatic failover settings; zero fields keep their value. Every node
// must have an agent. The settings survive a restart of the manager. Each takes precedence over
// its field in [Config].AutoFailover until you change that field.
func (c *Cluster) SetAutoFailover(ctx context.Context, s AutoFailoverSettings) error {
	return c.change(ctx, func(ctx context.Context) error {
		defer c.fences.Announce(ctx)
		return c.autoFailover.Set(ctx, deep.Copy(s))
	})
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

// CancelRebuild cancels the rebuild of lost replicas that the manager schedules after an automatic
// failover. The replicas then stay missing until the next rebalance. A rebuild that has already
// started is not affected. It runs as an ordinary rebalance, so use [Run.Stop] to stop it.
//
// [Cluster.Reconcile] respects the cancellation, and won't start a rebuild either until another
// node is failed over. It still starts a full rebalance once all the nodes passed to it are up.
func (c *Cluster) CancelRebuild(ctx context.Context) error {
	return c.change(ctx, c.autoFailover.CancelRebuild)
}

// Incidents returns up to ten recent automatic failovers and handovers, newest first, including
// those that the manager refused to carry out.
func (c *Cluster) Incidents() []cluster.Incident { return deep.Copy(c.autoFailover.Incidents()) }

// SetRollingRestart tells the manager that the caller is restarting all engines, one after another.
// It restarts nothing itself. The manager uses the information to hold back other planned
// shutdowns, as described in [cluster.RollingRestart], and shows it in [Status].RollingRestart.
// Pass the zero value when the restart is over.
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

// SetReplacement records that the caller is replacing or retiring machines, so that the manager
// won't approve the shutdown of any machine meanwhile: see [cluster.Replacement]. The value appears
// in [Status].Replacement. Pass the zero value when the work is done.
func (c *Cluster) SetReplacement(ctx context.Context, replacement cluster.Replacement) error {
	return c.change(ctx, func(ctx context.Context) error {
		return c.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.Replacement = replacement
			return nil
		})
	})
}
