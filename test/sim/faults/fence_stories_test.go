//go:build long

package faults

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// withFences runs a test on three nodes with automatic failover. Afterwards the cluster must
// recover, and the ledger must find no silent loss.
func withFences(t *testing.T, buckets []string, test func(*testing.T, *world)) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, units: true, declared: buckets}, 1, new(counts))
		defer w.startWriters()()
		w.steps("auto after_s=15 rebuild_after_s=1 add_back_after_s=5 hand_over=true, wait 11s")
		test(t, w)
		w.recover()
	})
}

var orders = []string{"orders"}

// requireNoLoss requires that every acknowledged write is there, even those that a node took while
// it was cut off, and that the status doesn't claim otherwise.
func (w *world) requireNoLoss() {
	w.t.Helper()
	require.Empty(w.t, w.check())
	require.Empty(w.t, w.ledger.lost)
	for _, b := range w.status().Buckets {
		require.Empty(w.t, b.Losses)
	}
}

func TestANodeThatIsCutOffStopsServingBeforeItsFailover(t *testing.T) {
	withFences(t, []string{"orders", "logs:replicas=0"}, func(t *testing.T, w *world) {
		w.steps("cut n1, wait 10s")
		assert.Empty(t, w.failedOverNodes())
		served := w.servedBy("n1")
		assert.NotEmpty(t, served)
		for _, at := range served {
			assert.Equal(t, "logs", at.bucket, "only a bucket without replicas can't be failed over")
		}

		w.steps("wait 10s")
		require.Equal(t, []string{"n1"}, w.failedOverNodes())
		w.steps("join n1")
		for range 40 {
			assert.Equal(t, served, w.servedBy("n1"), "the fence isn't lifted from the vbuckets that were failed over")
			elapse(100 * time.Millisecond)
		}
	})
}

func TestACutThatHealsBeforeTheFailoverLosesNothing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, meanwhile string }{
		"nothing else happens":     {"wait 1ms", "wait 1ms"},
		"a maintenance window":     {"wait 1ms", "maintenance on"},
		"a paused rebalance":       {"paused-rebalance n2, wait 3s", "wait 1ms"},
		"the agent restarts":       {"wait 1ms", "maintenance on, kill-agent n1, start-agent n1"},
		"another manager leads":    {"wait 1ms", "maintenance on, stop-manager, start-manager"},
		"the agent's disk is full": {"read-only n1, stop-manager, start-manager, wait 6s", "maintenance on"},
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				w.steps(c.before + ", cut n1, wait 9s")
				require.Empty(t, w.servedBy("n1"))
				w.steps(c.meanwhile + ", join n1")
				assert.True(t, within(5*time.Second, func() bool { return len(w.servedBy("n1")) > 0 && len(w.unusable()) == 0 }))
				w.steps("wait 20s")
				assert.Empty(t, w.failedOverNodes())
				w.requireNoLoss()
			})
		})
	}
}

func TestNoNodeIsFencedWithoutACause(t *testing.T) {
	t.Parallel()
	for name, story := range map[string]string{
		"the manager is down":                "stop-manager",
		"the manager can't reach the node":   "drop manager n1",
		"the other agents are down":          "stop-manager, kill-agent n0, kill-agent n2",
		"the name server is down":            "stop-manager, resolver dead, kill-agent n1, start-agent n1",
		"the other engines refuse":           "stop-manager, kill n0, kill n2",
		"only one of the others is silent":   "stop-manager, cut n0",
		"a maintenance window is open":       "maintenance on, cut n1",
		"automatic failover is only watched": "watch, cut n1",
		"the cut is short":                   "cut n1, wait 6s, join n1, stop-manager",
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				served := w.servedBy("n1")
				w.steps(story)
				elapse(time.Minute)
				assert.Equal(t, served, w.servedBy("n1"))
			})
		})
	}
}

func TestTheFenceIsArmedAgainWhenAMaintenanceWindowRunsOut(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		_, err := w.manager.StartMaintenance(t.Context(), time.Minute, "")
		require.NoError(t, err)
		w.steps("wait 2s, cut n1, wait 40s")
		assert.NotEmpty(t, w.servedBy("n1"))
		w.steps("wait 28s")
		assert.Empty(t, w.servedBy("n1"))
		assert.Empty(t, w.failedOverNodes())
	})
}

func TestAnAgentThatRestartsWhileCutOffStillFences(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		w.steps("cut n1, kill-agent n1, start-agent n1, wait 10s")
		assert.Empty(t, w.servedBy("n1"))
	})
}

func TestAMinorityServesAgainWhenARebootingMachineIsBack(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		require.Empty(t, w.shutDown("n1"))
		served := w.servedBy("n0")
		w.steps("wait 2s, cut n1, stop-manager, cut n2, wait 10s")
		assert.Empty(t, w.servedBy("n0"))
		w.steps("join n1, boot n1, start-manager, wait 7s")
		assert.Equal(t, served, w.servedBy("n0"), "although n2 is still down")
	})
}

// The machine that is shut down has the leader, or the member that etcd's quorum needs.
func TestTheLastNodeIsNotFencedAfterAHandover(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		w.steps("cut n2, wait 40s")
		require.Equal(t, []string{"n2"}, w.failedOverNodes())
		require.Empty(t, w.shutDown("n1"))
		w.stopManager()
		w.steps("cut n1, start n1, wait 20s") // a simulated machine is only silent if its engine listens
		assert.Empty(t, w.unusable())
	})
}

func TestMachinesBootOneByOneAfterAPowerFailure(t *testing.T) {
	t.Parallel()
	for name, lastGasp := range map[string]string{"at once": "1ms", "one machine holds out for a while": "20s"} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				// A machine without power is silent. So n0 and n2 are cut off until they boot.
				w.steps("stop-manager, cut n0, cut n2, kill-agent n0, kill-agent n2, wait " + lastGasp)
				w.steps("crash n1, kill-agent n1, boot n1, wait 30s")
				w.steps("crash n0, join n0, boot n0, start-manager, wait 30s, crash n2, join n2, boot n2")
				w.await("a whole cluster", time.Second, func() bool { return w.whole() && healthy(w.status()) })
				assert.Empty(t, w.check())
			})
		})
	}
}

// The last machine to go off has been fenced, because the others were silent by then.
func TestMachinesThatShutDownOneByOneReportNoLoss(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		require.Empty(t, w.shutDown("n0"))
		w.steps("wait 2s, cut n0, stop-manager, stop n1, kill-agent n1, cut n1, start n0, start n1, wait 12s")
		require.Empty(t, w.servedBy("n2"))
		w.steps("stop n2, kill-agent n2, mend-network, boot n0, boot n1, boot n2, start-manager")
		w.await("a whole cluster", time.Second, w.whole)
		w.requireNoLoss()
	})
}

func TestFencedCopiesAreAdoptedAsActives(t *testing.T) {
	t.Parallel()
	for name, restart := range map[string]string{
		"from the engines' map": "wait 1ms",
		"from the copies":       "stop n0, stop n1, stop n2, kill-agent n1, start-agent n1, start n0, start n1, start n2",
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				w.steps("shearpin failover --graceful n1, save-store, shearpin add-back n1, shearpin rebalance, wait 4s")
				chains := w.chains()["orders"]
				w.steps("stop-manager, cut n1, wait 10s")
				require.Empty(t, w.servedBy("n1"))
				w.steps(restart + ", join n1, restore-store, adopt, wait 10s")
				assert.Equal(t, chains, w.chains()["orders"])
				assert.Empty(t, w.unusable())
			})
		})
	}
}

// An engine whose traffic is disabled still takes deletes.
func TestAHardFailoverOfANodeThatAnswersUndoesNoDelete(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		agents bool
		before string
	}{
		"without agents":           {false, "wait 1ms"},
		"with agents":              {true, "wait 1ms"},
		"the agent's disk is full": {true, "read-only n1, stop-manager, start-manager, wait 8s"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 3, replicas: 1, agents: c.agents, declared: orders}, 1, new(counts))
				at, app := w.servedBy("n1")[0], w.newClient()
				defer app.close()
				app.only = "n1"
				keys := make([]string, 2000)
				for i := range keys {
					keys[i] = w.ledger.newKey()
					_, err := app.change(at, documentID{key: keys[i]}, document{presence: live, value: "value"}, 0)
					require.NoError(t, err)
				}
				w.steps("wait 6s, " + c.before + ", latency 5ms")

				var deleting sync.WaitGroup
				deleted := 0
				deleting.Go(func() {
					for ; deleted < len(keys); elapse(3 * time.Millisecond) {
						request := &mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: at.vb, Key: []byte(keys[deleted])}
						if _, err := app.do(at, request); err != nil {
							return
						}
						deleted++
					}
				})
				report, err := w.manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{"n1"}})
				deleting.Wait()
				require.NoError(t, err)
				require.NoError(t, report.Err)
				require.Positive(t, deleted)
				require.Less(t, deleted, len(keys), "the node has kept taking deletes")

				app.only = ""
				for _, key := range keys[:deleted] {
					require.ErrorIs(t, app.get(at, key), mcbp.StatusKeyNotFound)
				}
			})
		})
	}
}

func TestAHardFailoverLeavesAVBucketWhoseReplicaLacksAChange(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, declared: orders}, 1, new(counts))
		elapse(11 * time.Second)
		at, app := w.servedBy("n1")[0], w.newClient()
		defer app.close()
		w.steps("drop " + w.chainOf(at)[1] + " n1")
		require.NoError(t, app.write(at, 0))

		assert.Equal(t, "now failover n1: failed", w.step("now failover n1"))
		assert.Equal(t, []vbucket{at}, w.servedBy("n1"), "the vbucket that is left serves again")
		w.steps("mend-network, wait 10s")
		assert.Equal(t, "shearpin failover n1: ok", w.step("shearpin failover n1"))
		w.requireNoLoss()
	})
}
