package rebalance

import (
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Reconciliation is the result of [Cluster.Reconcile]. [cluster.Reconciliation.Converged] is set
// once the cluster has reached the state that the caller asked for. Until then,
// [cluster.Reconciliation.Waiting] or [cluster.Reconciliation.Loss] says what is in the way.
//
// The definition is [cluster.Reconciliation].
type Reconciliation = cluster.Reconciliation

// Reconcile takes the next safe step towards a healthy, balanced cluster that consists of exactly
// the given nodes, called the wanted nodes below. Call it about once a second, with the latest
// list.
//
// # Steps
//
// In order of urgency, Reconcile:
//
//   - changes the addresses of members that have moved. As with [Cluster.EditNode], you guarantee
//     that their old engines have stopped. If member A takes over the address of member B, and B's
//     own new address can't be used, B gets a placeholder address in the domain "invalid".
//   - fails over nodes that are dead and no longer wanted, and nodes that have turned up at a new
//     address without their data. It also completes unfinished failovers. Like any failover, these
//     may lose the latest non-durable writes. A bucket that could lose more than that is left out
//     of the failover, and waits for the node to return. A wanted node that is merely down is left
//     to automatic failover.
//   - applies changes to a node's Group, Weight and External fields, adds new nodes once they
//     respond, and adds back wanted nodes that were failed over.
//   - starts a rebalance once all wanted nodes are up. It doesn't wait for the rebalance to end.
//   - rebuilds missing replicas on the nodes that are up, if that rebalance can't start yet. After
//     an automatic failover, it first waits for [AutoFailoverSettings].RebuildAfter. It doesn't
//     rebuild if RebuildAfter is [Never], or if you have cancelled or stopped the rebuild.
//   - removes unwanted nodes from the cluster. Keep those nodes running until they have been
//     removed. Also set [Config].NodesOnlySeed, or the next [Open] may add them again.
//
// # Safety
//
// Reconcile never:
//
//   - risks the loss of a durable write;
//   - recreates a lost vbucket of a persistent bucket;
//   - removes a node that may still hold writes that have been reported as lost.
//
// A node that returns after a failover may have changes that the current actives lack. Reconcile
// only discards those changes if that breaks none of these rules, and backs them up first: see
// [Config].DivergedFolder.
//
// If a rule blocks a step, [Reconciliation].Loss says so. Possible losses that block no step are
// only reported by [Cluster.Status].
//
// The cluster doesn't shrink if the wanted nodes are too few to hold a bucket's active and all its
// replicas. Loss is set in that case too. To accept fewer copies, lower the bucket's number of
// replicas with [Cluster.EditBucket]. Meanwhile dead nodes are still removed, unless only one node
// is wanted.
//
// Reconcile takes no step until it has proof that the store belongs to the caller's cluster.
// Without proof, Loss wraps [ErrForeignStore]. Any of these is proof:
//
//   - [Config].Name is the name of the cluster in the store.
//   - A configured or wanted node has the address of a member.
//   - A wanted node has the data of a member.
//
// Use agents if one node's address may later be given to another node. Without agents, the manager
// assumes that an empty engine at a member's address is that member with an empty disk. It may then
// begin to repair that engine before you have told Reconcile about the new addresses.
//
// # Timing and errors
//
// During a maintenance window, Reconcile only changes the addresses of nodes that are down, and has
// the janitor repair those nodes once they are up again.
//
// If another operation is running, Reconcile normally leaves its next step to a later call. But it
// interrupts a rebuild of replicas in order to change a node's address, fail a node over or add a
// node back.
//
// After a step has failed, the result says why. The step is retried with exponential backoff, or
// when the nodes change. As with [Cluster.Unmet], the result may not reflect a fault from the last
// few seconds.
//
// Each call waits for new addresses to respond, for up to 5 s or half of the time that ctx has
// left, whichever is shorter.
//
// Reconcile only returns an error if ctx ends, if the store fails, or if the list is invalid. It
// fails with [ErrInvalidSetting] if the list is empty, has an invalid node, or has a name or an
// address twice.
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
