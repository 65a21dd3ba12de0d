package nodes

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file works around a quirk of ephemeral buckets. If their purge age is set to -1, the engine
// cancels the task that purges tombstones. Setting another age later doesn't start that task again,
// so tombstones would pile up. Only setting the purger's interval starts it.

const neverPurge = "-1"

// changeParameter sets a parameter on an engine. The argument stats has the engine's current
// configuration. If the purge age changes from -1, the purger is restarted first. If the age were
// set first, and the restart then failed, there would be no sign left that the purger still has to
// be restarted.
func (c *Creator) changeParameter(ctx context.Context, at bucketOn, stats settings.Stats, key, value string) error {
	if key == settings.PurgeAgeKey && stats["ep_"+key] == neverPurge {
		if err := c.restartPurger(ctx, at, stats["ep_"+settings.PurgeIntervalKey]); err != nil {
			return fmt.Errorf("restarting the tombstone purger: %w", err)
		}
	}
	return c.setParameter(ctx, at, key, value)
}

// restartPurger stops the purger, waits until its task is gone, and then starts it. Stopping it
// first is necessary because a bucket that was created with the age -1 still has a purger. The
// bucket would lose that purger if the interval were set in the middle of one of its runs.
func (c *Creator) restartPurger(ctx context.Context, at bucketOn, interval string) error {
	if err := c.setParameter(ctx, at, settings.PurgeAgeKey, neverPurge); err != nil {
		return err
	}
	for {
		tasks, err := enginecmd.Ask(ctx, c.send, 0, at.node, at.bucket, enginecmd.ReadStats{Group: "tasks"})
		if err != nil && !engineconn.NotOffered(err) {
			return err
		}
		if !slices.ContainsFunc(tasks, func(s enginecmd.Stat) bool { return strings.Contains(s[1], `"EphTombstoneHTCleaner"`) }) {
			return c.setParameter(ctx, at, settings.PurgeIntervalKey, interval)
		}
		if !timing.Sleep(ctx, watchInterval) {
			return ctx.Err()
		}
	}
}

func (c *Creator) setParameter(ctx context.Context, at bucketOn, key, value string) error {
	return enginecmd.Exec(ctx, c.send, 0, at.node, at.bucket, enginecmd.SetParam{Key: key, Value: value})
}
