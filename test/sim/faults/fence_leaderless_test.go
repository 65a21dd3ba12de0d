//go:build long

package faults

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file tests how agents lift their fences while no manager leads.

func TestFencesEndWithTheNetworkFaultAlthoughNoManagerLeads(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, fault string }{
		"one node was cut off":   {"stop-manager", "cut n1"},
		"all nodes were cut off": {"stop-manager", "cut n0, cut n1, cut n2"},
		"twice in a row":         {"stop-manager, cut n1, wait 12s, mend-network, wait 20s", "cut n1"},
		"the manager dies later": {"wait 1ms", "cut n1, wait 2s, stop-manager"},
		"a rebalance was paused": {"paused-rebalance n2, wait 3s, stop-manager", "cut n1"},
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				w.steps(c.before + ", " + c.fault + ", wait 12s")
				require.Empty(t, w.servedBy("n1"))
				w.steps("mend-network, wait 15s")
				assert.Empty(t, w.unusable())
				assert.True(t, within(10*time.Second, w.takesDurableWrites), "the replicas reopen their streams")
				w.steps("start-manager, wait 20s")
				assert.Empty(t, w.failedOverNodes())
				w.requireNoLoss()
			})
		})
	}
}

// The file of a copy that took writes after the fence looks the same as that of one that didn't.
func TestACrashAfterAFenceWasLiftedWithoutALeaderIsReported(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		require.Empty(t, w.shutDown("n0"))
		served := w.servedBy("n2")
		w.steps("wait 2s, stop-manager, cut n2, wait 12s")
		require.Empty(t, w.servedBy("n2"))
		w.steps("fail-disk n2, mend-network, wait 15s")
		require.Equal(t, served, w.servedBy("n2"))
		w.steps("crash n2, kill-agent n2, mend-disk n2, boot n0, boot n2, start-manager, wait 20s")
		assert.NotEmpty(t, w.status().Buckets[0].Losses)
	})
}

func TestAVBucketStaysFencedWhileItsReplicaMayHaveBeenPromoted(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]string{
		"the replica's node is silent":       "cut n2",
		"the replica's engine is down":       "kill n2",
		"the replica's engine has restarted": "kill n2, start n2",
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				ofN0, ofN1 := w.servedBy("n0"), w.servedBy("n1")
				require.Equal(t, vbmap.Chain{"n0", "n1"}, w.chainOf(ofN0[0]))
				require.Equal(t, vbmap.Chain{"n1", "n2"}, w.chainOf(ofN1[0]))
				w.steps("stop-manager, cut n0, cut n1, wait 12s")
				require.Empty(t, w.servedBy("n0"))
				w.steps(fault + ", join n0, join n1, wait 30s")
				assert.Equal(t, ofN0, w.servedBy("n0"))
				assert.Empty(t, w.servedBy("n1"))
			})
		})
	}
}

// A failover stores the new map before it promotes a replica, and publishes that map last. The
// maintenance window stops the janitor, whose repairs would publish a newer map anyway.
func TestNoAgentUndoesAFailoverWhoseManagerHasDied(t *testing.T) {
	t.Parallel()
	for name, delay := range map[string]time.Duration{"before the promotions": 0, "after the promotions": 100 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				at, manager := w.servedBy("n1")[0], w.manager
				w.steps("latency 5ms, cut n1, maintenance on, wait 12s")
				require.Empty(t, w.servedBy("n1"))

				var failingOver sync.WaitGroup
				defer failingOver.Wait()
				failingOver.Go(func() {
					_, err := manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{"n1"}})
					t.Log("the failover has ended:", err)
				})
				for end := time.Now().Add(time.Minute); w.activeOf(at) == "n1"; elapse(time.Millisecond) {
					require.True(t, time.Now().Before(end), "n1 isn't failed over")
				}
				elapse(delay)
				w.steps("halt-manager, stop-manager, join n1, wait 30s")
				assert.Empty(t, w.servedBy("n1"))
			})
		})
	}
}
