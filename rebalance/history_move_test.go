//go:build long

package rebalance

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Bugs that others had with moves as tests. What each was is in test/arch/testdata/history.txt.

// operations is everything that a move from [A B] to a chain asks of the nodes, in order.
func operations(t *testing.T, wanted vbmap.Chain) (ops []string) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		done := w.journal()
		require.NoError(t, w.move(wanted))
		ops = journalOf(done())
	})
	return ops
}

// at does something when the nth operation of a move comes.
func (w *moveWorld) at(nth int, do func(ctx context.Context) error) {
	seen := 0
	w.world.setGate(func(ctx context.Context, op fakeOp) error {
		if len(journalOf([]fakeOp{op})) == 0 {
			return nil
		}
		w.world.mu.Lock()
		seen++
		mine := seen == nth
		w.world.mu.Unlock()
		if mine {
			return do(ctx)
		}
		return nil
	})
}

// The stream, or its whole connection, dies while its data is waited for: the move fails at once, with the cause.
func TestHistory_13(t *testing.T) {
	ops := operations(t, futureChain)
	up, switched := slices.Index(ops, "estimate n0"), slices.Index(ops, "takeover n3")
	require.Greater(t, switched, up)
	for nth := up + 1; nth <= switched; nth++ {
		t.Run(fmt.Sprintf("the stream ends at %d, %s", nth, ops[nth-1]), func(t *testing.T) {
			inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
				var told time.Time
				w.at(nth, func(context.Context) error {
					told = time.Now()
					w.world.replications[nodeN].set(0, "")
					w.cluster.ReplicationEvents().Publish(dcp.StreamEnded{
						Link: dcp.Replication{Bucket: "orders", Producer: nodeA, Consumer: nodeN}, VB: 0, Reason: mcbp.EndBackfillFailed,
					})
					synctest.Wait()
					return nil
				})
				var lost *StreamLost
				require.ErrorAs(t, w.move(futureChain), &lost)
				assert.Equal(t, told, time.Now())
				assert.Contains(t, lost.Error(), "replication n0→n3: stream of vb 0 ended")
				w.world.setGate(nil)
				require.NoError(t, w.janitor().Problem())
				w.requireChain(oldChain)
			})
		})
	}
	for nth := 1; nth <= len(ops); nth++ {
		t.Run(fmt.Sprintf("the connection is lost at %d, %s", nth, ops[nth-1]), func(t *testing.T) {
			inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
				var told time.Time
				w.at(nth, func(context.Context) error {
					told = time.Now()
					w.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
						Link:   dcp.Replication{Bucket: "orders", Producer: nodeA, Consumer: nodeN},
						Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
					})
					synctest.Wait()
					return nil
				})
				require.ErrorIs(t, w.move(futureChain), errInjected)
				assert.Equal(t, told, time.Now())
				w.world.setGate(nil)
				require.NoError(t, w.janitor().Problem())
			})
		})
	}
	t.Run("the producer does not know the stream", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.world.estimate = func(uint16) kv.Estimate { return kv.Estimate{Status: "does_not_exist"} }
			began := time.Now()
			err := w.move(futureChain)
			require.ErrorContains(t, err, `move of vb 0 n0→n3: backfill n0→n3: status "does_not_exist" for 10`)
			assert.Less(t, time.Since(began), 11*time.Second)
		})
	})
}

// "Nothing left to send" before anything was counted is not the end of a backfill.
func TestHistory_14(t *testing.T) {
	t.Run("the move does not go on before the data is counted", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			answers := 0
			w.world.estimate = func(uint16) kv.Estimate {
				answers++
				switch {
				case answers < 10:
					return kv.Estimate{Status: "does_not_exist"}
				case answers < 50:
					return kv.Estimate{Status: "calculating-item-count"}
				case answers < 60:
					return kv.Estimate{Status: "backfilling", Items: 1000}
				}
				return kv.Estimate{Status: "backfilling", Items: 999}
			}
			w.world.setGate(func(_ context.Context, op fakeOp) error {
				if op.What == "persistence" || op.What == "takeover" {
					assert.Equal(t, 60, answers)
				}
				return nil
			})
			require.NoError(t, w.move(futureChain))
			w.requireChain(futureChain)
		})
	})
}

// A backfill keeps its slot until its data is on disk, so that a slow disk is not flooded.
func TestHistory_15(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 64)
		defer func() { i.close() }()
		limit := 4 // of schedule.Limits
		var mu sync.Mutex
		held, most := map[string]map[uint16]bool{}, 0
		switched := map[uint16]bool{} // their streams from the new active bring nothing
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			mu.Lock()
			if held[op.Node] == nil {
				held[op.Node] = map[uint16]bool{}
			}
			switched[op.VB] = switched[op.VB] || op.What == "takeover"
			if op.What == "open" && !switched[op.VB] { // data arrives, and is not on disk
				held[op.Node][op.VB] = true
				most = max(most, len(held[op.Node]))
			}
			mu.Unlock()
			if op.What != "persistence" {
				return nil
			}
			err := after(ctx, time.Second)
			mu.Lock()
			defer mu.Unlock()
			delete(held[op.Node], op.VB)
			return err
		})
		run, err := i.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		mu.Lock()
		defer mu.Unlock()
		assert.Equal(t, limit, most, "the limit is reached, and kept")
	})
}

// Never has a copy two streams, and nobody opens one again that a move has just closed: not the questions that others ask
// meanwhile, nor a run of the janitor. The new active was a replica, the old one becomes one.
func TestHistory_17(t *testing.T) {
	for name, wanted := range map[string]vbmap.Chain{
		"the replica takes over": {nodeB, nodeA},
		"another node does":      {nodeN, nodeA},
		"all change":             {nodeC, nodeN},
	} {
		ops := operations(t, wanted)
		for nth := 1; nth <= len(ops); nth++ {
			at := fmt.Sprintf("%s, %d %s", name, nth, ops[nth-1])
			t.Run("questions at "+at, func(t *testing.T) {
				inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
					env := w.cluster
					w.at(nth, func(ctx context.Context) error {
						_, err := env.nodes.Workers.Query(ctx, "orders", everybody())
						return err
					})
					require.NoError(t, w.move(wanted))
					w.requireChain(wanted)
				})
			})
			t.Run("a janitor at "+at, func(t *testing.T) {
				inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
					env, cleaned := w.cluster, make(chan error, 1)
					w.at(nth, func(ctx context.Context) error {
						go func() {
							_, err := env.janitor.Run(context.Background(), janitor.Request{Reason: janitor.ReasonDemand})
							cleaned <- err
						}()
						return after(ctx, time.Millisecond)
					})
					ended := w.startMove(wanted)
					require.NoError(t, <-cleaned)
					if err := (<-ended).err; err != nil { // it was overtaken
						var failed *MoveError
						require.ErrorAs(t, err, &failed)
					}
					w.world.setGate(nil)
					require.NoError(t, w.janitor().Problem())
					w.requireChain(w.chain())
				})
			})
		}
	}
}

// A takeover that is abandoned at any of its messages, in any way, does not leave its vbucket without an active: the old
// one serves again, or the new one does, and never both.
func TestHistory_18(t *testing.T) {
	ways := map[string]func(ctx context.Context, w *moveWorld) error{
		"refused": func(context.Context, *moveWorld) error { return errInjected },
		"its connection is lost": func(_ context.Context, w *moveWorld) error {
			w.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
				Link:   dcp.Replication{Bucket: "orders", Producer: nodeA, Consumer: nodeN},
				Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
			})
			return errInjected
		},
		"no answer": func(ctx context.Context, _ *moveWorld) error {
			<-ctx.Done()
			return context.Cause(ctx)
		},
	}
	for _, what := range []string{
		"takeover", "takeover with the consumer pending", "takeover with nobody active", "takeover that has happened",
	} {
		for way, do := range ways {
			t.Run(what+", "+way, func(t *testing.T) {
				inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
					w.breakAt(what, nodeN, 1, func(ctx context.Context) error { return do(ctx, w) })
					require.Error(t, w.move(futureChain))
					began := time.Now()
					require.NoError(t, w.janitor().Problem())
					assert.LessOrEqual(t, time.Since(began), fakeGrace+time.Second)
					want := oldChain
					if what == "takeover that has happened" {
						want = futureChain
					}
					w.requireChain(want)
					actortest.Elapse(time.Hour) // nothing of it happens later
					w.requireChain(want)
				})
			})
		}
	}
}

// A copy that is to take over is a replica until it does: whoever asks it is told at once that it is not the active. Pending,
// it would let its clients wait.
func TestHistory_19(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		var taking atomic.Bool // the gate is passed by several at a time
		w.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "takeover" {
				taking.Store(true)
			}
			assert.NotEqual(t, "state pending", op.What)
			if !taking.Load() {
				assert.NotContains(t, slices.Collect(maps.Values(w.states())), isPending)
			}
			return nil
		})
		require.NoError(t, w.move(futureChain))
		assert.True(t, taking.Load())
	})
}
