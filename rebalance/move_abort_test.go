package rebalance

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// abortScenario is a rebalance in which one move is aborted when a chosen operation
// reaches the gate.
type abortScenario struct {
	*fakeCluster
	run *Run
	vb  uint16
	// answer is what AbortMove returned.
	answer chan error
}

// abortAt starts a rebalance, and aborts the move of the first operation for which at returns true.
func (fc *fakeCluster) abortAt(at func(op fakeOp) bool, then func(ctx context.Context, op fakeOp) error) *abortScenario {
	a := &abortScenario{fakeCluster: fc, run: (*Run)(fc.cluster.control.NewRun()), answer: make(chan error, 1)}
	chosen := false
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		fc.world.mu.Lock()
		now := !chosen && at(op)
		if now {
			chosen, a.vb = true, op.VB
		}
		fc.world.mu.Unlock()
		if now {
			go func() { a.answer <- a.run.AbortMove(context.Background(), "orders", op.VB) }()
		}
		if then != nil {
			return then(ctx, op)
		}
		return nil
	})
	order := rebalancer.Order{Kind: rebalancer.Rebalance, Request: request}
	require.NoError(fc.t, fc.cluster.control.Start(fc.t.Context(), a.run.start(), order))
	return a
}

func (a *abortScenario) wait() *Report {
	a.t.Helper()
	report, err := a.run.Wait(a.t.Context())
	require.NoError(a.t, err)
	return report
}

// requireUnmoved checks that a vbucket has its old chain, states, topology and streams.
func (fc *fakeCluster) requireUnmoved(vb uint16, chain []string) {
	fc.t.Helper()
	require.Equal(fc.t, chain, []string(fc.chains()[vb]))
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	for node, n := range fc.world.nodes {
		c := n.copies[vb]
		stream := ""
		if r := fc.world.replications[node]; r != nil {
			stream = r.stream(vb)
		}
		switch slices.Index(chain, node) {
		case 0:
			require.Equal(fc.t, mcbp.VBucketActive, c.state, "on %s", node)
			require.Equal(fc.t, [][]string{chain}, c.topology, "on %s", node)
			require.Empty(fc.t, stream)
		case -1:
			require.Empty(fc.t, stream, "%s still gets what it does not need", node)
		default:
			require.Equal(fc.t, mcbp.VBucketReplica, c.state, "on %s", node)
			require.Equal(fc.t, chain[0], stream, "on %s", node)
		}
	}
}

func TestAnAbortedMoveLeavesItsVBucketAsItWas(t *testing.T) {
	long.Only(t)
	for _, what := range []string{"open", "estimate", "persistence", "state active"} {
		t.Run(what, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				before := fc.chains()
				moving := false
				a := fc.abortAt(func(op fakeOp) bool {
					// The janitor's own operations come before the first estimate.
					moving = moving || op.What == "estimate"
					return moving && op.What == what
				}, func(ctx context.Context, _ fakeOp) error { return after(ctx, time.Second) })
				report := a.wait()
				require.NoError(t, <-a.answer)
				chain := []string(before[a.vb])
				fc.requireUnmoved(a.vb, chain)
				assert.Equal(t, Partial, report.Outcome)
				assert.Equal(t, []uint16{a.vb}, report.Buckets[0].Aborted)
				assert.Equal(t, report.MovesPlanned-1, report.Moves, "the others went on")
				require.ErrorIs(t, report.Err, ErrMoveAborted)
				var aborted *MovesAborted
				require.ErrorAs(t, report.Err, &aborted)
				assert.Equal(t, map[string][]uint16{"orders": {a.vb}}, aborted.ByBucket)
				assert.Nil(t, fc.doc().Target)
				assert.Contains(t, report.Message, "aborted on request")

				fc.world.setGate(nil)
				actortest.Elapse(time.Minute)
				fc.world.mu.Lock()
				for node, n := range fc.world.nodes {
					_, has := n.copies[a.vb]
					assert.Equal(t, slices.Contains(chain, node), has, "the janitor clears %s up", node)
				}
				fc.world.mu.Unlock()
				fc.requireRecovery()
			})
		})
	}
}

// A node that was to leave stays a server of the bucket as long as it holds vbuckets
// that were not moved.
func TestLeavingNodeStaysIfItsVBucketMoveWasAborted(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		a := fc.abortAt(func(op fakeOp) bool { return op.What == "estimate" && before[op.VB].Contains("n0") },
			func(ctx context.Context, _ fakeOp) error { return after(ctx, time.Second) })
		report := a.wait()
		require.NoError(t, <-a.answer)
		assert.Equal(t, Partial, report.Outcome)
		assert.Contains(t, fc.doc().Servers, "n0")
		fc.requireUnmoved(a.vb, before[a.vb])
		janitor, err := fc.cluster.Janitor(t.Context())
		require.NoError(t, err)
		require.NoError(t, janitor.Problem())
		fc.world.mu.Lock()
		assert.Len(t, fc.world.nodes["n0"].copies, 1, "all else has left it")
		fc.world.mu.Unlock()
		fc.requireRecovery()
		assert.NotContains(t, fc.doc().Servers, "n0")
	})
}

func TestAnAbortIsRefusedOnceTheSwitchHasBegun(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		a := fc.abortAt(func(op fakeOp) bool { return op.What == "takeover" },
			func(ctx context.Context, op fakeOp) error {
				if op.What == "takeover" {
					return after(ctx, time.Second)
				}
				return nil
			})
		report := a.wait()
		err := <-a.answer
		var refused *AbortRefused
		require.ErrorAs(t, err, &refused)
		assert.Equal(t, &AbortRefused{Bucket: "orders", VB: a.vb, Err: ErrSwitchBegun}, refused)
		assert.Equal(t, Complete, report.Outcome)
		assert.Empty(t, report.Buckets[0].Aborted)
	})
}

func TestAnAbortOfAVBucketThatIsNotMovingIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.slowDown()
		run := fc.start()
		require.ErrorIs(t, run.AbortMove(t.Context(), "orders", 0), ErrNotMoving, "its bucket is being prepared")
		actortest.Elapse(1500 * time.Millisecond)
		for _, asked := range []struct {
			bucket string
			vb     uint16
		}{{"nobody", 0}, {"orders", 8}, {"orders", 65535}} {
			err := run.AbortMove(t.Context(), asked.bucket, asked.vb)
			var refused *AbortRefused
			require.ErrorAs(t, err, &refused)
			assert.Equal(t, &AbortRefused{Bucket: asked.bucket, VB: asked.vb, Err: ErrNotMoving}, refused)
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Complete, report.Outcome)
		require.ErrorIs(t, run.AbortMove(t.Context(), "orders", 0), ErrNotRunning)
	})
}

func TestAMoveThatIsAbortedEarlyNeverBegins(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		plan := fc.plan().Buckets[0]
		fc.slowDown()
		run := fc.start()
		require.NoError(t, run.Pause(t.Context()))
		actortest.Elapse(time.Minute)
		before := fc.chains()
		vb := plan.Moves[0].VB
		require.NoError(t, run.AbortMove(t.Context(), "orders", vb))
		require.NoError(t, run.AbortMove(t.Context(), "orders", vb), "once more")
		require.NoError(t, run.Resume(t.Context()))
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Partial, report.Outcome)
		assert.Equal(t, []uint16{vb}, report.Buckets[0].Aborted)
		fc.requireUnmoved(vb, before[vb])
		fc.requireRecovery()
	})
}

func TestAbortingAllMovesLeavesTheMapUnchanged(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		plan := fc.plan().Buckets[0]
		fc.slowDown()
		run := fc.start()
		require.NoError(t, run.Pause(t.Context()))
		actortest.Elapse(time.Minute)
		before := fc.chains()
		for _, move := range plan.Moves {
			require.NoError(t, run.AbortMove(t.Context(), "orders", move.VB))
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Partial, report.Outcome)
		assert.Zero(t, report.Moves)
		assert.Equal(t, before, fc.chains())
		fc.requireRecovery()
	})
}

// If undoing the move fails, so does the rebalance: the vbucket may be in a state that only the
// janitor can repair.
func TestAnAbortThatFailsEndsTheRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		a := fc.abortAt(func(op fakeOp) bool { return op.What == "estimate" }, func(ctx context.Context, op fakeOp) error {
			if op.What == "close" {
				return errInjected
			}
			return after(ctx, time.Second)
		})
		report := a.wait()
		require.ErrorIs(t, <-a.answer, ErrNotRunning)
		assert.Equal(t, Failed, report.Outcome)
		assert.Contains(t, report.Cause[len(report.Cause)-1], errInjected.Error())
		fc.requireRecovery()
	})
}

// An abort is always answered, and the answer matches what happens to the move.
func TestAMoveThatIsAbortedAtAnyPoint(t *testing.T) {
	race.Never(t)
	aborted, refused := 0, 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		before := fc.chains()
		a := fc.abortAt(func(op fakeOp) bool { return op.Number == at }, func(ctx context.Context, op fakeOp) error {
			return after(ctx, time.Millisecond)
		})
		report := a.wait()
		var err error
		select {
		case err = <-a.answer:
		default:
			actortest.Elapse(time.Second)
			select {
			case err = <-a.answer:
			default:
				fc.world.mu.Lock()
				require.LessOrEqual(t, fc.world.number, at, "nobody was asked")
				fc.world.mu.Unlock()
				err = ErrNotRunning
			}
		}
		if err == nil {
			aborted++
			require.Equal(t, Partial, report.Outcome)
			fc.requireUnmoved(a.vb, before[a.vb])
		} else {
			refused++
			require.Equal(t, Complete, report.Outcome, "an abort that is refused disturbs nothing: %v", err)
		}
		fc.requireRecovery()
	})
	assertOften(t, aborted)
	assertOften(t, refused)
}
