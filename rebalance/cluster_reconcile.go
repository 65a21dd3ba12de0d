package rebalance

import (
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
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
//     wanted node that is merely down is left to automatic failover. A bucket that would lose data
//     waits for the node, and doesn't hold up the others.
//   - applies Group, Weight and External, adds nodes that answer, and adds back failed-over ones.
//   - starts a rebalance once all wanted nodes are up, without waiting for its end.
//   - rebuilds missing replicas on the nodes that are up while that rebalance has to wait, unless
//     RebuildAfter is Never, or the rebuild was cancelled or stopped. After an automatic failover,
//     it waits for RebuildAfter.
//   - removes unwanted nodes. Keep them running until then, and set [Config].NodesOnlySeed, or the
//     next [Open] may add them again.
//
// Reconcile never risks a durable write, recreates a persistent bucket's lost vbucket, or removes a
// node that may hold writes that are reported missing. It discards a returning node's diverged
// changes only under the same restrictions, and only after saving them: see
// [Config].DivergedFolder. If these rules block a step, the result's Loss field is set. Possible
// losses that block no step are only reported by [Cluster.Status].
//
// Loss is also set, and the cluster doesn't shrink, while too few nodes are wanted for a bucket's
// replicas. To consent, lower them with [Cluster.EditBucket]. Dead nodes are still removed, unless
// only one node is wanted.
//
// No step is taken until the store is proved to be the caller's own: by [Config].Name, by a
// member's address among the configured or wanted nodes, or by a wanted node that has its data.
// Otherwise Loss wraps [ErrForeignStore].
//
// Use agents if addresses are reused. Without agents, the manager assumes that an empty engine at a
// member's address is that member with an empty disk, and may repair it before Reconcile has been
// called.
//
// During a maintenance window, Reconcile only follows and repairs nodes that are down. It
// interrupts a rebuild to follow, fail over or add back a node, and otherwise waits for the running
// operation. After a step has failed, the result says why, and the step is retried with exponential
// backoff, or when the nodes change. As with [Cluster.Unmet], the result may not show a fault of
// the last few seconds.
//
// Each call waits up to 5 s, or half of the time that ctx has left, for new addresses to answer.
//
// Reconcile only fails if ctx ends, if the store fails, or with [ErrInvalidSetting] if the
// list is empty, has an invalid node, or has a name or address twice.
func (c *Cluster) Reconcile(ctx context.Context, wanted []Node) (Reconciliation, error) {
	return ask(ctx, c, func(ctx context.Context) (Reconciliation, error) {
		if err := c.checkWanted(wanted); err != nil {
			return Reconciliation{}, fmt.Errorf("%w: the wanted nodes: %w", ErrInvalidSetting, err)
		}
		select {
		case c.reconciling <- struct{}{}:
			defer func() { <-c.reconciling }()
			return c.reconcile(ctx, slices.Clone(wanted))
		case <-ctx.Done():
			return Reconciliation{}, context.Cause(ctx)
		}
	})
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
			if other.Name == node.Name || other.Addr == node.Addr || (node.Agent != "" && other.Agent == node.Agent) {
				return fmt.Errorf("%q and %q have the same name, address or agent", other.Name, node.Name)
			}
		}
	}
	return nil
}

func (c *Cluster) reconcile(ctx context.Context, wanted []Node) (Reconciliation, error) {
	if err := c.store.Settle(ctx); err != nil { // the next manager must find the same nodes
		return Reconciliation{}, err
	}
	if !c.owner.isProved {
		if result, err := c.proveOwner(ctx, wanted); err != nil || !c.owner.isProved {
			return result, err
		}
	}
	return c.autoFailover.Reconcile(ctx, wanted, c.inspector.Status)
}
