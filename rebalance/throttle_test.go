package rebalance

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// newCopies is how many copies a rebalance has to build.
func (fc *fakeCluster) newCopies() (copies uint64) {
	fc.t.Helper()
	for _, move := range fc.plan().Buckets[0].Moves {
		copies += uint64(len(lists.Exclude(move.New, move.Old...)))
	}
	return copies
}

func TestRebalanceRespectsBytesPerSecondLimit(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		const rate = 10_000
		copies := fc.newCopies()
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{BytesPerSecond: rate}))
		assert.Equal(t, Throttle{BytesPerSecond: rate}, fc.cluster.Throttle())
		began := time.Now()
		run := fc.start()
		for {
			actortest.Elapse(time.Second)
			carried := fc.cluster.router.Carried()
			// The moves of a vbucket or two are in progress, with up to two new copies each.
			require.LessOrEqual(t, carried, uint64(rate*(time.Since(began).Seconds()+1))+4*100*documentBytes)
			if run.hasEnded() {
				break
			}
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, copies*100*documentBytes, fc.cluster.router.Carried(), "new copies, and nothing else")
		assert.Equal(t, copies*100*documentBytes, run.now().Bytes.Done)
		took := report.Ended.Sub(report.Started).Seconds()
		assert.Greater(t, took, float64(copies-4)*100*documentBytes/rate)
		assert.Less(t, took, float64(copies+4)*100*documentBytes/rate)
		fc.requireRecovery()
		for node, r := range fc.world.replications {
			assert.Empty(t, r.counted, "into %s nothing is counted any more", node)
		}
	})
}

func TestAThrottleCanBeChangedDuringARebalance(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		begun := fc.slowDown()
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{BytesPerSecond: 1}))
		run := fc.start()
		actortest.Elapse(time.Hour)
		require.Equal(t, 1, begun(), "a day to wait for the next")
		assert.Equal(t, 1, run.now().MovesDone)
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{MovesPerNode: 1}))
		actortest.Elapse(500 * time.Millisecond)
		require.Greater(t, begun(), 1)
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{BytesPerSecond: 1}))
		actortest.Elapse(time.Hour)
		done := run.now().MovesDone
		require.Less(t, done, run.now().MovesPlanned)
		actortest.Elapse(time.Hour)
		require.Equal(t, done, run.now().MovesDone)
		stopping := time.Now()
		require.NoError(t, run.Stop(t.Context()))
		assert.LessOrEqual(t, time.Since(stopping), 10*time.Second, "it can be stopped meanwhile")
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{}))
		fc.requireRecovery()
	})
}

// Moves are few and far between then. Each is shown with its step and what it waits for from the
// beginning.
func TestAThrottledMoveIsShownWithItsStep(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.slowDown()
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{BytesPerSecond: 1000}))
		run, seen := fc.start(), map[uint16]bool{}
		for !run.hasEnded() {
			for _, move := range run.now().InFlight {
				seen[move.VB] = true
				require.NotEmpty(t, move.Step, "vb %d", move.VB)
				require.NotEmpty(t, move.WaitingFor, "vb %d", move.VB)
			}
			actortest.Elapse(10 * time.Millisecond)
		}
		assert.Greater(t, len(seen), 1)
	})
}

func TestRebalanceRespectsMovesPerNodeLimit(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{MovesPerNode: 1}))
		fc.world.setGate(func(ctx context.Context, _ fakeOp) error { return after(ctx, time.Millisecond) })
		events := fc.cluster.Events().Subscribe(1000)
		defer events.Close()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		type span struct {
			nodes       []string
			start, stop time.Time
		}
		spans := map[uint16]*span{}
		for len(events.C()) > 0 {
			switch e := (<-events.C()).(type) {
			case MoveStarted:
				spans[e.VB] = &span{nodes: lists.Union([]string{e.Old.Active(), e.New.Active()}), start: e.At}
			case MoveEnded:
				spans[e.VB].stop = e.At
			}
		}
		require.Greater(t, len(spans), 3)
		for vb, one := range spans {
			require.True(t, one.stop.After(one.start))
			for other, another := range spans {
				shared := slices.ContainsFunc(one.nodes, func(n string) bool { return slices.Contains(another.nodes, n) })
				if vb != other && shared {
					assert.False(t, one.start.Before(another.stop) && another.start.Before(one.stop), "vb %d and %d", vb, other)
				}
			}
		}
	})
}

func TestANegativeThrottleIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.EqualError(t, fc.cluster.SetThrottle(t.Context(), Throttle{MovesPerNode: -1}), "rebalance: Throttle.MovesPerNode is -1")
		require.EqualError(t, fc.cluster.SetThrottle(t.Context(), Throttle{BytesPerSecond: -5}), "rebalance: Throttle.BytesPerSecond is -5")
		assert.Equal(t, Throttle{}, fc.cluster.Throttle())
		_, err := settings.Check(Config{Nodes: []Node{fakeNodeNamed(0)}, Throttle: Throttle{BytesPerSecond: -5}})
		require.EqualError(t, err, "rebalance: Config.Throttle.BytesPerSecond is -5")
	})
}

func TestThrottleCannotRaiseScheduleLimits(t *testing.T) {
	assert.Equal(t, schedule.Limits{BackfillsPerNode: 1, MovesPerNode: 1},
		settings.ThrottledLimits(Throttle{MovesPerNode: 1}, schedule.Limits{}))
	assert.Equal(t, schedule.Limits{BackfillsPerNode: 3, MovesPerNode: 10},
		settings.ThrottledLimits(Throttle{MovesPerNode: 10}, schedule.Limits{BackfillsPerNode: 3}))
	assert.Equal(t, schedule.Limits{BackfillsPerNode: 3}, settings.ThrottledLimits(Throttle{}, schedule.Limits{BackfillsPerNode: 3}))
}

// A killed rebalance may have left vbuckets tracked.
func TestARebalanceOnlyCountsItsOwnTraffic(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		for _, r := range fc.world.replications {
			r.TrackTraffic([]uint16{0, 1, 2, 3, 4, 5, 6, 7})
		}
		_, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		for node, r := range fc.world.replications {
			assert.Empty(t, r.counted, node)
		}
	})
}

// An operator who slows rebalances down does not expect a restart to undo that. A changed throttle
// in the configuration does undo it.
func TestThrottleSetByCommandSurvivesManagerRestart(t *testing.T) {
	kept := store.NewMemory()
	open := func(configured Throttle) *Cluster {
		c, err := Open(t.Context(), Config{
			Store: kept, Nodes: []Node{{Name: "n0", Addr: "127.0.0.1:1"}}, Throttle: configured, Management: Management{Disabled: true},
		})
		require.NoError(t, err)
		return c
	}
	c := open(Throttle{})
	require.NoError(t, c.KeepThrottle(t.Context(), Throttle{MovesPerNode: 2}))
	require.NoError(t, c.Close(t.Context()))
	c = open(Throttle{})
	assert.Equal(t, Throttle{MovesPerNode: 2}, c.Throttle())
	require.NoError(t, c.Close(t.Context()))
	c = open(Throttle{MovesPerNode: 3})
	assert.Equal(t, Throttle{MovesPerNode: 3}, c.Throttle())
	require.NoError(t, c.KeepThrottle(t.Context(), Throttle{MovesPerNode: 4}))
	require.NoError(t, c.Close(t.Context()))
	c = open(Throttle{MovesPerNode: 3, BytesPerSecond: 1 << 30})
	assert.Equal(t, Throttle{MovesPerNode: 4, BytesPerSecond: 1 << 30}, c.Throttle(), "only the limit that has changed")
	require.NoError(t, c.Close(t.Context()))
	require.NoError(t, kept.Close())
}
