//go:build long

package faults

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/race"
)

// This file tests that a node is fenced exactly when it may be failed over as unreachable.

func (w *world) refusal() rebalance.AutoFailoverRefusal {
	if decision := w.manager.AutoFailover().Decision; decision != nil {
		return decision.Refused
	}
	return ""
}

func TestANodeThatMissedTheEndOfAWindowIsOnlyFailedOverAtItsPlannedEnd(t *testing.T) {
	withFences(t, orders, func(t *testing.T, w *world) {
		_, err := w.manager.StartMaintenance(t.Context(), 2*time.Minute, "")
		require.NoError(t, err)
		w.steps("wait 2s, cut n1, maintenance off")
		assert.Equal(t, &[]string{"n1"}, w.manager.AutoFailover().Unfenced)
		w.steps("wait 30s, stop-manager, start-manager, wait 1m")
		assert.Equal(t, rebalance.RefusedUnfenced, w.refusal(), "the next leader knows it too")
		require.Empty(t, w.failedOverNodes())

		w.await("the failover", 100*time.Millisecond, func() bool { return w.failedOverNodes() != nil })
		assert.Empty(t, w.servedBy("n1"))
	})
}

func TestWhenAnUnreachableNodeIsFailedOver(t *testing.T) {
	t.Parallel()
	const powerOff = "crash n1, kill-agent n1, cut n1"
	for name, c := range map[string]struct {
		story        string
		isFailedOver bool
	}{
		"its agent has confirmed and exited":   {"kill-agent n1, wait 5s, " + powerOff, true},
		"the leader dies with it":              {"stop-manager, " + powerOff + ", wait 6s, start-manager", true},
		"a window opens and ends meanwhile":    {powerOff + ", wait 8s, maintenance on, wait 2s, maintenance off", true},
		"its engine has exited in a window":    {"maintenance on, crash n1, wait 2s, kill-agent n1, cut n1, maintenance off", true},
		"it goes silent in a window":           {"maintenance on, " + powerOff + ", maintenance off", false},
		"failovers are turned on during a cut": {"watch, cut n1, wait 8s, auto after_s=15", false},
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, []string{"orders:replicas=2"}, func(t *testing.T, w *world) {
				w.steps(c.story + ", wait 40s")
				assert.Equal(t, c.isFailedOver, w.failedOverNodes() != nil)
				assert.Equal(t, !c.isFailedOver, w.refusal() == rebalance.RefusedUnfenced)
			})
		})
	}
}

// The manager's own view of a node lags by seconds.
func TestACutThatEndsJustBeforeTheFailoverLosesNothing(t *testing.T) {
	t.Parallel()
	for length := 13500 * time.Millisecond; length < 16500*time.Millisecond; length += 500 * time.Millisecond {
		t.Run(length.String(), func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				w.step("cut n1")
				elapse(length)
				hasBegun := w.failedOverNodes() != nil
				w.steps("join n1, wait 20s")
				if !hasBegun {
					assert.Empty(t, w.manager.Incidents())
					w.requireNoLoss()
				}
			})
		})
	}
}

// Its agent can't reach the others' agents, so it takes their engines' answers for proof.
func TestANodeIsFencedByTheMapOfItsFailover(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, failover string }{
		"automatic":            {"wait 1ms", "wait 1ms"},
		"by hand, in a window": {"maintenance on", "wait 8s, shearpin failover n1"},
	} {
		t.Run(name, func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				w.steps(c.before + ", " + cutDirections["inbound"])
				for _, other := range []string{"n0", "n2"} {
					w.net.Forbid("agent-n1", w.machines[other].agentAddr(), true)
				}
				w.steps(c.failover)
				w.await("the failover", 100*time.Millisecond, func() bool { return w.failedOverNodes() != nil })
				assert.True(t, within(10*time.Second, func() bool { return len(w.servedBy("n1")) == 0 }))
			})
		})
	}
}

func TestAFencedNodeIsFailedOverIfOnlyItsEngineComesBack(t *testing.T) {
	withFences(t, []string{"orders:replicas=2"}, func(t *testing.T, w *world) {
		w.steps("cuts refused, cut n1, wait 10s, kill-agent n1, crash n1, start n1, join n1, wait 30s")
		assert.Equal(t, []string{"n1"}, w.failedOverNodes())
		assert.Empty(t, w.unusable())
	})
}

func TestALeaderThatDiesDuringAMoveFencesNoNode(t *testing.T) {
	t.Parallel()
	for moment := 50 * time.Millisecond; moment < time.Second; moment *= 2 {
		t.Run(moment.String(), func(t *testing.T) {
			withFences(t, orders, func(t *testing.T, w *world) {
				w.steps(fmt.Sprintf("latency 5ms, start-rebalance n2, wait %v, halt-manager, stop-manager", moment))
				elapse(30 * time.Second)
				assert.Zero(t, w.fences.Load())
			})
		})
	}
}

func TestOrdinaryLifeFencesNoNode(t *testing.T) {
	race.Slow(t)
	withFences(t, orders, func(t *testing.T, w *world) {
		events := []string{
			"kill-agent X, wait 3s, start-agent X",
			"stop-manager, wait 12s, start-manager",
			"stop-manager, kill-agent X, wait 20s, start-agent X, wait 10s, start-manager",
			"stop-manager, kill-agent n0, kill-agent n1, kill-agent n2, start-agent X, wait 12s, " +
				"start-agent n0, start-agent n1, start-agent n2, start-manager",
			"stop-manager, stop X, kill-agent X, wait 12s, boot X, start-manager",
			"maintenance on, wait 15s, maintenance off",
		}
		w.step("clients off") // the ledger would only grow
		for i, end := 0, time.Now().Add(30*time.Minute); time.Now().Before(end); i++ {
			w.steps(strings.ReplaceAll(events[i%len(events)], "X", w.names[w.rng.IntN(len(w.names))]))
			elapse(time.Minute)
		}
		assert.Zero(t, w.fences.Load())
	})
}

func TestADrainThatIsCalledOffRollsNoReplicaBack(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, declared: orders}, 1, new(counts))
		elapse(11 * time.Second)
		at, app, rollbacks := w.servedBy("n1")[0], w.newClient(), w.rollbacks()
		defer app.close()
		w.step("disk-rate -1 n1")
		require.NoError(t, app.write(at, mcbp.DurabilityMajority))
		w.step("drop " + w.chainOf(at)[1] + " n1")
		require.NoError(t, app.write(at, 0))

		require.Equal(t, "now failover n1: failed", w.step("now failover n1"))
		assert.Equal(t, []vbucket{at}, w.servedBy("n1"))
		w.steps("mend-network, wait 20s")
		assert.True(t, w.takesDurableWrite(at))
		assert.Equal(t, rollbacks, w.rollbacks())
	})
}

// A takeover makes the old active dead before the new one is active.
func TestTheJanitorRollsNoReplicaBackForADeadCopy(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lag          time.Duration
		isStillFirst bool
	}{"its disk is slow": {700 * time.Millisecond, true}, "its disk has stalled": {3 * time.Second, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, declared: orders}, 1, new(counts))
				at, app, rollbacks := w.servedBy("n1")[0], w.newClient(), w.rollbacks()
				defer app.close()
				w.step("disk-rate -1 n1")
				for range 20 {
					require.NoError(t, app.write(at, mcbp.DurabilityMajority))
				}
				w.step("wait 1s")
				engine := w.connectTo("n1", at.bucket)
				defer engine.Close()
				require.NoError(t, engine.SetVBucket(t.Context(), at.vb, mcbp.VBucketDead, nil))
				repaired := make(chan error)
				go func() {
					_, err := w.manager.Janitor(t.Context())
					repaired <- err
				}()
				elapse(c.lag)
				w.step("disk-rate 0 n1")
				require.NoError(t, <-repaired)
				w.step("wait 5s")

				assert.Equal(t, c.isStillFirst, w.activeOf(at) == "n1")
				assert.Equal(t, rollbacks, w.rollbacks())
				w.requireNoLoss()
			})
		})
	}
}

// Engine 7.6.2 would begin the new branch of an ephemeral copy at seqno 0.
func TestLiftingAFenceBeginsNoBranchInAnEphemeralBucket(t *testing.T) {
	t.Parallel()
	for length := 9 * time.Second; length < 10*time.Second; length += 250 * time.Millisecond { // the janitor or the lift may come first
		t.Run(length.String(), func(t *testing.T) {
			withFences(t, []string{"tokens:ephemeral"}, func(t *testing.T, w *world) {
				at := w.servedBy("n1")[0]
				engine := w.connectTo("n1", at.bucket)
				defer engine.Close()
				before, err := engine.FailoverLog(t.Context(), at.vb)
				require.NoError(t, err)
				w.steps(fmt.Sprintf("cut n1, wait %v, join n1, wait 10s", length))
				require.Positive(t, w.fences.Load())

				after, err := engine.FailoverLog(t.Context(), at.vb)
				require.NoError(t, err)
				assert.Equal(t, before, after)
				assert.Contains(t, w.servedBy("n1"), at)
			})
		})
	}
}
