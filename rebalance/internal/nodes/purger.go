package nodes

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file works around a quirk of ephemeral buckets. If their purge age is set to -1, the engine
// cancels the task that purges tombstones. Setting another age later doesn't start that task again,
// so tombstones would pile up. Only setting the purger's interval starts it.

const neverPurge = "-1"

// changeParameter sets a parameter on an engine. stats is the engine's current configuration.
//
// If the purge age is being changed from -1, the tombstone purger has to be restarted. The restart
// comes first, and the new age is only set afterwards. So if the restart fails, the engine still
// has the age -1, and the next attempt can tell that the restart is still needed.
func (c *Creator) changeParameter(ctx context.Context, at bucketOn, stats settings.Stats, key, value string) error {
	if key == settings.PurgeAgeKey && stats[stat.OfParameter(key)] == neverPurge {
		if err := c.restartPurger(ctx, at, stats[stat.OfParameter(settings.PurgeIntervalKey)]); err != nil {
			return fmt.Errorf("restarting the tombstone purger: %w", err)
		}
	}
	return c.setParameter(ctx, at, key, value)
}

// restartPurger stops the tombstone purger, waits until its task is gone, and then starts a new one
// by setting the purge interval. The wait is needed because an engine ends up with no purger at all
// if the interval is set during a purge.
func (c *Creator) restartPurger(ctx context.Context, at bucketOn, interval string) error {
	// Creating a bucket with the age -1 may not stop the purger, so set that age again.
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
