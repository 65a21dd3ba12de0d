//go:build long

package faults

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// permit waits for a node's permission, and then stops its machine as systemd does, with a second
// call.
func (w *world) permit(name string) {
	m := w.machines[name]
	require.NoError(w.t, <-m.handover)
	m.handover = nil
	require.Empty(w.t, w.shutDown(name))
}

// The only manager goes down with n0.
func TestPermissionIsGivenInTurn(t *testing.T) {
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.steps("ask n0 28m, wait 2s, ask n1 29m, ask n2 30m")
		for i, off := range []string{"stop-manager, wait 15s, start-manager", "wait 10s", "wait 1s"} {
			w.permit(w.names[i])
			w.steps(off)
			assert.Equal(t, w.names[i:i+1], w.failedOverNodes())
			assert.Empty(t, w.unusable())
			w.step("boot " + w.names[i])
		}
		assert.Equal(t, []string{handedOver, returned, handedOver, returned, handedOver}, w.runs())
	})
}

func TestPermissionIsRefusedBehindAMachineThatStaysOff(t *testing.T) {
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		require.Empty(t, w.steps("ask n1, wait 2s, ask n2 270s, shut-down n1"))
		before := w.chains()
		assert.Contains(t, w.shutDown("n2"), "n2 must not stop now: not all other nodes are up: n1")
		assert.Equal(t, before, w.chains())
		assert.True(t, w.takesDurableWrites())
	})
}

func TestPermissionWaitsForTheEndOfAReplacement(t *testing.T) {
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		member := w.status().Members[1].Node
		w.steps("kill n1, ask n2 30m, wait 20s")
		require.True(t, w.takesDurableWrites(), "the call delays neither the failover nor the rebuild")
		require.NoError(t, w.manager.RemoveNodeWith(t.Context(), "n1", rebalance.Removal{AllowLoss: true}))
		w.steps("wait 20s, wipe n1, start n1")
		require.NoError(t, w.manager.AddNode(t.Context(), member))
		w.steps("wait 3s, stop-manager, start-manager, wait 20s, shearpin rebalance")
		require.NotContains(t, w.runs(), handedOver)
		w.permit("n2")
	})
}

func TestPermissionWaitsWhileAReplacementIsOnRecord(t *testing.T) {
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		require.NoError(t, w.manager.SetReplacement(t.Context(), cluster.Replacement{Unfinished: true}))
		assert.Contains(t, w.steps("stop-manager, start-manager, ask n2 20s, shut-down n2"), "a replacement of machines is unfinished")
		require.Empty(t, w.runs())
		w.steps("ask n2 10m, wait 5s")
		require.NoError(t, w.manager.SetReplacement(t.Context(), cluster.Replacement{}))
		w.permit("n2")
	})
}

func TestPermissionThatIsCalledOffDuringTheMovesFailsNothingOver(t *testing.T) {
	withHandovers(t, manyBuckets, func(t *testing.T, w *world) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		ended := make(chan error)
		go func() {
			ended <- w.machines["n1"].agent.HandOverWith(ctx, rebalance.HandOverOptions{AskPermission: true})
		}()
		w.awaitMoves()
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
		assert.False(t, within(30*time.Second, func() bool { return len(w.failedOverNodes()) > 0 }))
	})
}

func TestPermissionIsGivenOnceTheDeadNodeIsRemoved(t *testing.T) {
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		member := w.status().Members[1].Node
		assert.Contains(t, w.steps("kill n1, wait 10s, shearpin failover n1, ask n2 20s, shut-down n2"), "nodes are up: n1")
		require.NoError(t, w.manager.RemoveNodeWith(t.Context(), "n1", rebalance.Removal{AllowLoss: true}))
		require.Empty(t, w.steps("ask n2, shut-down n2"))
		w.steps("wipe n1, boot n1 n2, wait 10s")
		require.NoError(t, w.manager.AddNode(t.Context(), member))
		w.step("shearpin rebalance")
	})
}

func TestPermissionThatIsPendingDelaysNothing(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*testing.T, *world){
		"a certain stop": func(t *testing.T, w *world) {
			require.Empty(t, w.steps("announce n1 20s, shut-down n1"))
			w.steps("boot n1, wait 10s")
			assert.Equal(t, []string{handedOver, returned}, w.runs())
		},
		"the failover and return of its own node": func(t *testing.T, w *world) {
			w.steps("cut n2, wait 15s")
			assert.Contains(t, w.failedOverNodes(), "n2")
			w.steps("join n2, wait 35s")
			assert.NotContains(t, w.failedOverNodes(), "n2")
		},
		"a rolling restart": func(t *testing.T, w *world) {
			require.NoError(t, w.manager.SetRollingRestart(t.Context(), cluster.RollingRestart{Unfinished: true}))
			w.steps("graceful n2, wait 5s, shearpin add-back n2, wait 3s, shearpin rebalance")
			require.NoError(t, w.manager.SetRollingRestart(t.Context(), cluster.RollingRestart{}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHandovers(t, "orders", func(t *testing.T, w *world) {
				w.voterIsDown.Store(true)
				w.steps("ask n2 10m, wait 5s")
				assert.Empty(t, w.status().Stopping)
				test(t, w)
				require.Empty(t, w.machines["n2"].handover, "the call has ended")
				w.voterIsDown.Store(false)
				w.permit("n2")
			})
		})
	}
}

func TestPermissionIsCheckedAgainAndTheActivesComeBack(t *testing.T) {
	t.Parallel()
	for cause, fail := range map[string]func(*world){
		"etcd could lose its quorum":     func(w *world) { w.voterIsDown.Store(true) },
		"not all other nodes are up: n2": func(w *world) { w.step("kill n2") },
	} {
		t.Run(cause, func(t *testing.T) {
			withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
				isBack := func() bool { return slices.Contains(w.chains()["orders"].Nodes(), "n1") }
				w.step("ask n1")
				w.await("the failover", 100*time.Millisecond, func() bool { return !isBack() })
				fail(w)
				assert.Contains(t, w.shutDown("n1"), cause)
				assert.True(t, within(30*time.Second, isBack))
			})
		})
	}
}

func TestPermissionOutlastsTheLeader(t *testing.T) {
	withHandovers(t, manyBuckets, func(t *testing.T, w *world) {
		w.step("ask n1")
		w.awaitMoves()
		w.stopManager()
		assert.Empty(t, w.steps("latency 1ms, start-manager, shut-down n1"))
	})
}
