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
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// How the chains of a move can differ. Each test moves one vbucket with the production code, and
// lists every request to the nodes. Stages come in order; within a stage, the order is free.

// requireMoveStages moves the vbucket, and compares the operations with the expected stages.
func requireMoveStages(t *testing.T, old, wanted vbmap.Chain, stages ...[]string) {
	t.Helper()
	inMoveWorld(t, old, func(t *testing.T, w *moveWorld) {
		done := w.journal()
		require.NoError(t, w.move(wanted))
		did := journalOf(done())
		for at, stage := range stages {
			if len(did) < len(stage) {
				break
			}
			got := did[:len(stage)]
			did = did[len(stage):]
			slices.Sort(got)
			slices.Sort(stage)
			assert.Equal(t, stage, got, "stage %d", at+1)
		}
		assert.Empty(t, did, "and nothing else")
		w.requireChain(wanted)
		assert.Zero(t, w.janitor().Fixes(), "nothing is left for the janitor")
	})
}

func asked(what ...string) []string { return what }

func TestShape_unchanged(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeA, nodeB})
}

func TestShape_replica_replaced(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeA, nodeC},
		asked("state replica n2"), asked("open n2"), asked("estimate n0"), asked("seqno n0"), asked("persistence n2"),
		asked("state active n0"), asked("seqno n0"), asked("persistence n2"),
		asked("state active n0"), asked("close n1"), asked("delete n1"))
}

func TestAMoveWithoutDurableWritesWaitsForTheDiskOnce(t *testing.T) {
	inMoveWorld(t, vbmap.Chain{nodeA, nodeB}, func(t *testing.T, w *moveWorld) {
		w.world.hasDurableWrites.Store(false)
		done := w.journal()
		require.NoError(t, w.move(vbmap.Chain{nodeA, nodeC}))
		assert.Equal(t, []string{
			"state replica n2", "open n2", "estimate n0", "seqno n0", "persistence n2", "state active n0", "seqno n0",
			"state active n0", "close n1", "delete n1",
		}, journalOf(done()))
	})
}

// The replica's stream is live already, and durable writes already need both copies.
func TestShape_replica_takes_over(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeB, nodeA},
		asked("estimate n0"), asked("seqno n0"), asked("persistence n1"),
		asked("takeover n1"), asked("takeover with the consumer pending n1"),
		asked("takeover with nobody active n1"), asked("takeover that has happened n1"),
		asked("state active n1"), asked("state replica n0"), asked("open n0"))
}

func TestShape_active_becomes_replica(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeC, nodeA},
		asked("state replica n2"), asked("open n2"), asked("estimate n0"), asked("seqno n0"), asked("persistence n2"),
		asked("state active n0"), asked("seqno n0"), asked("persistence n2"),
		asked("takeover n2"), asked("takeover with the consumer pending n2"),
		asked("takeover with nobody active n2"), asked("takeover that has happened n2"),
		asked("state active n2"), asked("close n1"), asked("state replica n0"), asked("open n0"), asked("delete n1"))
}

// The stream of the new replica from the old active is closed before it has another.
func TestShape_replica_takes_over_and_is_replaced(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeB, nodeC},
		asked("state replica n2"), asked("open n2"), asked("estimate n0"),
		asked("seqno n0"), asked("persistence n1", "persistence n2"),
		asked("state active n0"), asked("seqno n0"), asked("persistence n1", "persistence n2"),
		asked("takeover n1"), asked("takeover with the consumer pending n1"),
		asked("takeover with nobody active n1"), asked("takeover that has happened n1"),
		asked("state active n1"), asked("close n2"), asked("open n2"), asked("seqno n1"), asked("delete n0"))
}

// All streams are already live, so only the topology and the map change.
func TestShape_replicas_in_another_order(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB, nodeC}, vbmap.Chain{nodeA, nodeC, nodeB},
		asked("seqno n0"), asked("persistence n1", "persistence n2"),
		asked("state active n0"), asked("seqno n0"), asked("persistence n1", "persistence n2"), asked("state active n0"))
}

func TestShape_replica_joins(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, ""}, vbmap.Chain{nodeA, nodeB},
		asked("state replica n1"), asked("open n1"), asked("estimate n0"), asked("seqno n0"), asked("persistence n1"),
		asked("state active n0"), asked("seqno n0"), asked("persistence n1"), asked("state active n0"))
}

// No backfill, no wait for seqnos.
func TestShape_from_nothing(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{"", ""}, vbmap.Chain{nodeN, nodeA},
		asked("state active n3"), asked("state replica n0"), asked("open n0"))
}

// There is nothing to build: the topology changes, and the replica goes.
func TestShape_replica_leaves(t *testing.T) {
	requireMoveStages(t, vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeA, ""},
		asked("state active n0"), asked("state active n0"), asked("close n1"), asked("delete n1"))
}

// The old active also satisfies both chains before the takeover.
func TestTheNewActiveGetsItsTopologyBeforeTheMapChanges(t *testing.T) {
	old, wanted := vbmap.Chain{nodeA, nodeB}, vbmap.Chain{nodeN, nodeA}
	inMoveWorld(t, old, func(t *testing.T, w *moveWorld) {
		var looked atomic.Int32
		w.world.setGate(func(_ context.Context, op fakeOp) error {
			switch op.What {
			case "takeover":
				assert.Equal(t, [][]string{old, wanted}, w.topology(nodeA))
			case "state active":
				if op.Node != nodeN {
					return nil
				}
			case "close":
				assert.Equal(t, wanted, w.chain(), "committed")
				assert.Equal(t, [][]string{wanted}, w.topology(nodeN))
				looked.Add(1)
				return nil
			default:
				return nil
			}
			assert.Equal(t, old, w.chain(), "not committed yet")
			looked.Add(1)
			return nil
		})
		require.NoError(t, w.move(wanted))
		assert.EqualValues(t, 3, looked.Load())
	})
}

func TestVerificationFindsACorruptCopyBeforeTheTakeover(t *testing.T) {
	for _, verification := range []Verification{VerifyNothing, VerifySeqnos, VerifyData} {
		t.Run(string(verification), func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				fc.cluster.settings.Load().Verify = verification
				before := fc.chains()
				moves := fc.plan().Buckets[0].Moves
				vb := moves[slices.IndexFunc(moves, func(m PlannedMove) bool { return m.New.Contains("n3") })].VB
				wrong := false
				fc.world.setGate(func(_ context.Context, op fakeOp) error {
					fc.world.mu.Lock()
					defer fc.world.mu.Unlock()
					if op.What == "estimate" && op.VB == vb && !wrong {
						wrong = true
						fc.world.nodes["n3"].copies[op.VB].wrong = true
					}
					return nil
				})
				report, err := fc.start().Wait(t.Context())
				require.NoError(t, err)
				fc.world.mu.Lock()
				require.True(t, wrong)
				fc.world.mu.Unlock()
				if verification != VerifyData {
					assert.Equal(t, Complete, report.Outcome, "seqnos are equal")
					return
				}
				assert.Equal(t, Failed, report.Outcome)
				var found *VerifyError
				require.ErrorAs(t, report.Err, &found)
				assert.Equal(t, vb, found.VB)
				assert.Equal(t, "n3", found.Copied)
				assert.Equal(t, before[found.VB], fc.chains()[found.VB], "it was not switched")
			})
		})
	}
}

// Only VerifyData requests digests.
func TestRebalanceWithVerificationCompletes(t *testing.T) {
	for verification, asked := range map[Verification]bool{VerifyNothing: false, VerifySeqnos: false, VerifyData: true} {
		t.Run(string(verification), func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				fc.cluster.settings.Load().Verify = verification
				digests := false
				fc.world.setGate(func(_ context.Context, op fakeOp) error {
					fc.world.mu.Lock()
					defer fc.world.mu.Unlock()
					digests = digests || op.What == "digest"
					return nil
				})
				report, err := fc.start().Wait(t.Context())
				require.NoError(t, err)
				require.NoError(t, report.Err)
				assert.Equal(t, fc.before, fc.world.data())
				fc.world.mu.Lock()
				defer fc.world.mu.Unlock()
				assert.Equal(t, asked, digests)
			})
		})
	}
}

func TestAnUnknownKindOfVerificationIsRefused(t *testing.T) {
	_, err := settings.Check(Config{Nodes: []Node{fakeNodeNamed(0)}, Verify: "everything"})
	require.EqualError(t, err, `rebalance: Config.Verify is "everything", must be empty, "seqnos" or "data"`)
}

// secondView opens the store again, as another manager or a tool would.
func (fc *fakeCluster) secondView() *store.Buckets {
	buckets, err := store.NewBuckets(fc.t.Context(), fc.store)
	require.NoError(fc.t, err)
	return buckets
}

// A rebalance writes only its own chains into the map, one by one. A concurrent change of another
// chain survives.
func TestMoveKeepsConcurrentChangeToAnotherChain(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		moves := fc.plan().Buckets[0].Moves
		before := fc.chains()
		vb := slices.IndexFunc(before, func(c vbmap.Chain) bool {
			stays := !slices.ContainsFunc(moves, func(m PlannedMove) bool { return before[m.VB].Equal(c) && m.Old.Equal(c) })
			return stays && !c.Contains("n0")
		})
		require.GreaterOrEqual(t, vb, 0, "all of them move")
		changed := vbmap.Chain{before[vb][0], vbmap.Undefined}
		commits := 0
		other := fc.secondView()
		fc.once(func(op fakeOp) bool { return op.What == "takeover" }, func(ctx context.Context, _ fakeOp) error {
			commits++
			return other.UpdateChain(ctx, "orders", vb, before[vb], changed)
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		require.Equal(t, 1, commits)
		after := fc.chains()
		assert.Equal(t, changed, after[vb])
		for _, move := range moves {
			assert.Equal(t, move.New, after[move.VB])
		}
	})
}

// A change of the chain that a move is about to replace is not overwritten either: the move fails,
// and says why.
func TestMoveFailsIfItsChainChangesConcurrently(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		other := fc.secondView()
		var vb uint16
		fc.once(func(op fakeOp) bool { return op.What == "takeover" }, func(ctx context.Context, op fakeOp) error {
			vb = op.VB
			old := before[vb]
			return other.UpdateChain(ctx, "orders", int(vb), old, vbmap.Chain{old[0], vbmap.Undefined})
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Failed, report.Outcome)
		var conflict *store.ChainConflictError
		require.ErrorAs(t, report.Err, &conflict)
		assert.Equal(t, int(vb), conflict.VB)
		require.ErrorIs(t, report.Err, ErrMapChanged)
		assert.Equal(t, conflict.Expected, before[vb])
		var move *MoveError
		require.ErrorAs(t, report.Err, &move)
		assert.Equal(t, StepCommit, move.Step)
		fc.requireRecovery()
	})
}

func TestConcurrentCommitsOfTwoManagersAreAllKept(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		results := make(chan error, len(before))
		views := []*store.Buckets{fc.secondView(), fc.secondView()}
		for vb, chain := range before {
			go func() {
				results <- views[vb%2].UpdateChains(t.Context(), "orders", 0, store.ChainChange{
					VB: vb, Old: chain, New: vbmap.Chain{chain[0], vbmap.Undefined},
				})
			}()
		}
		for range before {
			require.NoError(t, <-results)
		}
		for vb, chain := range fc.chains() {
			assert.Equal(t, vbmap.Chain{before[vb][0], vbmap.Undefined}, chain)
		}
	})
}

// operations is everything that a move from [A B] to a chain asks of the nodes, in order.
func operations(t *testing.T, wanted vbmap.Chain) (ops []string) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		done := w.journal()
		require.NoError(t, w.move(wanted))
		ops = journalOf(done())
	})
	return ops
}

// at calls a function when a move reaches its nth operation.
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

// The stream, or its whole connection, dies while its data is waited for: the move fails at once,
// with the cause.
func TestHistory_13_AMoveFailsAtOnceWhenItsStreamDies(t *testing.T) {
	long.Only(t)
	ops := operations(t, futureChain)
	up, switched := slices.Index(ops, "estimate n0"), slices.Index(ops, "takeover n3")
	require.Greater(t, switched, up)
	for nth := up + 1; nth <= switched; nth++ {
		t.Run(fmt.Sprintf("the stream ends at %d, %s", nth, ops[nth-1]), func(t *testing.T) {
			inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
				var reported time.Time
				w.at(nth, func(context.Context) error {
					reported = time.Now()
					w.world.replications[nodeN].set(0, "")
					w.cluster.ReplicationEvents().Publish(dcp.StreamEnded{
						Bucket: "orders", Producer: nodeA, Consumer: nodeN, VB: 0, Reason: mcbp.EndBackfillFailed,
					})
					synctest.Wait()
					return nil
				})
				var lost *StreamLost
				require.ErrorAs(t, w.move(futureChain), &lost)
				assert.Equal(t, reported, time.Now())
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
				var reported time.Time
				w.at(nth, func(context.Context) error {
					reported = time.Now()
					w.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
						Bucket: "orders", Producer: nodeA, Consumer: nodeN,
						Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
					})
					synctest.Wait()
					return nil
				})
				require.ErrorIs(t, w.move(futureChain), errInjected)
				assert.Equal(t, reported, time.Now())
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
func TestHistory_14_ABackfillIsNotCompleteBeforeItsItemsAreCounted(t *testing.T) {
	long.Only(t)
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

// A backfill keeps its slot until its data is on disk, so that a slow disk is not flooded. Only
// small vbuckets give it up earlier, within a limit on their bytes.
func TestHistory_15_ABackfillKeepsItsSlotUntilItIsPersisted(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 64)
		defer func() { fc.close() }()
		fc.world.write(20 << 20 / documentBytes)
		limit := 4 // of schedule.Limits
		var mu sync.Mutex
		held, most := map[string]map[uint16]bool{}, 0
		switched := map[uint16]bool{} // their streams from the new active deliver no data
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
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
		run, err := fc.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		mu.Lock()
		defer mu.Unlock()
		assert.Equal(t, limit, most, "the limit is reached, and kept")
	})
}

// A copy never has two streams, and neither concurrent queries nor a run of the janitor reopen a
// stream that a move has just closed.
func TestHistory_17_NobodyReopensAStreamThatAMoveHasClosed(t *testing.T) {
	long.Only(t)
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
						_, err := env.nodes.Workers.Query(ctx, "orders", allNodes())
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
							_, err := env.janitor.Run(context.Background(), janitor.Request{Mode: janitor.EnableTraffic})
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

// A takeover that is abandoned at any of its messages, in any way, does not leave its vbucket
// without an active: the old one serves again, or the new one does, and never both.
func TestHistory_18_AnAbandonedTakeoverLeavesExactlyOneActive(t *testing.T) {
	long.Only(t)
	ways := map[string]func(ctx context.Context, w *moveWorld) error{
		"refused": func(context.Context, *moveWorld) error { return errInjected },
		"its connection is lost": func(_ context.Context, w *moveWorld) error {
			w.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
				Bucket: "orders", Producer: nodeA, Consumer: nodeN,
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

// The copy stays a replica until its takeover, so clients get NOT_MY_VBUCKET at once. A pending
// copy would make them wait.
func TestHistory_19_ACopyIsNotPendingBeforeItsTakeover(t *testing.T) {
	long.Only(t)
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

// Clients wait from the takeover until the commit.
func TestTheSourcesPurgeSeqnoIsReadDuringTheTakeover(t *testing.T) {
	inMoveWorld(t, vbmap.Chain{nodeA, nodeB}, func(t *testing.T, w *moveWorld) {
		persisted, takenOver := make(chan struct{}), make(chan struct{})
		w.world.setGate(func(_ context.Context, op fakeOp) error {
			switch op.What {
			case "persistence":
				<-persisted
			case "takeover":
				<-takenOver
			}
			return nil
		})
		ended := w.startMove(vbmap.Chain{nodeC, nodeB})
		actortest.Elapse(time.Second)
		w.world.purgeReads.Store(0) // a reading from before the copy is complete proves nothing
		close(persisted)
		actortest.Elapse(time.Second)
		assert.EqualValues(t, 1, w.world.purgeReads.Load())
		close(takenOver)
		require.NoError(t, (<-ended).err)
		assert.EqualValues(t, 1, w.world.purgeReads.Load())
	})
}
