package rebalance

import (
	"context"
	"log/slog"

	"github.com/shearpin/shearpin/rebalance/store"
)

// RollbackWarning returns a warning if this manager has raised the format of the store, so that you
// can no longer roll back to some older releases. The warning says which releases. The result is ""
// if this manager has not done that.
//
// The format is raised by the first use of certain features, such as an ephemeral bucket or
// automatic failover. Each time that locks out more releases, the warning is replaced, and the new
// warning is logged.
func (c *Cluster) RollbackWarning() string {
	if warning := c.rollbackWarning.Load(); warning != nil {
		return *warning
	}
	return ""
}

// watchFormat arranges for a warning to be logged, and kept for [Cluster.RollbackWarning], whenever
// this manager raises the store's format. Call it before the cluster starts, because starting may
// already raise the format.
func (c *Cluster) watchFormat(ctx context.Context) error {
	isNew, err := store.Untouched(ctx, c.store)
	if err != nil {
		return err
	}
	level := slog.LevelWarn
	if isNew { // no earlier release has used it
		level = slog.LevelInfo
	}
	c.buckets.OnRollbackEnded(func(warning string) {
		c.rollbackWarning.Store(&warning)
		c.log.Log(ctx, level, "store_format_raised", "warning", warning)
	})
	return nil
}
