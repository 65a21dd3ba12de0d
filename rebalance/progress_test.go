package rebalance

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/progresstest"
)

// Whichever operation a node leaves unanswered, Status and State answer at once.
func TestHistory_29_ProgressIsAlwaysAvailableAndNeverFalls(t *testing.T) {
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		silent := ""
		reached := make(chan struct{})
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			fc.world.mu.Lock()
			if op.Number == at {
				silent = op.Node
				close(reached)
			}
			answers := op.Number < at || op.Node != silent
			fc.world.mu.Unlock()
			if answers {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		run := fc.start()
		var seen []Progress
		watched := make(chan struct{})
		go func() {
			defer close(watched)
			for p := range run.Progress() {
				seen = append(seen, p)
			}
		}()
		select {
		case <-reached:
		case <-watched: // it may take fewer operations this time
		}
		for range 3 {
			asked := time.Now()
			status, err := fc.cluster.Status(t.Context())
			require.NoError(t, err)
			state, err := fc.cluster.State(t.Context())
			require.NoError(t, err)
			require.Zero(t, time.Since(asked), "at once")
			if current := fc.cluster.CurrentRun(); current != nil {
				require.Equal(t, run, current)
				require.Equal(t, run.ID(), status.Run)
				require.NotEqual(t, Idle, state)
				progresstest.Plausible(t, *status.Progress)
			}
			require.Len(t, status.Buckets, 1)
			require.NoError(t, after(t.Context(), 20*time.Second))
		}
		require.NoError(t, run.Stop(t.Context()))
		<-watched
		require.NotEmpty(t, seen)
		for n, p := range seen {
			progresstest.Plausible(t, p)
			require.GreaterOrEqual(t, p.Fraction, seen[max(n-1, 0)].Fraction)
			require.GreaterOrEqual(t, p.MovesDone, seen[max(n-1, 0)].MovesDone)
		}
		last := seen[len(seen)-1]
		require.Equal(t, Idle, last.State)
		require.Empty(t, last.InFlight)
		fc.requireRecovery()
	})
}

func TestProgressShowsEachRunningMoveWithItsStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 8)
		defer fc.close()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" || op.VB != 5 {
				return nil
			}
			return after(ctx, 30*time.Second)
		})
		run := fc.start()
		began := time.Now()
		require.NoError(t, after(t.Context(), 10*time.Second))
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		p := status.Progress
		require.Len(t, p.InFlight, 1)
		move := p.InFlight[0]
		assert.Equal(t, uint16(5), move.VB)
		assert.Equal(t, "orders", move.Bucket)
		assert.Equal(t, StepTakeover, move.Step)
		assert.Equal(t, fmt.Sprintf("%s: takeover from %s", move.To, move.From), move.WaitingFor)
		assert.WithinDuration(t, began, move.Since, 5*time.Second)
		assert.Equal(t, Rebalancing, p.State)
		assert.Equal(t, StageMoving, p.Stage)
		assert.Equal(t, p.MovesPlanned-1, p.MovesDone)
		assert.Equal(t, 1, p.BucketNumber)
		assert.Nil(t, p.Stuck)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
	})
}

// One event lists the waiting vbuckets with their steps, and another follows when the rebalance
// advances again.
func TestAStuckRebalanceIsReported(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory()}
		fc.limits = Limits{Stuck: 3 * time.Minute, Move: MoveLimits{Stream: time.Hour}}
		fc.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		defer fc.close()
		fc.addNode()
		events := fc.cluster.Events().Subscribe(1000)
		defer events.Close()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "open" {
				return after(ctx, 10*time.Minute)
			}
			return nil
		})
		began := time.Now()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		var stuck []RebalanceStuck
		var unstuck []RebalanceUnstuck
		for len(events.C()) > 0 {
			switch e := (<-events.C()).(type) {
			case RebalanceStuck:
				stuck = append(stuck, e)
			case RebalanceUnstuck:
				unstuck = append(unstuck, e)
			}
		}
		require.NotEmpty(t, stuck)
		require.NotEmpty(t, unstuck)
		first := stuck[0]
		assert.Equal(t, report.ID, first.ID)
		assert.WithinDuration(t, began.Add(3*time.Minute), first.At, 2*time.Second)
		require.NotEmpty(t, first.Stuck.Moves)
		for _, move := range first.Stuck.Moves {
			assert.Equal(t, StepStream, move.Step)
			assert.Contains(t, first.Stuck.String(), fmt.Sprintf("vb %d %s→%s at stream: ", move.VB, move.From, move.To))
		}
		assert.WithinDuration(t, began.Add(10*time.Minute), unstuck[0].At, 2*time.Second)
	})
}

// It does not matter how long the step takes.
func TestARebalanceIsNotStuckWhileACopyGrows(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory()}
		fc.limits = Limits{Stuck: 3 * time.Minute, Move: MoveLimits{Stream: time.Hour}}
		fc.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		defer fc.close()
		fc.addNode()
		events := fc.cluster.Events().Subscribe(1000)
		defer events.Close()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "open" {
				return nil
			}
			for range 20 {
				if err := after(ctx, 30*time.Second); err != nil {
					return err
				}
				fc.world.write(1) // also to the replicas that are being built
			}
			return nil
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		for len(events.C()) > 0 {
			_, stuck := (<-events.C()).(RebalanceStuck)
			assert.False(t, stuck)
		}
	})
}

// The documents are counted before they are copied.
func TestProgressCountsDocuments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 8)
		defer fc.close()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "open" {
				return after(ctx, time.Minute)
			}
			return nil
		})
		run := fc.start()
		require.NoError(t, after(t.Context(), 2*time.Second))
		items := run.now().Items
		assert.Equal(t, Counted, items.Known)
		assert.Positive(t, items.Total)
		assert.Zero(t, items.Done)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, Amount{Done: items.Total, Total: items.Total, Known: Counted}, report.Items)
		for _, v := range report.Buckets[0].VBuckets {
			for _, c := range v.Copies {
				assert.Equal(t, c.Items.Total, c.Items.Done)
			}
		}
	})
}
