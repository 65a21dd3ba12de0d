package rebalance

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// These tests define progress for each step. Without progress the move fails, and its error names
// the vbucket, the step and the awaited event. The moves are real, the nodes are fakes, the time is
// virtual.

// Progress is signalled at intervals of signalEvery, and stops after signals times.
const (
	signalEvery = 100 * time.Second
	signals     = 10
)

// stalledStep is a step of a move that never ends.
type stalledStep struct {
	// hang is the operation that hangs, if any.
	hang, node string
	nth        int
	// signal makes the nodes show the nth sign of progress; nil for none.
	signal func(w *moveWorld, nth func() uint64)
	// limit is the time without progress, and slack how long it takes to see the last sign.
	limit, slack time.Duration
	want         string
}

func (s stalledStep) run(t *testing.T) {
	t.Helper()
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		began := time.Now()
		nth := func() uint64 { return min(signals, uint64(time.Since(began)/signalEvery)) }
		expected := s.limit
		if s.signal != nil {
			s.signal(w, nth)
			expected += signals * signalEvery
		}
		if s.hang != "" {
			w.breakAt(s.hang, s.node, s.nth, func(ctx context.Context) error {
				<-ctx.Done()
				return context.Cause(ctx)
			})
		}
		err := w.move(futureChain)
		require.EqualError(t, err, "move of vb 0 n0→n3: "+s.want)
		assert.GreaterOrEqual(t, time.Since(began), expected)
		assert.LessOrEqual(t, time.Since(began), expected+s.slack)
		w.world.setGate(nil)
		w.world.overrideStats(nil, nil)
		require.NoError(t, w.janitor().Problem())
		w.requireChain(oldChain)
	})
}

const watchdogLimit = 2 * time.Minute

// batchPatience is how long the result of a command waits for the command that was sent with it, so
// the next step may begin that much later.
const batchPatience = 50 * time.Millisecond

// How often a move polls for progress.
const (
	probePause = 5 * time.Second
	lastPoll   = 100 * time.Millisecond
)

func TestWatchdog_backfill(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	stands := stalledStep{
		limit: watchdogLimit, slack: probePause + lastPoll,
		want: `step backfill of vb 0 made no progress for 2m0s: waited for n3: backfill from n0 (status "backfilling", 5000 items left)`,
	}
	t.Run("nothing changes", func(t *testing.T) {
		s := stands
		s.signal = func(w *moveWorld, _ func() uint64) {
			w.world.estimate = func(uint16) kv.Estimate { return kv.Estimate{Status: "backfilling", Items: 5000} }
		}
		s.limit -= signals * signalEvery
		s.run(t)
	})
	t.Run("the estimate changes", func(t *testing.T) {
		s := stands
		s.signal = func(w *moveWorld, nth func() uint64) {
			w.world.estimate = func(uint16) kv.Estimate {
				return kv.Estimate{Status: "backfilling", Items: 5000 + signals - nth()}
			}
		}
		s.run(t)
	})
	t.Run("the status changes", func(t *testing.T) {
		s := stands
		s.signal = func(w *moveWorld, nth func() uint64) {
			w.world.estimate = func(uint16) kv.Estimate {
				if nth()%2 == 1 {
					return kv.Estimate{Status: "in-memory", Items: 5000}
				}
				return kv.Estimate{Status: "backfilling", Items: 5000}
			}
		}
		s.run(t)
	})
	t.Run("the seqno grows", func(t *testing.T) {
		s := stands
		s.signal = func(w *moveWorld, nth func() uint64) {
			w.world.estimate = func(uint16) kv.Estimate { return kv.Estimate{Status: "backfilling", Items: 5000} }
			w.world.seqno = func(node string, _ uint16, info kv.SeqnoInfo) kv.SeqnoInfo {
				if node == nodeN {
					info.High = nth()
				}
				return info
			}
		}
		s.run(t)
	})
	t.Run("counting the items never ends", func(t *testing.T) {
		s := stands
		s.signal = func(w *moveWorld, _ func() uint64) {
			w.world.estimate = func(uint16) kv.Estimate { return kv.Estimate{Status: "calculating-item-count"} }
		}
		s.limit -= signals * signalEvery
		s.want = `step backfill of vb 0 made no progress for 2m0s: waited for n3: backfill from n0 (status "calculating-item-count", 0 items left)`
		s.run(t)
	})
}

// The wait before the topology of both chains is set, and the one after it.
func TestWatchdog_persistence(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	for nth, step := range []Step{StepPersist, StepBarrier} {
		stands := stalledStep{
			hang: "persistence", node: nodeN, nth: nth + 1, limit: watchdogLimit, slack: probePause,
			want: fmt.Sprintf("step %s of vb 0 made no progress for 2m0s: waited for n3: persistence of seqno %d", step, 99+nth),
		}
		t.Run(string(step)+": the disk stands still", stands.run)
		t.Run(string(step)+": the persisted seqno grows", func(t *testing.T) {
			s := stands
			s.signal = func(w *moveWorld, nth func() uint64) {
				w.world.seqno = func(node string, _ uint16, info kv.SeqnoInfo) kv.SeqnoInfo {
					if node == nodeN {
						info.Persisted = nth()
					}
					return info
				}
			}
			s.run(t)
		})
		t.Run(string(step)+": writes alone are no progress", func(t *testing.T) {
			s := stands
			s.signal = func(w *moveWorld, nth func() uint64) {
				w.world.seqno = func(node string, _ uint16, info kv.SeqnoInfo) kv.SeqnoInfo {
					if node == nodeN {
						info.High, info.Persisted = 100+nth(), 3
					}
					return info
				}
			}
			s.limit -= signals * signalEvery
			s.run(t)
		})
	}
	t.Run("temporary failures are no progress", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			began := time.Now()
			w.world.setGate(func(ctx context.Context, op fakeOp) error {
				if op.What != "persistence" {
					return nil
				}
				if err := after(ctx, signalEvery); err != nil {
					return err
				}
				return mcbp.StatusTemporaryFailure
			})
			err := w.move(futureChain)
			require.ErrorContains(t, err, "step persist of vb 0 made no progress for 2m0s: waited for n3: persistence of seqno 99")
			assert.Equal(t, watchdogLimit, time.Since(began))
		})
	})
}

// The replication has a shorter timeout for the frames of the takeover. This one is the move's, for
// an answer that is lost.
func TestWatchdog_takeover(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	stands := stalledStep{
		hang: "takeover", node: nodeN, nth: 1, limit: watchdogLimit, slack: probePause,
		want: "step takeover of vb 0 made no progress for 2m0s: waited for n3: takeover from n0",
	}
	t.Run("nothing happens", stands.run)
	t.Run("the seqno grows", func(t *testing.T) {
		s := stands
		s.signal = func(w *moveWorld, nth func() uint64) {
			w.world.seqno = func(node string, _ uint16, info kv.SeqnoInfo) kv.SeqnoInfo {
				if node == nodeN {
					info.High = 100 + nth()
				}
				return info
			}
		}
		s.run(t)
	})
}

func TestWatchdog_state_change(t *testing.T) {
	race.Slow(t)
	t.Run("of a copy that is built", stalledStep{
		hang: "state replica", node: nodeN, nth: 1, limit: watchdogLimit,
		want: "step replica of vb 0 made no progress for 2m0s: waited for n3: state replica",
	}.run)
	t.Run("of a topology", stalledStep{
		hang: "state active", node: nodeA, nth: 1, limit: watchdogLimit,
		want: "step topology of vb 0 made no progress for 2m0s: waited for n0: state active with topology [n0 n1] [n3 n0]",
	}.run)
	t.Run("of a stream", stalledStep{
		hang: "open", node: nodeN, nth: 1, limit: 11 * time.Minute, slack: batchPatience,
		want: "step stream of vb 0 made no progress for 11m0s: waited for n3: stream from n0",
	}.run)
}

// Its timeout is shorter than the watchdog's.
func TestUnansweredQueryFailsMoveAndAppearsInError(t *testing.T) {
	stalledStep{
		hang: "seqno", node: nodeA, nth: 1, limit: 10 * time.Second,
		want: "step persist of vb 0 was not answered: waited for n0: its seqno: context deadline exceeded",
	}.run(t)
}

// A copy that cannot be deleted does not fail the move. It is reported as a leftover.
func TestWatchdog_deletion(t *testing.T) {
	race.Slow(t)
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.breakAt("delete", nodeB, 1, func(ctx context.Context) error {
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		ended := <-w.startMove(futureChain)
		require.NoError(t, ended.err)
		assert.Equal(t, watchdogLimit, time.Since(began))
		require.Len(t, ended.leftovers, 1)
		assert.Equal(t, "vb 0: node n1: step delete of vb 0 made no progress for 2m0s: waited for n1: deletion of its copy",
			strings.Join(ended.leftovers, ""))
		require.NoError(t, w.janitor().Problem())
		w.requireChain(futureChain)
	})
}

// An engine runs a limited number of backfills for a connection. The others wait,
// without any sign of life.
func TestQueuedBackfillWaitsWhileEarlierBackfillsProgress(t *testing.T) {
	long.Only(t)
	const queued = 5 * time.Minute
	withChain := func(t *testing.T, fc *fakeCluster, chain ...string) uint16 {
		vb := slices.IndexFunc(fc.chains(), vbmap.Chain(chain).Equal)
		require.GreaterOrEqual(t, vb, 0)
		return uint16(vb)
	}
	// run holds back one backfill from n0 to n1 for a while. Meanwhile, it calls each every ten
	// seconds with the number of calls before.
	run := func(t *testing.T, fc *fakeCluster, each func(nth uint64)) *Report {
		began, held := time.Now(), withChain(t, fc, "n0", "n2")
		fc.world.overrideStats(func(vb uint16) kv.Estimate {
			if vb == held && time.Since(began) < queued {
				return kv.Estimate{Status: "calculating-item-count"}
			}
			return kv.Estimate{Status: "in-memory"}
		}, nil)
		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
		require.NoError(t, err)
		actortest.Elapse(time.Second)
		for nth := uint64(0); time.Since(began) < queued; nth++ {
			each(nth)
			actortest.Elapse(10 * time.Second)
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		return report
	}
	bucket := BucketConfig{VBuckets: 6, Replicas: 1}
	t.Run("replicas catch up", func(t *testing.T) {
		inFakes(t, 3, 3, bucket, func(t *testing.T, fc *fakeCluster) {
			ahead := withChain(t, fc, "n0", "n1")
			require.NoError(t, run(t, fc, func(nth uint64) {
				fc.world.mu.Lock()
				defer fc.world.mu.Unlock()
				fc.world.nodes["n1"].copies[ahead].high = 71 + nth // the last call makes it 100 again
			}).Err)
		})
	})
	t.Run("the writes of clients are no progress", func(t *testing.T) {
		inFakes(t, 3, 3, bucket, func(t *testing.T, fc *fakeCluster) {
			written := withChain(t, fc, "n0", "n1")
			report := run(t, fc, func(uint64) {
				fc.world.mu.Lock()
				defer fc.world.mu.Unlock()
				fc.world.nodes["n0"].copies[written].high++
				fc.world.nodes["n1"].copies[written].high++
			})
			require.ErrorContains(t, report.Err, "made no progress for 2m0s")
			assert.WithinDuration(t, report.Started.Add(watchdogLimit), report.Ended, 2*probePause)
		})
	})
}

// The request shares its connection with commands that wait for the disk.
func TestAnEstimateThatIsLateIsRequestedAgain(t *testing.T) {
	hang := func(ctx context.Context) error {
		<-ctx.Done()
		return context.Cause(ctx)
	}
	t.Run("once", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.breakAt("estimate", nodeA, 1, hang)
			require.NoError(t, w.move(futureChain))
		})
	})
	t.Run("always", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.world.setGate(func(ctx context.Context, op fakeOp) error {
				if op.What == "estimate" {
					return hang(ctx)
				}
				return nil
			})
			require.ErrorContains(t, w.move(futureChain), "step backfill of vb 0 made no progress for 2m0s")
		})
	})
}
