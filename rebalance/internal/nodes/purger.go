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

// An ephemeral bucket cancels its tombstone purger when the purge age is set to -1. Another age
// doesn't start it again; only setting the interval does.

const neverPurge = "-1"

// changeParameter sets a parameter on an engine whose configuration is in stats. If the purger must
// be restarted, that comes first, because nothing shows the need once the age has changed.
func (c *Creator) changeParameter(ctx context.Context, at bucketOn, stats settings.Stats, key, value string) error {
	if key == settings.PurgeAgeKey && stats["ep_"+key] == neverPurge {
		if err := c.restartPurger(ctx, at, stats["ep_"+settings.PurgeIntervalKey]); err != nil {
			return fmt.Errorf("restarting the tombstone purger: %w", err)
		}
	}
	return c.setParameter(ctx, at, key, value)
}

// restartPurger stops the purger, and then starts it. A bucket that was created with the age -1
// still has a purger, and would lose it if the interval were set in the middle of a run.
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
