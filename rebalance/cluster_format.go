package rebalance

import (
	"context"
	"log/slog"

	"github.com/shearpin/shearpin/rebalance/store"
)

// RollbackWarning says which older releases you can no longer downgrade to, because this manager
// has upgraded the store's schema. It returns "" if this manager has made no such upgrade.
//
// The schema is upgraded on the first use of certain features, such as an ephemeral bucket or
// automatic failover. Each upgrade that rules out more releases replaces the warning, and logs the
// new one.
func (c *Cluster) RollbackWarning() string {
	if warning := c.rollbackWarning.Load(); warning != nil {
		return *warning
	}
	return ""
}

// watchFormat sets up a callback for when this manager upgrades the store's schema beyond what
// older releases can open. The callback logs a warning, and keeps it for [Cluster.RollbackWarning].
// Call watchFormat before the cluster starts, because starting may itself upgrade the schema.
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
