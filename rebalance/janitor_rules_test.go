package rebalance

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/race"
)

// The rules that the janitor always obeys, and the order of its repairs. The tests are named after
// the rows of testdata/rows.txt.

func TestRule_chains_answered(t *testing.T) {
	t.Run("who is in neither chain is not waited for", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.damage(nodeB, 0, mcbp.VBucketMissing)
			w.world.replications[nodeB].set(0, "")
			w.silence(nodeN)
			require.Error(t, w.janitor().Problem(), "the silent node is reported")
			w.world.setGate(nil)
			w.requireChain(oldChain)
		})
	})
}

func TestRule_nobody_active_all_answered(t *testing.T) {
	t.Run("the silent one may be the active", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.refuseAt("takeover that has happened", nodeN, 1)
			require.Error(t, w.move(futureChain))
			w.edit(func(doc *store.BucketDoc) { doc.Target = nil }) // so that nobody knows of N
			w.silence(nodeN)
			left := w.states()
			var waiting *WaitingForNodes
			require.ErrorAs(t, w.janitor().Problem(), &waiting)
			assert.Equal(t, []string{nodeN}, waiting.Nodes)
			w.world.setGate(nil)
			assert.Equal(t, left, w.states())
			require.NoError(t, w.janitor().Problem())
			w.requireChain(vbmap.Chain{nodeN, ""})
		})
	})
}

// The disk of the active was wiped: ns_server would make it active again, and its replicas roll
// back to nothing.
func TestRule_no_empty_active(t *testing.T) {
	for name, left := range map[string]mcbp.VBucketState{"as a replica": isReplica, "dead": isDead} {
		t.Run(name, func(t *testing.T) {
			inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
				w.damage(nodeA, 0, mcbp.VBucketMissing)
				w.damage(nodeB, 0, left)
				w.world.replications[nodeB].set(0, "")
				require.NoError(t, w.janitor().Problem())
				w.requireChain(vbmap.Chain{nodeB, nodeA})
			})
		})
	}
}

func TestRule_kept_if_histories_allow(t *testing.T) {
	t.Run("the logs are read, and the one that contains the other is kept", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.world.replications[nodeB].set(0, "")
			w.promoteSecretly(nodeB, 7)
			done := w.journal()
			require.NoError(t, w.janitor().Problem())
			w.before = map[uint16]uint64{0: 107}
			w.requireChain(vbmap.Chain{nodeB, ""})
			assert.Positive(t, countByKind(done())["history"])
		})
	})
	t.Run("a log that cannot be read proves nothing", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.world.replications[nodeB].set(0, "")
			w.promoteSecretly(nodeB, 7)
			w.world.setGate(func(_ context.Context, op fakeOp) error {
				if op.What == "history" {
					return mcbp.StatusTemporaryFailure
				}
				return nil
			})
			var conflict *Conflict
			require.ErrorAs(t, w.janitor().Problem(), &conflict)
		})
	})
}

// promoteSecretly makes a copy active without the manager's knowledge, and lets clients
// write to it.
func (w *moveWorld) promoteSecretly(node string, documents uint64) {
	w.world.mu.Lock()
	defer w.world.mu.Unlock()
	c := w.world.nodes[node].copies[0]
	w.world.branch(c)
	c.state = isActive
	c.high += documents
}

// silence makes a node stop answering.
func (w *moveWorld) silence(node string) {
	w.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Node == node {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		return nil
	})
}

// twoActives makes both copies active, each with writes of its own.
func (w *moveWorld) twoActives() {
	w.world.replications[nodeB].set(0, "")
	w.promoteSecretly(nodeB, 7)
	w.world.mu.Lock()
	w.world.nodes[nodeA].copies[0].high += 5
	w.world.mu.Unlock()
}

func TestRule_conflict_changes_nothing(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.twoActives()
		before, chain := w.states(), w.chain()
		for range 3 {
			done := w.journal()
			report := w.janitor()
			assert.Zero(t, report.Fixes())
			assert.Empty(t, changesOf(done()))
			var conflict *Conflict
			require.ErrorAs(t, report.Buckets[0].Held[0], &conflict)
			require.Len(t, conflict.Copies, 2)
			for i, node := range []string{nodeB, nodeA} { // the copy with more data comes first
				c := w.world.nodes[node].copies[0]
				assert.Equal(t, ConflictingCopy{
					Node: node, State: isActive, HighSeqno: c.high, UUID: c.log[0].UUID, FailoverLog: c.log,
				}, conflict.Copies[i])
			}
		}
		assert.Equal(t, before, w.states())
		assert.Equal(t, chain, w.chain())
	})
}

func TestRule_conflict_does_not_move(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.twoActives()
		done := w.journal()
		run, err := w.cluster.Rebalance(t.Context(), Request{Keep: []string{nodeC, nodeN}})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Failed, report.Outcome)
		var conflict *Conflict
		require.ErrorAs(t, report.Err, &conflict)
		assert.Empty(t, changesOf(done()))
	})
}

// janitorReasons starts recording why the janitor runs. The result returns the reasons since its
// last call.
func (fc *fakeCluster) janitorReasons() func() []string {
	events := fc.cluster.Events().Subscribe(1000)
	return func() (reasons []string) {
		synctest.Wait()
		for {
			select {
			case event := <-events.C():
				if e, ok := event.(JanitorStarted); ok {
					reasons = append(reasons, e.Reason)
				}
			default:
				return reasons
			}
		}
	}
}

func TestRule_runs_after_a_failure(t *testing.T) {
	for name, test := range map[string]struct {
		end  func(t *testing.T, fc *fakeCluster, run *Run)
		want string
	}{
		"failed":  {func(*testing.T, *fakeCluster, *Run) {}, "rebalance failed"},
		"stopped": {func(t *testing.T, _ *fakeCluster, run *Run) { require.NoError(t, run.Stop(t.Context())) }, "rebalance stopped"},
	} {
		t.Run(name, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				reached, release := make(chan struct{}, 100), make(chan struct{})
				fc.world.setGate(func(ctx context.Context, op fakeOp) error {
					if op.What != "takeover" {
						return nil
					}
					reached <- struct{}{}
					select {
					case <-release:
						return errInjected
					case <-ctx.Done():
						return ctx.Err()
					}
				})
				reasons := fc.janitorReasons()
				run := fc.start()
				<-reached
				assert.Equal(t, []string{"rebalance"}, reasons(), "before the moves, and not while they run")
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					test.end(t, fc, run)
				}()
				synctest.Wait()
				close(release)
				<-ended
				_, err := run.Wait(t.Context())
				require.NoError(t, err)
				require.NoError(t, after(t.Context(), time.Minute))
				assert.Equal(t, []string{test.want}, reasons())
				fc.requireRecovery()
			})
		})
	}
}

func TestRule_runs_by_time(t *testing.T) {
	race.Slow(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.runJanitorEvery(time.Minute)
		reasons := fc.janitorReasons()
		m := fc.chains()
		fc.damage(m[0].Active(), 0, mcbp.VBucketDead)
		require.NoError(t, after(t.Context(), 2*time.Minute+time.Second))
		assert.Equal(t, []string{janitor.ReasonPeriodic, janitor.ReasonPeriodic}, reasons())
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		assert.Equal(t, isActive, fc.world.nodes[m[0].Active()].copies[0].state)
	})
}

// On every node: streams, then states, then deletions.
func TestOrder_streams_states_deletions(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		for vb, chain := range fc.chains() {
			active := fc.world.nodes[chain.Active()].copies[uint16(vb)]
			fc.damage(chain.Active(), uint16(vb), mcbp.VBucketDead)
			stray := lists.Exclude(vbmap.Chain{"n0", "n1", "n2"}, chain...)[0]
			fc.world.mu.Lock()
			fc.world.nodes[stray].copies[uint16(vb)] = &fakeCopy{state: isReplica, high: active.high, log: active.log}
			fc.world.mu.Unlock()
			fc.world.replications[stray].set(uint16(vb), chain.Active())
		}
		done := fc.journal()
		require.NoError(t, fc.janitor().Problem())
		stages := map[string]int{"close": 1, "state active": 2, "delete": 3, "open": 4}
		reached, seen := map[string]map[uint16]int{}, map[int]int{}
		for _, node := range []string{"n0", "n1", "n2"} {
			reached[node] = map[uint16]int{}
		}
		last := map[string]int{}
		deleting := false
		for _, op := range done() {
			stage := stages[op.What]
			if stage == 0 {
				continue
			}
			seen[stage]++
			deleting = deleting || stage == 3
			if !deleting { // the first round
				assert.GreaterOrEqual(t, stage, last[op.Node], op)
				last[op.Node] = stage
			}
			assert.Greater(t, stage, reached[op.Node][op.VB], op)
			reached[op.Node][op.VB] = stage
		}
		assert.Equal(t, map[int]int{1: 8, 2: 8, 3: 8}, seen)
	})
}

func TestOrder_no_stream_towards_an_active(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.damage(nodeB, 0, isActive)
		w.world.replications[nodeB].set(0, "")
		w.refuseAt("state dead", nodeB, 1)
		require.Error(t, w.janitor().Problem())
		assert.Empty(t, w.streams(), "it is active still")
		done := w.journal()
		require.NoError(t, w.janitor().Problem())
		assert.Equal(t, []string{"state dead n1", "state replica n1", "open n1"}, journalOf(done()))
		w.requireChain(oldChain)
	})
}

// Differs: only the members of the chains must have answered, not every server. An unneeded copy is
// deleted once the map no longer lists it, the active is active, and the active contains the copy's
// data.
func TestOrder_no_deletion_before_the_map(t *testing.T) {
	lost := func(t *testing.T, w *moveWorld) {
		w.refuseAt("takeover that has happened", nodeN, 1)
		require.Error(t, w.move(futureChain))
		w.edit(func(doc *store.BucketDoc) { doc.Target = nil })
	}
	t.Run("the map comes first", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			lost(t, w)
			var deleted atomic.Int32
			w.world.setGate(func(_ context.Context, op fakeOp) error {
				if op.What == "delete" {
					deleted.Add(1)
					assert.Equal(t, vbmap.Chain{nodeN, ""}, w.chain())
				}
				return nil
			})
			require.NoError(t, w.janitor().Problem())
			assert.Equal(t, int32(2), deleted.Load())
			w.requireChain(vbmap.Chain{nodeN, ""})
		})
	})
	t.Run("a map that cannot be written changes nothing", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			lost(t, w)
			left := w.states()
			env := w.cluster
			claimed := false
			var done []fakeOp
			w.world.setGate(func(ctx context.Context, op fakeOp) error {
				w.world.mu.Lock()
				first := op.What == "query" && !claimed
				claimed = claimed || first
				done = append(done, op)
				w.world.mu.Unlock()
				if !first {
					return nil
				}
				epoch, err := env.buckets.NextEpoch(ctx)
				if err != nil {
					return err
				}
				return env.buckets.Claim(ctx, "orders", epoch) // another operation takes the bucket over
			})
			var stale *store.StaleEpochError
			require.ErrorAs(t, w.janitor().Problem(), &stale)
			assert.Equal(t, left, w.states())
			synctest.Wait()
			w.world.mu.Lock()
			assert.Empty(t, journalOf(done))
			w.world.mu.Unlock()
			w.world.setGate(nil)
			require.NoError(t, w.janitor().Problem())
		})
	})
	t.Run("the active comes first", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.refuseAt("takeover with nobody active", nodeN, 1)
			require.Error(t, w.move(futureChain))
			w.refuseAt("state active", nodeA, 1)
			require.Error(t, w.janitor().Problem())
			assert.Contains(t, w.states(), nodeN)
			done := w.journal()
			require.NoError(t, w.janitor().Problem())
			did := journalOf(done())
			assert.Less(t, slices.Index(did, "state active n0"), slices.Index(did, "delete n3"))
			w.requireChain(oldChain)
		})
	})
	t.Run("a copy with data of its own stays", func(t *testing.T) {
		inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
			w.world.mu.Lock()
			w.world.nodes[nodeN].copies[0] = &fakeCopy{state: isReplica, high: 5, log: []kv.FailoverEntry{{UUID: 99}}}
			w.world.mu.Unlock()
			report := w.janitor()
			require.NoError(t, report.Problem())
			assert.Equal(t, map[uint16][]string{0: {nodeN}}, report.Buckets[0].Kept)
			assert.Contains(t, w.states(), nodeN)
		})
	})
}

// A server without a known address counts as silent.
func TestAnUnknownServerDoesNotBlockRepairs(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.edit(func(doc *store.BucketDoc) { doc.Servers = append([]string{"n9"}, doc.Servers...) })
		w.close()
		w.damage(nodeB, 0, mcbp.VBucketMissing)
		w.open(4) // no bucket workers are running
		problem := w.janitor().Problem()
		require.ErrorIs(t, problem, ErrUnknownNode)
		require.ErrorContains(t, problem, "node n9")
		w.requireChain(oldChain)
	})
}

// An engine that is killed, or that was given older files, comes back with less than it had sent to
// its replicas. They must not be rolled back.
func TestRule_the_copy_that_has_most_becomes_active(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.world.mu.Lock()
		a := w.world.nodes[nodeA].copies[0]
		a.high -= 27
		w.world.branch(a)
		w.world.mu.Unlock()
		w.world.replications[nodeB].set(0, "")
		require.NoError(t, w.janitor().Problem())
		w.requireChain(vbmap.Chain{nodeB, nodeA})
	})
}

// The nodes are asked one after another, and clients write meanwhile.
func TestRule_an_active_that_goes_on_is_not_behind(t *testing.T) {
	inMoveWorld(t, oldChain, func(t *testing.T, w *moveWorld) {
		w.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "query" && op.Node == nodeB {
				synctest.Wait() // until the active has answered
				w.world.write(5)
			}
			return nil
		})
		done := w.journal()
		report := w.janitor()
		require.NoError(t, report.Problem())
		assert.Zero(t, report.Fixes())
		assert.Empty(t, changesOf(done()))
	})
}

// A node that does not answer holds up only the vbuckets that depend on it.
func TestRule_repairs_what_it_can(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		silent := m[0].Active()
		for vb, chain := range m {
			fc.world.replications[chain[1]].set(uint16(vb), "")
		}
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node == silent {
				<-ctx.Done()
				return context.Cause(ctx)
			}
			return nil
		})
		report := fc.janitor()
		require.Error(t, report.Problem())
		for vb, chain := range m {
			held := report.Buckets[0].Held[uint16(vb)]
			if chain.Contains(silent) {
				var waiting *WaitingForNodes
				require.ErrorAs(t, held, &waiting)
				assert.Equal(t, []string{silent}, waiting.Nodes)
			} else {
				require.NoError(t, held)
				assert.Equal(t, chain.Active(), fc.world.replications[chain[1]].stream(uint16(vb)))
			}
		}
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
	})
}

// A takeover that cannot be fenced makes its vbucket unknown: nobody touches it.
func TestRule_unfenced_is_unknown(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		node := m[0][1]
		fc.damage(m[0].Active(), 0, mcbp.VBucketDead)
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "prepare" && op.Node == node {
				return &dcp.UnfencedError{VBs: []uint16{0}, Err: errInjected}
			}
			return nil
		})
		report := fc.janitor()
		var unknown *UnknownVBucket
		require.ErrorAs(t, report.Buckets[0].Held[0], &unknown)
		assert.Equal(t, []string{node}, unknown.Nodes)
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
		assert.Equal(t, fc.before, fc.world.data())
	})
}

// A lost replication triggers a janitor run; several at once trigger only one.
func TestRule_runs_after_a_lost_link(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		runs := fc.cluster.JanitorRuns()
		for _, consumer := range []string{"n1", "n2"} {
			fc.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
				Bucket: "orders", Producer: "n0", Consumer: consumer, Reason: errInjected,
			})
		}
		require.NoError(t, after(t.Context(), 2*time.Second))
		synctest.Wait()
		assert.Equal(t, runs+1, fc.cluster.JanitorRuns())
	})
}

// Differs: where the first phase fails, the second does not happen; elsewhere it does.
func TestOrder_opens_after_first_phase(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		broken := m[0].Active()
		fc.damage(broken, 0, mcbp.VBucketDead)
		for vb, chain := range m {
			fc.world.replications[chain[1]].set(uint16(vb), "")
		}
		var opened []uint16
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			switch {
			case op.Node == broken && op.What == "state active":
				return errInjected
			case op.What == "open":
				opened = append(opened, op.VB)
			}
			return nil
		})
		report := fc.janitor()
		require.ErrorContains(t, report.Problem(), errInjected.Error())
		assert.NotEmpty(t, opened)
		for _, vb := range opened {
			assert.NotContains(t, m[vb], broken)
		}
	})
}
