package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// SetAutoFailover changes the conditions for automatic failovers; zero fields keep their value. Every node must have an agent. The settings outlast
// this manager, and apply until [Config].AutoFailover changes.
func (c *Cluster) SetAutoFailover(ctx context.Context, s AutoFailoverSettings) error {
	return c.closedError(c.autoFailover.Set(ctx, s))
}

// AutoFailover returns the conditions, the decision about the nodes that are down now, and when replicas will be rebuilt.
func (c *Cluster) AutoFailover() AutoFailover { return c.autoFailover.Status() }

// ResetAutoFailover sets the count of automatic failovers to 0, so that there can be more. A complete rebalance of all buckets does that too.
func (c *Cluster) ResetAutoFailover(ctx context.Context) error {
	return c.closedError(c.autoFailover.Reset(ctx))
}

// CancelRebuild leaves the replicas that an automatic failover has cost to the next rebalance. A rebuild that is already running is a rebalance,
// and ends with [Run.Stop].
func (c *Cluster) CancelRebuild(ctx context.Context) error {
	return c.closedError(c.autoFailover.CancelRebuild(ctx))
}

// Incidents returns the last ten automatic failovers and refusals, newest first.
func (c *Cluster) Incidents() []cluster.Incident { return c.autoFailover.Incidents() }
