package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// SetAutoFailover changes the automatic failover settings; zero fields keep their value. Every node must have an agent. The settings survive
// a restart of the manager, and apply until [Config].AutoFailover changes.
func (c *Cluster) SetAutoFailover(ctx context.Context, s AutoFailoverSettings) error {
	return c.do(ctx, func(ctx context.Context) error { return c.autoFailover.Set(ctx, deep.Copy(s)) })
}

// AutoFailover returns the state of automatic failover. It has the settings, and says whether the nodes that are currently down will be failed over
// and when replicas will be rebuilt.
func (c *Cluster) AutoFailover() AutoFailover {
	is := c.autoFailover.Status()
	is.Warning = c.autoFailover.Warning()
	return deep.Copy(is)
}

// ResetAutoFailover sets the count of automatic failovers to 0, so that more are allowed. A complete rebalance of all buckets does that too.
func (c *Cluster) ResetAutoFailover(ctx context.Context) error {
	return c.do(ctx, c.autoFailover.Reset)
}

// CancelRebuild cancels the pending rebuild of replicas after an automatic failover; the replicas stay missing until the next rebalance. A rebuild
// that is already running is an ordinary rebalance: stop it with [Run.Stop].
func (c *Cluster) CancelRebuild(ctx context.Context) error {
	return c.do(ctx, c.autoFailover.CancelRebuild)
}

// Incidents returns the last ten automatic failovers and refusals, newest first.
func (c *Cluster) Incidents() []cluster.Incident { return deep.Copy(c.autoFailover.Incidents()) }
