package rebalance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/reconcile"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Reconciliation is the result of [Cluster.Reconcile]. Unless [cluster.Reconciliation.Converged] is
// set, [cluster.Reconciliation.Waiting] or [cluster.Reconciliation.Loss] says why not.
//
// The definition is [cluster.Reconciliation].
type Reconciliation = cluster.Reconciliation

// Reconcile takes the next safe step towards a healthy, balanced cluster of exactly the wanted
// nodes. Call it about once a second, with the latest list. In order of urgency, it:
//
//   - follows nodes to their new addresses. As with [Cluster.EditNode], you vouch that their old
//     engines have stopped. A member that loses its address to another one, and can't be followed
//     itself, gets a placeholder in the domain "invalid".
//   - fails over nodes that are dead and unwanted, or have a new address but not their data, and
//     completes unfinished failovers. Like any failover, that may lose the latest plain writes. A
//     wanted node that is merely down is left to automatic failover.
//   - applies Group, Weight and External, adds nodes, and adds back failed-over ones.
//   - starts a rebalance once all wanted nodes are up, without waiting for its end.
//   - removes unwanted nodes. Keep them running until then, and set [Config].NodesOnlySeed, or the
//     next [Open] may add them again.
//
// Reconcile never risks a durable write, recreates a lost vbucket, or removes a node that may hold
// writes that are reported missing. It discards a returning node's diverged changes only under the
// same restrictions, and only after saving them: see [Config].DivergedFolder. If these rules block
// a step, the result's Loss field is set. Possible losses that block no step are only reported by
// [Cluster.Status].
//
// Use agents if addresses are reused. Without agents, the manager assumes that an empty engine at a
// member's address is that member with an empty disk, and may repair it before Reconcile has been
// called.
//
// Reconcile takes no step during a maintenance window, or while another operation runs. After a
// step has failed, the result says why, and the step is retried with exponential backoff, or when
// the nodes change. As with [Cluster.Unmet], the result may not show a fault of the last few
// seconds.
//
// Reconcile only fails if ctx ends, if the store fails, or with [ErrInvalidSetting] if the
// list is empty, has an invalid node, or has a name or address twice.
func (c *Cluster) Reconcile(ctx context.Context, wanted []Node) (Reconciliation, error) {
	return ask(ctx, c, func(ctx context.Context) (Reconciliation, error) {
		if err := c.checkWanted(wanted); err != nil {
			return Reconciliation{}, fmt.Errorf("%w: the wanted nodes: %w", ErrInvalidSetting, err)
		}
		select {
		case c.reconciler.turn <- struct{}{}:
			defer func() { <-c.reconciler.turn }()
			return c.reconcile(ctx, slices.Clone(wanted))
		case <-ctx.Done():
			return Reconciliation{}, context.Cause(ctx)
		}
	})
}

// reconciler is the state between calls of [Cluster.Reconcile].
type reconciler struct {
	// turn is a semaphore that serialises calls of Reconcile.
	turn    chan struct{}
	machine reconcile.Machine
	// run is the rebalance that step started. It is kept until its result has been
	// passed to machine.
	run  *orchestrator.Run
	step reconcile.Step
}

func (c *Cluster) checkWanted(wanted []Node) error {
	if len(wanted) == 0 {
		return ErrNoNodesLeft
	}
	for i, node := range wanted {
		if err := c.members.Check(node); err != nil {
			return err
		}
		if _, isMember := c.members.Get(node.Name); !isMember {
			if err := catalog.CheckNewName(node.Name); err != nil {
				return err
			}
		}
		for _, other := range wanted[:i] {
			if other.Name == node.Name || other.Addr == node.Addr || node.Agent != "" && other.Agent == node.Agent {
				return fmt.Errorf("%q and %q have the same name, address or agent", other.Name, node.Name)
			}
		}
	}
	return nil
}

func (c *Cluster) reconcile(ctx context.Context, wanted []Node) (Reconciliation, error) {
	r := c.reconciler
	if err := c.store.Settle(ctx); err != nil { // the next manager must find the same nodes
		return Reconciliation{}, err
	}
	if err := c.collectRebalance(ctx); err != nil {
		return Reconciliation{}, err
	}
	facts, err := c.reconcileFacts(ctx, wanted)
	if err != nil {
		return Reconciliation{}, err
	}
	if r.run != nil && facts.State == Idle { // it has only just ended, and the next call gets its result
		facts.State = Rebalancing
	}
	result, step := r.machine.Next(facts)
	if step == nil {
		return result, nil
	}
	origin := cluster.OriginOf(ctx, "reconciliation", "to reach the wanted nodes")
	err = c.takeStep(cluster.WithOrigin(ctx, origin), *step, wanted)
	if r.run == nil {
		r.machine.HandleResult(*step, err, time.Now())
	}
	if err != nil {
		c.log.With("part", "orchestrator").Info("reconcile_step_failed", "step", step.String(), "err", err)
	}
	return r.machine.Result(facts, *step), context.Cause(ctx)
}

// collectRebalance passes the result of the reconciler's last rebalance to its state machine, if
// the rebalance has ended.
func (c *Cluster) collectRebalance(ctx context.Context) error {
	r := c.reconciler
	if r.run == nil {
		return nil
	}
	if state, err := c.control.State(ctx); err != nil || state != Idle {
		return err
	}
	report, err := r.run.Wait(ctx)
	if err == nil {
		err = report.Err
	} else if ctx.Err() != nil {
		return err
	}
	r.run = nil
	r.machine.HandleResult(r.step, err, time.Now())
	return nil
}

func (c *Cluster) reconcileFacts(ctx context.Context, wanted []Node) (f reconcile.Facts, err error) {
	f.Now, f.Wanted, f.Unannounced = time.Now(), wanted, len(c.members.Latest().Moved) > 0
	if f.Status, err = c.inspector.Status(ctx); err != nil {
		return f, err
	}
	docs, err := c.buckets.List(ctx)
	for _, doc := range docs {
		f.Needed = lists.Union(f.Needed, doc.Servers, doc.Map.Nodes(), doc.Target.Nodes())
		f.Awaited = lists.Union(f.Awaited, c.members.AwaitedBy(doc))
	}
	return f, err
}

func (c *Cluster) takeStep(ctx context.Context, step reconcile.Step, wanted []Node) (err error) {
	r := c.reconciler
	switch step.Kind {
	case reconcile.Move:
		refused, err := c.control.FollowNodes(ctx, wanted)
		r.machine.HandleRefusals(refused)
		for _, name := range slices.Sorted(maps.Keys(refused)) {
			err = errors.Join(err, refused[name])
		}
		return err
	case reconcile.Announce:
		return c.control.Republish(ctx)
	case reconcile.Failover:
		report, err := c.control.Failover(ctx, FailoverRequest{Nodes: step.Nodes})
		if err != nil {
			return err
		}
		return report.Err
	case reconcile.Rebalance:
		order := rebalancer.Order{Kind: rebalancer.Reconciliation, Request: Request{Keep: step.Nodes, Remove: step.Leaving}, Discard: step.Save}
		r.step = step
		r.run, err = c.control.CheckAndStart(ctx, order)
		return err
	}
	name := step.Nodes[0]
	if step.Save != nil {
		if err := c.saveDiverged(ctx, name); err != nil {
			return err
		}
	}
	switch i := slices.IndexFunc(wanted, func(n Node) bool { return n.Name == name }); step.Kind {
	case reconcile.Add:
		return c.AddNode(ctx, wanted[i])
	case reconcile.Edit:
		return c.EditNode(ctx, name, NodeEdit{Group: &wanted[i].Group, Weight: &wanted[i].Weight, External: &wanted[i].External})
	case reconcile.AddBack:
		return c.AddBack(ctx, name)
	default:
		return c.RemoveNode(ctx, name)
	}
}

// saveDiverged saves the changes that exist only on node, for each bucket that no
// longer needs that node.
func (c *Cluster) saveDiverged(ctx context.Context, node string) error {
	docs, err := c.buckets.List(ctx)
	if err != nil {
		return err
	}
	if err := c.janitor.Load(ctx, node, docs); err != nil { // other operations may run during the warm-up
		return err
	}
	return c.control.Exclusively(ctx, func(ctx context.Context) error {
		docs, err := c.buckets.List(ctx)
		for _, doc := range slices.DeleteFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, node) }) {
			err = errors.Join(err, c.janitor.SaveDiverged(ctx, doc, node))
		}
		return err
	})
}
