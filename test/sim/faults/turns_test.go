//go:build long

package faults

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/race"
)

// The only manager goes down with n0, and the second machine takes longer than a rebuild waits.
func TestStopsTakeTurns(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.steps("announce n0 28m, wait 2s, announce n1 29m, announce n2 30m, wait 3s")
		assert.Subset(t, w.status().Stopping, []string{"n1", "n2"})
		for _, c := range [][2]string{{"n0", "stop-manager, wait 15s, start-manager"}, {"n1", "wait 130s"}, {"n2", "wait 1s"}} {
			m := w.machines[c[0]]
			require.NoError(t, <-m.handover)
			m.handover = nil
			require.Empty(t, w.shutDown(m.name), "the second call inherits the turn")
			w.steps(c[1])
			assert.Equal(t, []string{m.name}, w.failedOverNodes())
			assert.Empty(t, w.unusable())
			w.step("boot " + m.name)
		}
	})
}

func TestStopsWaitForTheNodeOfARollingRestart(t *testing.T) {
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		require.NoError(t, w.manager.SetRollingRestart(t.Context(), cluster.RollingRestart{Unfinished: true}))
		w.steps("graceful n1, announce n2 30m, wait 5s, shearpin add-back n1, wait 3s")
		require.Empty(t, w.machines["n2"].handover, "the call has ended")
		require.Empty(t, w.steps("shearpin rebalance, shut-down n2"))
		require.NoError(t, w.manager.SetRollingRestart(t.Context(), cluster.RollingRestart{}))
	})
}

func TestStopsOfAllMachinesEndByTheirDeadlines(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		problems := w.steps("announce n0 20s, announce n1 20s, announce n2 20s, shut-down n0 n1 n2")
		assert.Equal(t, 2, strings.Count(problems, "other nodes have begun to stop first"), problems)
		w.step("stop-manager")
	})
}

func TestStopsAreLimitedByCopiesAndNotByFailovers(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		require.Empty(t, w.steps("kill n0, wait 1s, shut-down n1"), "it waits for the failover and the rebuild")
		assert.Empty(t, w.unusable())
	})
}

func TestStopsEndARebalanceAndTheStatusSaysHowToContinue(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for step, command := range map[string]string{
		"paused-removal n0": "shearpin rebalance --remove n0", "paused-removal n1": "shearpin rebalance --remove n1",
		"paused-graceful n0": "shearpin failover --graceful n0",
	} {
		t.Run(step, func(t *testing.T) {
			withHandovers(t, "orders", func(t *testing.T, w *world) {
				defer w.demandService(0)()
				require.Empty(t, w.steps(step+", shut-down n1"))
				assert.Equal(t, step == "paused-removal n1", w.status().Returns[0].Leaving)
				w.step("boot n1")
				w.await("the return", time.Second, func() bool { return w.status().Returns == nil })
				assert.Equal(t, command, w.advisedCommand())
				w.step("shearpin rebalance")
			})
		})
	}
}

func TestStopsThatAreCalledOffKeepNeitherTurnNorGrace(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, w.machines["n0"].agent.HandOver(ctx), context.Canceled)
		require.Empty(t, w.steps("announce n1 20s, shut-down n1"))
		w.step("boot n1")
		w.awaitWhole()

		require.NotEmpty(t, w.steps("wait 3s, announce n2 4s, shut-down n2"))
		assert.True(t, within(20*time.Second, func() bool { return slices.Contains(w.failedOverNodes(), "n2") }))
	})
}

func TestStopsOfARemovedNodeOrAClosedAgentEndAtOnce(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		m, member := w.machines["n2"], w.status().Members[2].Node
		w.step("shearpin rebalance --remove n2")
		require.NoError(t, m.agent.HandOver(t.Context()))
		require.NoError(t, w.manager.AddNode(t.Context(), member))
		w.steps("shearpin rebalance, stop-manager, announce n2, wait 1s, kill-agent n2, wait 1s")
		require.Len(t, m.handover, 1)
		assert.ErrorIs(t, <-m.handover, rebalance.ErrClosed)
	})
}
