package rebalance

import (
	"context"
	"log/slog"

	"github.com/shearpin/shearpin/rebalance/store"
)

// RollbackWarning says which releases can no longer open the store, because this manager has raised
// its format, or returns "". The first use of a feature can do that, such as an ephemeral bucket or
// automatic failover. The text changes each time, and is also logged.
func (c *Cluster) RollbackWarning() string {
	if warning := c.rollbackWarning.Load(); warning != nil {
		return *warning
	}
	return ""
}

// watchFormat must be called before the cluster starts, which may already raise the format.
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
