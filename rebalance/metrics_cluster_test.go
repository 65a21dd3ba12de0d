package rebalance

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/support/inspecttest"
)

// What a cluster does is seen in its metrics, while it does it and afterwards.
func TestMetricsOfARebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		now := func() map[string]float64 { return inspecttest.Figures(t, i.cluster.inspector.Meter) }
		idle := now()
		assert.Zero(t, idle["rebalance_in_progress "])
		assert.Zero(t, idle["rebalance_progress_ratio "])
		for _, outcome := range []string{"complete", "partial", "stopped", "failed", "interrupted"} {
			count, there := idle["rebalance_total "+outcome]
			assert.True(t, there, "a rate needs a zero to begin with")
			assert.Zero(t, count)
		}
		assert.InDelta(t, 1, idle["janitor_runs_total repaired"], 0, "of the bucket's creation")
		assert.Positive(t, idle["janitor_fixes_total state"])

		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "takeover" {
				return after(ctx, time.Minute)
			}
			return nil
		})
		run := i.start()
		require.NoError(t, after(t.Context(), 10*time.Second))
		p := run.now()
		require.NotEmpty(t, p.InFlight)
		running := now()
		assert.InDelta(t, 1, running["rebalance_in_progress "], 0)
		assert.InDelta(t, p.Fraction, running["rebalance_progress_ratio "], 1e-9)
		assert.InDelta(t, float64(len(p.InFlight)), running["rebalance_moves running"], 0)
		assert.InDelta(t, float64(p.MovesDone), running["rebalance_moves done"], 0)
		assert.InDelta(t, float64(p.MovesPlanned-p.MovesDone-len(p.InFlight)), running["rebalance_moves waiting"], 0)
		assert.InDelta(t, float64(p.Items.Done), running["rebalance_items done"], 0)
		assert.Zero(t, running["rebalance_stuck "])

		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		ended := now()
		assert.Zero(t, ended["rebalance_in_progress "])
		assert.InDelta(t, 1, ended["rebalance_progress_ratio "], 0)
		assert.InDelta(t, 1, ended["rebalance_total complete"], 0)
		assert.InDelta(t, float64(report.Moves), ended["rebalance_moves_total done"], 0)
		for step, summary := range report.Buckets[0].Steps {
			assert.InDelta(t, float64(summary.Count), ended["rebalance_move_step_duration_seconds "+string(step)], 0, step)
		}
	})
}
