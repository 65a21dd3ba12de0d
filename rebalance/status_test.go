package rebalance

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/inspecttest"
)

func TestTheStatusDescribesMembersBucketsAndTheLastRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Idle, status.State)
		assert.Empty(t, status.Run)
		assert.Nil(t, status.Progress)
		assert.Nil(t, status.LastReport)
		assert.Nil(t, status.Retry)
		assert.Len(t, status.Members, 4)
		require.Len(t, status.Buckets, 1)
		b := status.Buckets[0]
		assert.Equal(t, "orders", b.Name)
		assert.Equal(t, []string{"n0", "n1", "n2"}, b.Servers)
		assert.NotZero(t, b.Checked)
		assert.Empty(t, b.Held)
		assert.Empty(t, b.Problems)
		var actives, replicas int
		for _, count := range b.Map.Nodes {
			actives, replicas = actives+count.Active, replicas+count.Replica
		}
		assert.Equal(t, b.VBuckets, actives)
		assert.Equal(t, b.VBuckets, replicas)
		assert.Zero(t, b.Map.Lost+b.Map.Short)
		assert.NotZero(t, b.Map.Moving, "n3 has nothing yet")

		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		status, err = fc.cluster.Status(t.Context())
		require.NoError(t, err)
		require.NotNil(t, status.LastReport)
		assert.Equal(t, report.ID, status.LastReport.ID)
		assert.Empty(t, status.LastReport.Buckets[0].VBuckets)
		assert.Equal(t, []string{"n1", "n2", "n3"}, status.Buckets[0].Servers)
		_, err = json.Marshal(status)
		require.NoError(t, err)
	})
}

func TestTheStatusListsHeldVBucketsUntilTheyAreRepaired(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m, err := fc.cluster.Map(t.Context(), "orders")
		require.NoError(t, err)
		fc.world.mu.Lock()
		for _, node := range fc.world.nodes {
			if c := node.copies[2]; c != nil {
				c.state = mcbp.VBucketReplica // no copy is active
			}
		}
		fc.world.mu.Unlock()
		silent := m[2].Replicas()[0]
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node != silent {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		_, err = fc.cluster.Janitor(t.Context())
		require.NoError(t, err)
		asked := time.Now()
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Zero(t, time.Since(asked))
		held := map[uint16]HeldVBucket{}
		for _, h := range status.Buckets[0].Held {
			held[h.VB] = h
		}
		require.Contains(t, held, uint16(2))
		assert.Equal(t, HeldWaiting, held[2].Kind)
		assert.Contains(t, held[2].Reason, "no answer from "+silent)
		assert.NotEmpty(t, status.Buckets[0].Problems)

		fc.world.setGate(nil)
		_, err = fc.cluster.Janitor(t.Context())
		require.NoError(t, err)
		status, err = fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Buckets[0].Held)
		assert.Empty(t, status.Buckets[0].Problems)
	})
}

func TestRecentRunsCanBeLookedUpByID(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		assert.Nil(t, fc.cluster.CurrentRun())
		assert.Nil(t, fc.cluster.Run("nobody"))
		var runs []*Run
		for range 5 + 2 {
			run := fc.start()
			assert.Equal(t, run, fc.cluster.CurrentRun())
			assert.Equal(t, run, fc.cluster.Run(run.ID()))
			_, err := run.Wait(t.Context())
			require.NoError(t, err)
			assert.Nil(t, fc.cluster.CurrentRun())
			runs = append(runs, run)
		}
		assert.Nil(t, fc.cluster.Run(runs[0].ID()))
		for _, run := range runs[1:] {
			again := fc.cluster.Run(run.ID())
			require.Equal(t, run, again)
			report, err := again.Wait(t.Context())
			require.NoError(t, err)
			assert.Equal(t, run.ID(), report.ID)
		}
	})
}

// A retry is in the status with the time that is left.
func TestTheStatusShowsTheRetry(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute}, func(t *testing.T, fc *fakeCluster) {
		fc.failTakeovers()
		report := fc.failedRebalance()
		require.NoError(t, after(t.Context(), 20*time.Second))
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		require.NotNil(t, status.Retry)
		assert.Equal(t, RetryPending, status.Retry.State)
		assert.Equal(t, report.ID, status.Retry.RebalanceID)
		assert.InDelta(t, 40, float64(status.Retry.RetryAfter), 1)
		require.NoError(t, fc.cluster.CancelRetry(t.Context()))
		status, err = fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Nil(t, status.Retry)
	})
}

// A frozen node is named within the limit; the others' copies are there anyway, and
// nothing is changed.
func TestAVBucketIsExplainedWhileANodeHangs(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		// The list of nodes may still be waiting for its batch.
		require.NoError(t, fc.cluster.publisher.Publish(t.Context(), publish.NodeList))
		synctest.Wait()
		chain := fc.chains()[2]
		var asked []string
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node == chain[0] {
				<-ctx.Done()
				return errors.New("it hangs")
			}
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			asked = append(asked, op.What)
			return nil
		})
		began := time.Now()
		e, err := fc.cluster.Explain(t.Context(), "orders", 2)
		require.NoError(t, err)
		assert.LessOrEqual(t, time.Since(began), 3*time.Second)
		assert.False(t, e.Served)
		require.Len(t, e.Copies, 2)
		assert.Equal(t, ExplainedCopy{Node: chain[0], Role: "active", Error: "it hangs"}, e.Copies[0])
		assert.Equal(t, chain[1], e.Copies[1].Node)
		assert.Equal(t, "replica", e.Copies[1].State)
		assert.Equal(t, &ExplainedStream{From: chain[0], Live: true}, e.Copies[1].Stream)
		assert.NotEmpty(t, e.Copies[1].History)
		_, err = json.Marshal(e)
		require.NoError(t, err)
		fc.world.mu.Lock()
		assert.Subset(t, []string{"look", "history", "seqno"}, asked)
		fc.world.mu.Unlock()
		fc.world.setGate(nil)

		_, err = fc.cluster.Explain(t.Context(), "orders", 8)
		var none *NoSuchVBucketError
		require.ErrorAs(t, err, &none)
		_, err = fc.cluster.Explain(t.Context(), "none", 8)
		require.ErrorIs(t, err, store.ErrNotFound)
	})
}

func TestMetricsFollowARebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		now := func() map[string]float64 { return inspecttest.MetricValues(t, fc.cluster.inspector.Meter) }
		idle := now()
		assert.Zero(t, idle["rebalance_in_progress "])
		assert.Zero(t, idle["rebalance_progress_ratio "])
		for _, outcome := range []string{"complete", "partial", "stopped", "failed", "interrupted"} {
			count, present := idle["rebalance_total "+outcome]
			assert.True(t, present, "a rate needs a zero to begin with")
			assert.Zero(t, count)
		}
		assert.InDelta(t, 1, idle["janitor_runs_total repaired"], 0, "of the bucket's creation")
		assert.Positive(t, idle["janitor_fixes_total state"])

		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "takeover" {
				return after(ctx, time.Minute)
			}
			return nil
		})
		run := fc.start()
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
