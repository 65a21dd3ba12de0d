//go:build long

package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/race"
)

// withHandovers runs a test on three nodes that hand over. Afterwards all machines boot, and the
// cluster must become whole and balanced by itself, without a loss or a warning of one.
func withHandovers(t *testing.T, buckets string, test func(*testing.T, *world)) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, declared: strings.Fields(buckets)}, 1, new(counts))
		require.True(t, w.takesDurableWrites())
		w.steps("auto after_s=5 rebuild_after_s=1 add_back_after_s=20 hand_over=true, wait 3s")
		test(t, w)
		w.steps("latency 1ms, boot n0 n1 n2, start-manager, wait 3s")
		w.await("a whole cluster", time.Second, func() bool { return w.whole() && healthy(w.status()) })
		assert.Empty(t, w.check())
		for _, b := range w.status().Buckets {
			assert.Empty(t, b.Losses)
		}
	})
}

// steps returns the outcome of the last one.
func (w *world) steps(story string) (outcome string) {
	for line := range strings.SplitSeq(story, ", ") {
		outcome = w.step(line)
	}
	return outcome
}

// runs lists who has started each rebalance, and its outcome, oldest first.
func (w *world) runs() (runs []string) {
	reports, err := w.manager.Reports(w.t.Context())
	require.NoError(w.t, err)
	for _, r := range slices.Backward(reports) {
		runs = append(runs, fmt.Sprintf("%s: %s", r.Who, r.Outcome))
	}
	return runs
}

const handedOver, returned = "automatic handover: complete", "automatic add-back: complete"

// awaitMoves slows the network down, and returns when a rebalance has moved its first active.
func (w *world) awaitMoves() {
	actives := func() (all []string) {
		for _, at := range w.allVBuckets() {
			all = append(all, w.activeOf(at))
		}
		return all
	}
	before := actives()
	w.step("latency 60ms")
	w.await("the first move", 10*time.Millisecond, func() bool { return !slices.Equal(before, actives()) })
}

// demandService writes and reads until stop is called, and accepts no failure. Like an SDK, it
// repeats requests that have gone to the wrong node, or have met a takeover.
func (w *world) demandService(level mcbp.DurabilityLevel) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	pace := time.NewTicker(100 * time.Millisecond)
	retry := func(request func() error) (err error) {
		for range 20 {
			if err = request(); !errors.Is(err, mcbp.StatusNotMyVBucket) && !errors.Is(err, mcbp.StatusTemporaryFailure) &&
				!errors.Is(err, mcbp.StatusSyncWriteAmbiguous) {
				break
			}
			<-pace.C
		}
		return err
	}
	var running sync.WaitGroup
	running.Go(func() {
		all, written := w.allVBuckets(), map[string]vbucket{}
		for turn := 0; ctx.Err() == nil; turn++ {
			c, at, key := w.newClient(), all[turn%len(all)], w.ledger.newKey()
			assert.NoError(w.t, retry(func() error {
				_, err := c.change(at, documentID{key: key}, document{presence: live, value: "value"}, level)
				return err
			}))
			assert.NoError(w.t, retry(func() error { return c.get(at, key) }))
			written[key] = at
			c.close()
			<-pace.C
		}
		c := w.newClient()
		defer c.close()
		for key, at := range written {
			assert.NoError(w.t, c.get(at, key))
		}
	})
	return func() {
		cancel()
		running.Wait()
		pace.Stop()
	}
}

func TestHandoverMakesARebootInvisible(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for buckets, level := range map[string]mcbp.DurabilityLevel{
		"orders carts:ephemeral": 0, "orders:replicas=2 bills:replicas=2:min_durability=majority": mcbp.DurabilityMajority,
	} {
		t.Run(buckets, func(t *testing.T) {
			withHandovers(t, buckets, func(t *testing.T, w *world) {
				defer w.demandService(level)()
				before := w.chains()["orders"]
				for _, name := range w.names[:2] {
					require.Empty(t, w.shutDown(name))
					elapse(8 * time.Second)
					assert.Equal(t, []cluster.Return{{Node: name, Planned: true}}, w.status().Returns)
					assert.Equal(t, 1, w.status().AutoFailover.Count)
					assert.Empty(t, w.status().Incidents)
					assert.Empty(t, w.status().Failbacks)
					w.step("boot " + name)
					w.awaitWhole()
				}
				assert.Equal(t, slices.Repeat([]string{handedOver, returned}, 2), w.runs())
				for vb, chain := range w.chains()["orders"] {
					assert.ElementsMatch(t, before[vb], chain, "the nodes keep their copies")
				}
				assert.Empty(t, w.status().Saved)
			})
		})
	}
}

func TestHandoverGoesOnWhileActivesKeepMoving(t *testing.T) {
	race.Slow(t)
	withHandovers(t, manyBuckets, func(t *testing.T, w *world) {
		result := make(chan error, 1)
		go func() { result <- w.machines["n1"].agent.HandOver(t.Context()) }()
		for range 2 {
			w.awaitMoves()
			run := w.manager.CurrentRun()
			require.NoError(t, run.Pause(t.Context()))
			elapse(40 * time.Second)
			require.NoError(t, run.Resume(t.Context()))
		}
		require.NoError(t, <-result)
		w.steps("stop n1, kill-agent n1")
	})
}

func TestHandoverLengthensNoDelay(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		for range 3 {
			require.Empty(t, w.shutDown("n1"))
			w.steps("wait 2s, boot n1")
			require.True(t, within(15*time.Second, w.whole), "neither add_back_after nor flapping applies")
		}
		w.steps("wait 3s, kill n1, wait 12s")
		require.Equal(t, []string{"n1"}, w.failedOverNodes(), "a crash only waits for after_s")
		w.steps("start n1, wait 3s")
		assert.WithinRange(t, w.status().Returns[0].At, time.Now(), time.Now().Add(20*time.Second))
	})
}

func TestHandoverOfAMachineThatStaysOffEndsInARebuild(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		require.Empty(t, w.shutDown("n1"))
		w.steps("stop-manager, start-manager, wait 100s")
		assert.Equal(t, []string{handedOver}, w.runs())
		assert.True(t, w.status().Returns[0].Planned)
		w.step("wait 30s")
		assert.True(t, w.takesDurableWrites())
		assert.False(t, w.status().Returns[0].Planned)
		assert.Contains(t, w.status().Incidents[0].ToDo, "n1")
	})
}

func TestHandoverSkipsBucketsThatNeedTheNode(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders logs:replicas=0 bills:min_durability=majority", func(t *testing.T, w *world) {
		before := w.chains()
		assert.Regexp(t, `n1 stays in bucket "bills": too few copies .*; and in bucket "logs": no other node has a copy`, w.shutDown("n1"))
		w.step("wait 20s")
		assert.NotContains(t, w.chains()["orders"].Nodes(), "n1")
		assert.Equal(t, before["bills"], w.chains()["bills"])
		assert.Equal(t, before["logs"], w.chains()["logs"])
		assert.Nil(t, w.status().AutoFailover.Decision)
	})
}

func TestHandoverIsDeclined(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for _, c := range []struct{ before, reason, after string }{
		{"auto hand_over=false", "handovers are off", "wait 1ms"},
		{"auto add_back_after_s=-1", "handovers are off", "wait 1ms"},
		{"maintenance on", "a maintenance window is open", "maintenance off"},
		{"stop-manager", "no manager has answered for 10s", "wait 1ms"},
		{"announce n1 4s", "the deadline is too close", "wait 1ms"},
		{"shut-down n0, announce n1 15s", "are not back yet: n0", "wait 1ms"},
		{"kill-agent n0, wait 3s, announce n1 15s", "not all other nodes are up: n0", "wait 1ms"},
		{"auto stop_rebalance=false, paused-graceful n0, announce n1 15s", "stop_rebalance is off", "now stop"},
	} {
		t.Run(c.before, func(t *testing.T) {
			withHandovers(t, "orders", func(t *testing.T, w *world) {
				w.steps(c.before)
				before := w.chains()
				assert.Contains(t, w.shutDown("n1"), c.reason)
				assert.Equal(t, before, w.chains())
				if w.manager != nil {
					assert.Contains(t, w.manager.Incidents()[0].Steps[0].Text, c.reason)
				}
				w.steps(c.after)
			})
		})
	}
}

func TestHandoverWithoutAStopExpires(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.step("want n0 n1 n2")
		require.NoError(t, w.manager.SetThrottle(t.Context(), rebalance.Throttle{MovesPerNode: 1}))
		w.step("announce n1")
		w.await("the moves", 10*time.Millisecond, func() bool { return w.status().Progress != nil && w.status().Progress.MovesPlanned > 0 })
		assert.Zero(t, w.status().Progress.Throttle)
		require.NoError(t, <-w.machines["n1"].handover)
		w.step("wait 50s")
		assert.Equal(t, []string{"n1"}, w.failedOverNodes(), "neither the return nor Reconcile takes a marked node")
		w.step("converge")
		assert.Equal(t, []string{handedOver, returned}, w.runs())
	})
}

func TestHandoverOfAFailedOverNodeIsNotNeeded(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		assert.Empty(t, w.steps("shearpin failover n1, shut-down n1"))
		w.steps("boot n1, wait 3s")
		assert.Empty(t, w.runs())
		assert.Empty(t, w.status().Returns)
		w.steps("shearpin add-back n1, shearpin rebalance")
	})
}

const manyBuckets = "a b c d"

func TestHandoverKeepsTheBucketsThatMetItsDeadline(t *testing.T) {
	race.Slow(t)
	withHandovers(t, manyBuckets, func(t *testing.T, w *world) {
		assert.Contains(t, w.steps("latency 60ms, announce n1 15s, shut-down n1"), "the moves have ended with")
		assert.NotContains(t, w.chains()["a"].Nodes(), "n1")
		assert.Contains(t, w.chains()["d"].Nodes(), "n1")
	})
}

func TestHandoverIsInterrupted(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for name, interrupt := range map[string]func(*testing.T, *world){
		"all machines stop without time to wait": func(t *testing.T, w *world) {
			w.steps("announce n0 8s, announce n2 8s")
			assert.Equal(t, 2, strings.Count(w.shutDown("n0", "n2"), "the deadline is too close"))
			assert.NotEmpty(t, w.shutDown("n1"))
			assert.Equal(t, "automatic handover: stopped", w.runs()[0])
			w.steps("stop-manager, start-manager")
			assert.ErrorIs(t, w.reports()[0].Err, rebalance.ErrStopped)
			w.step("wait 2s")
			assert.Equal(t, []string{"n1"}, w.status().Failbacks)
			w.step("stop-manager")
		},
		"the next leader goes on": func(t *testing.T, w *world) {
			w.stopManager()
			assert.Empty(t, w.steps("latency 1ms, start-manager, shut-down n1"))
		},
		"the engine is killed": func(t *testing.T, w *world) {
			w.crashEngine(w.machines["n1"])
			assert.NotEmpty(t, w.steps("latency 1ms, shut-down n1"))
			w.step("wait 15s")
			assert.Empty(t, w.failedOverNodes())
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHandovers(t, manyBuckets, func(t *testing.T, w *world) {
				w.step("announce n1")
				w.awaitMoves()
				interrupt(t, w)
			})
		})
	}
}

func TestHandoverWaitsForTheReturnOfThePreviousMachine(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders stock", func(t *testing.T, w *world) {
		defer w.demandService(0)()
		require.Empty(t, w.shutDown("n0"))
		require.Empty(t, w.steps("latency 40ms, boot n0, wait 1s, shut-down n1"))
		assert.Equal(t, []string{handedOver, returned, handedOver}, w.runs())
	})
}

// No poll records where the actives have gone before all engines stop.
func TestHandoverWhoseManagerDiesRaisesNoFalseAlarm(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	const together, inTurn = "shut-down n0 n1 n2", "shut-down n0 n1 n2, boot n2, start-manager, wait 8s"
	for name, c := range map[string]struct{ buckets, before, after string }{
		"after a move":                   {"orders:replicas=2", "announce n0, aim chain 1", together},
		"in the return":                  {"orders", "shut-down n1, boot n1, aim chain 1", together},
		"the new active boots first":     {"orders", "announce n1, aim state 3", inTurn},
		"the new active is not shut off": {"orders", "announce n1, aim state 3", "shut-down n1, start-manager, wait 8s"},
	} {
		t.Run(name, func(t *testing.T) {
			withHandovers(t, c.buckets, func(_ *testing.T, w *world) {
				defer w.startWriters()()
				w.steps(c.before + " halt-manager, spring, stop-manager, " + c.after)
			})
		})
	}
}

func TestHandoverWhoseManagerDiesHidesNoLoss(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.steps("announce n0, aim chain 1 halt-manager, spring, stop-manager, kill n0, kill n1, kill n2, shut-down n0")
		w.steps("boot n0 n1 n2, start-manager, wait 5s")
		assert.NotEmpty(t, w.status().Buckets[0].Losses)
		assert.Empty(t, w.check())
		w.idleStep("acknowledge")
	})
}

func TestHandoverWaitsForThePreviousMachineToBoot(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		defer w.demandService(0)()
		require.Empty(t, w.steps("shut-down n0, announce n1, wait 25s, boot n0, shut-down n1"))
		assert.Equal(t, []string{handedOver, returned, handedOver}, w.runs())
	})
}

// n0 can't return while n1 is down, so it must not stand in the way of n1's failover.
func TestHandoverUsesUpNoFailoverOnceTheMachineIsBack(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		w.steps("shut-down n0, shut-down n1, boot n0")
		require.True(t, within(150*time.Second, func() bool { return slices.Equal(w.failedOverNodes(), []string{"n1"}) }))
		w.step("wait 5s")
		assert.True(t, w.takesDurableWrites())
	})
}

func TestHandoverTakesLaggingBucketsLast(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "a b", func(t *testing.T, w *world) {
		defer w.startWriters()()
		lags := w.addRule(fault.Rule{
			Match: fault.Match{Bucket: "a", Role: fault.Consumer, Direction: fault.Received}, Do: fault.StopReading{},
		})
		w.await("the lag", time.Second, func() bool { return statusOf(w.status(), "a").Map.OutOfSync > 0 })
		assert.Contains(t, w.steps("announce n1 15s, shut-down n1"), `stays in bucket "a"`)
		assert.NotContains(t, w.chains()["b"].Nodes(), "n1")
		for _, lag := range lags {
			lag.Remove()
		}
	})
}

func TestHandoverDoesNotPostponeTheRebuildAfterACrash(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		w.steps("auto max_nodes=2 rebuild_after_s=40, kill n0, wait 12s")
		due := w.status().AutoFailover.Rebuild.At
		require.Empty(t, w.shutDown("n1"))
		assert.Equal(t, due, w.status().AutoFailover.Rebuild.At)
	})
}

// Until a repair has finished the takeover, the map suggests that nothing has moved.
func TestHandoverWhoseMachineDiesInATakeoverEndsInAFailback(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.steps("announce n1, aim state 1 halt-manager, spring, stop-manager, wait 1s, kill n1, kill-agent n1, shut-down n1")
		w.steps("latency 60ms, start-manager, wait 10s, boot n1, wait 10s")
		assert.Equal(t, []string{"n1"}, w.status().Failbacks)
	})
}
