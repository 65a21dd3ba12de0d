package rebalance

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAReportListsEveryMoveAndNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 8)
		defer fc.close()
		before, err := fc.cluster.Map(t.Context(), "orders")
		require.NoError(t, err)
		fc.world.setGate(func(ctx context.Context, op fakeOp) error { return after(ctx, 10*time.Millisecond) })
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		now, err := fc.cluster.Map(t.Context(), "orders")
		require.NoError(t, err)

		assert.Equal(t, SwapRebalance, report.Type)
		assert.Equal(t, []string{"n3"}, report.NodesAdded)
		assert.Equal(t, []string{"n0"}, report.NodesRemoved)
		assert.Equal(t, ReportNodes{
			Active: []string{"n0", "n1", "n2"}, Keep: []string{"n1", "n2", "n3"},
			Eject: []string{"n0"}, Failed: []string{}, Delta: []string{},
		}, report.Nodes)
		assert.Contains(t, report.Message, fmt.Sprintf("Rebalance completed: %d of %d moves in ", report.Moves, report.MovesPlanned))
		assert.InDelta(t, 1, report.Fraction, 0)
		assert.InDelta(t, float64(progress.Took(report.Started, report.Ended)), float64(report.Took), 1e-9)
		require.Len(t, report.Buckets, 1)
		b := report.Buckets[0]
		require.Len(t, b.VBuckets, b.MovesPlanned)
		assert.Equal(t, b.Moves, b.Move.Count)
		for _, v := range b.VBuckets {
			assert.Equal(t, MoveDone, v.Outcome)
			assert.Equal(t, before[v.VB], v.Before)
			assert.Equal(t, now[v.VB], v.After)
			assert.Empty(t, v.Cause)
			assert.Positive(t, v.Took)
			var sum Seconds
			for n, s := range v.Steps {
				if n > 0 {
					assert.WithinDuration(t, v.Steps[n-1].Started.Add(v.Steps[n-1].Took.Duration()), s.Started, time.Microsecond)
				}
				sum += s.Took
			}
			assert.InDelta(t, float64(v.Took), float64(sum), 1e-6)
			assert.Equal(t, StepDelete == v.Steps[len(v.Steps)-1].Step,
				slices.Contains(v.Before, "n0") || len(lists.Exclude(v.Before, v.After...)) > 0)
		}
		assert.Equal(t, b.Moves, b.Steps[StepCommit].Count)
		summary := b.Steps[StepBackfill]
		assert.InDelta(t, float64(summary.Total)/float64(summary.Count), float64(summary.Average), 1e-9)
		assert.GreaterOrEqual(t, summary.Longest, summary.Average)

		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		assert.Equal(t, *report, reports[0])
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		brief := status.LastReport
		assert.Empty(t, brief.Buckets[0].VBuckets)
		assert.Equal(t, len(b.VBuckets), brief.Buckets[0].Omitted)
		assert.NotEmpty(t, reports[0].Buckets[0].VBuckets, "the brief one is a copy")
	})
}

func TestFailedRebalanceReportListsOutcomeOfEachMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 8)
		defer fc.close()
		var held, broken []uint16
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			fc.world.mu.Lock()
			first, second := len(held) == 0, len(broken) == 0
			if first {
				held = append(held, op.VB)
			} else if second {
				broken = append(broken, op.VB)
			}
			fc.world.mu.Unlock()
			if first {
				return after(ctx, time.Minute)
			}
			if second {
				_ = after(ctx, time.Second)
				return errInjected
			}
			return nil
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		assert.Contains(t, report.Message, "Rebalance failed after ")
		assert.Contains(t, report.Message, fmt.Sprintf("move of vb %d", broken[0]))
		outcomes := map[MoveOutcome][]uint16{}
		for _, v := range report.Buckets[0].VBuckets {
			outcomes[v.Outcome] = append(outcomes[v.Outcome], v.VB)
			if v.VB == broken[0] {
				assert.Equal(t, report.Cause[1:], v.Cause)
				assert.Equal(t, StepTakeover, v.Steps[len(v.Steps)-1].Step)
			}
		}
		assert.Equal(t, broken, outcomes[MoveFailed])
		assert.Equal(t, held, outcomes[MoveUnfinished])
		assert.Len(t, outcomes[MoveDone], report.Moves)
	})
}

func TestStoppedRebalanceReportListsOutcomeOfEachRunningMove(t *testing.T) {
	for what, last := range map[string]MoveOutcome{"takeover": MoveDone, "estimate": MoveStopped} {
		t.Run(what, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				fc.world.setGate(func(ctx context.Context, op fakeOp) error {
					if op.What != what {
						return nil
					}
					return after(ctx, 5*time.Second)
				})
				run := fc.start()
				actortest.Elapse(time.Second)
				require.NoError(t, run.Stop(t.Context()))
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				require.Equal(t, Stopped, report.Outcome)
				require.Len(t, report.Buckets, 1)
				outcomes := map[MoveOutcome]int{}
				for _, v := range report.Buckets[0].VBuckets {
					outcomes[v.Outcome]++
				}
				assert.Positive(t, outcomes[last])
				assert.Equal(t, report.Moves, outcomes[MoveDone])
				assert.Zero(t, outcomes[MoveUnfinished], "every move has reported its outcome")
			})
		})
	}
}

// A rebalance that does not stop in time is killed. Its report still says which buckets were begun,
// and how many of their moves were done.
func TestTheReportOfAKilledRebalanceStillCountsItsMoves(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			return after(ctx, time.Hour)
		})
		run := fc.start()
		actortest.Elapse(time.Second)
		require.NoError(t, run.Stop(t.Context()))
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Stopped, report.Outcome)
		require.Len(t, report.Buckets, 1)
		b := report.Buckets[0]
		assert.Equal(t, "orders", b.Name)
		assert.Positive(t, b.Epoch)
		assert.Positive(t, b.MovesPlanned)
		assert.Equal(t, report.MovesPlanned, b.MovesPlanned)
		assert.Positive(t, b.Moves)
		assert.Equal(t, report.Moves, b.Moves)
		assert.Equal(t, report.Ended, b.Ended)
		assert.Equal(t, run.now().Items, report.Items)
		assert.Equal(t, run.now().Bytes, report.Bytes)
		assert.Positive(t, report.Bytes.Done)
	})
}

// The origin may come from the request or from the context. If both have one, the context wins.
func TestReportsRecordRequesterAndReason(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute, MaxAttempts: 1}, func(t *testing.T, fc *fakeCluster) {
		goOn := make(chan struct{}) // the rebalance could fail before the test checks it
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			<-goOn
			return errInjected
		})
		wanted := request
		wanted.Who, wanted.Reason = "mallory", "n3 is new"
		run, err := fc.cluster.Rebalance(WithOrigin(t.Context(), Origin{Who: "alice"}), wanted)
		require.NoError(t, err)
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, &Origin{Who: "alice", Reason: "n3 is new"}, status.Origin)
		close(goOn)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, "alice: n3 is new", report.Who+": "+report.Reason)

		fc.world.setGate(nil)
		actortest.Elapse(2 * time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		assert.Equal(t, report.ID, reports[0].RetryOf)
		assert.Equal(t, "alice: n3 is new", reports[0].Who+": "+reports[0].Reason, "a retry is what she asked for")

		run, err = fc.cluster.GracefulFailover(WithOrigin(t.Context(), Origin{Who: "bob", Reason: "new disk"}), []string{"n3"})
		require.NoError(t, err)
		report, err = run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, "bob: new disk", report.Who+": "+report.Reason)
		assert.Equal(t, "bob: new disk", report.Failover.Who+": "+report.Failover.Reason)

		failover, err := fc.cluster.Failover(t.Context(), FailoverRequest{
			Nodes: []string{"n2"}, AllowUnsafe: true, Who: "cron", Reason: "dead",
		})
		require.NoError(t, err)
		assert.Equal(t, "cron: dead", failover.Who+": "+failover.Reason)

		asked := map[string][]string{}
		log, err := fc.cluster.EventLog(t.Context(), 0)
		require.NoError(t, err)
		for _, e := range log {
			if e.Who != "" {
				asked[e.Type] = append(asked[e.Type], e.Who+": "+e.Reason)
			}
		}
		assert.Equal(t, map[string][]string{
			"rebalanceAccepted": {"alice: n3 is new", "alice: n3 is new", "bob: new disk"},
			"failoverStarted":   {"bob: new disk", "cron: dead"}, "failover": {"bob: new disk", "cron: dead"},
		}, asked)
	})
}

// The leader is lost at every step of a rebalance. The next manager finds the rebalance
// interrupted, says so in a report, and can rebalance.
func TestHistory_25_TheNextManagerReportsAnInterruptedRebalance(t *testing.T) {
	unfinished := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		reached := fc.hangAt(at)
		run := fc.start()
		_, ended := reaches(t, run, reached)
		synctest.Wait() // the first operations may be the publisher's, while the rebalance is not recorded yet
		fc.close()
		<-ended
		fc.world.setGate(nil)
		fc.open(4)
		state, err := fc.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Idle, state)
		require.Nil(t, fc.cluster.CurrentRun())
		report, err := fc.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		require.NotEmpty(t, report.Message)
		if report.Outcome != Complete { // it may take fewer operations this time
			unfinished++
			require.Equal(t, Interrupted, report.Outcome)
			require.ErrorIs(t, report.Err, ErrInterrupted)
			require.Equal(t, run.Started().UnixNano(), report.Started.UnixNano())
			require.LessOrEqual(t, report.Moves, report.MovesPlanned)
			require.Equal(t, []string{"n3"}, report.NodesAdded)
		}
		require.False(t, fc.hasRunningRecord(), "the residual state is gone")
		fc.requireRecovery()
	})
	assertOften(t, unfinished)
}

// The clean-up must not depend on a bucket's janitor.
func TestHistory_25_AnInterruptedRebalanceIsReportedEvenWithoutBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		fc.open(3)
		left := Report{ID: "r1", Started: time.Now()}
		record, err := json.Marshal(map[string]any{"schema": 1, "report": left})
		require.NoError(t, err)
		_, err = fc.store.CompareAndSet(t.Context(), "running", record, 0)
		require.NoError(t, err)
		fc.close()
		fc.open(3)
		defer fc.close()
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 1)
		assert.Equal(t, "r1", reports[0].ID)
		assert.Equal(t, Interrupted, reports[0].Outcome)
		assert.Equal(t, []string{"rebalance aborted", ErrInterrupted.Error()}, reports[0].Cause)
		run, err := fc.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Complete, report.Outcome)
	})
}

// An orchestrator that dies alone leaves its rebalance to its successor, in the same way.
func TestTheNextOrchestratorReportsTheInterruptedRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		run := fc.start()
		synctest.Wait()
		fc.cluster.system.Whereis(orchestrator.Name).Kill()
		if early, err := run.Wait(t.Context()); err == nil { // the successor was quicker than we were
			assert.Equal(t, Interrupted, early.Outcome)
		} else {
			require.ErrorIs(t, err, actors.Killed)
		}
		fc.world.setGate(nil)
		require.NoError(t, after(t.Context(), time.Second), "let the supervisor restart it")
		report, err := fc.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		assert.Equal(t, Interrupted, report.Outcome)
		assert.Positive(t, report.MovesPlanned)
		assert.Nil(t, fc.cluster.CurrentRun())
		later, err := fc.cluster.Run(run.ID()).Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Interrupted, later.Outcome)
		fc.requireRecovery()
	})
}

// The number of completed moves is derived from the map.
func TestAnInterruptedRebalanceCountsItsMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 8)
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" || op.VB != 5 {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		run := fc.start()
		require.NoError(t, after(t.Context(), time.Second))
		progress := run.now()
		require.Positive(t, progress.MovesDone)
		require.Less(t, progress.MovesDone, progress.MovesPlanned)
		fc.close()
		fc.world.setGate(nil)
		fc.open(4)
		defer fc.close()
		report, err := fc.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		assert.Equal(t, progress.MovesPlanned, report.MovesPlanned)
		assert.Equal(t, progress.MovesDone, report.Moves)
		assert.Contains(t, report.Message, fmt.Sprintf("%d of %d moves", report.Moves, report.MovesPlanned))
	})
}

// The last five reports are kept, newest first, even over a restart of the manager.
func TestTheLastReportsAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		var ids []string
		for range 5 + 2 {
			report, err := fc.start().Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, report.Err)
			ids = append(ids, report.ID)
			require.NoError(t, after(t.Context(), time.Second))
		}
		check := func() {
			reports, err := fc.cluster.Reports(t.Context())
			require.NoError(t, err)
			var found []string
			for _, r := range reports {
				found = append(found, r.ID)
				assert.Equal(t, Complete, r.Outcome)
			}
			want := []string{ids[6], ids[5], ids[4], ids[3], ids[2]}
			assert.Equal(t, want, found)
			_, err = fc.cluster.Report(t.Context(), ids[0])
			require.ErrorIs(t, err, ErrNoReport)
		}
		check()
		fc.close()
		entries, err := fc.store.List(t.Context(), "reports/")
		require.NoError(t, err)
		assert.Len(t, entries, 5)
		fc.open(4)
		defer fc.close()
		check()
	})
}

// The error of a stored report keeps all types that callers may test for.
func TestReportErrorTypesSurviveManagerRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "open" {
				return dcp.ErrSocketClosed
			}
			return nil
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		fc.close()
		fc.world.setGate(nil)
		fc.open(4)
		defer fc.close()
		again, err := fc.cluster.Report(t.Context(), report.ID)
		require.NoError(t, err)
		assert.Equal(t, report.Cause, again.Cause)
		assert.Equal(t, report.Err.Error(), again.Err.Error())
		assert.Equal(t, report.Cause, Causes(again.Err))
		require.ErrorIs(t, again.Err, dcp.ErrSocketClosed)
		var move *MoveError
		require.ErrorAs(t, again.Err, &move)
		assert.Equal(t, StepStream, move.Step)
	})
}

// slowStore holds up the writes of reports until it is released.
type slowStore struct {
	store.Store
	hold    atomic.Bool
	release chan struct{}
}

func (s *slowStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.hold.Load() && len(key) > len("reports/") && key[:len("reports/")] == "reports/" {
		select {
		case <-s.release:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

// A success is only reported once it is stored.
func TestTheStateIsNotIdleBeforeTheReportIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowStore{Store: store.NewMemory(), release: make(chan struct{})}
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: slow}
		fc.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		defer fc.close()
		fc.addNode()
		slow.hold.Store(true)
		run := fc.start()
		require.NoError(t, after(t.Context(), time.Second))
		state, err := fc.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Rebalancing, state)
		require.Equal(t, run, fc.cluster.CurrentRun())
		_, err = fc.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, ErrRebalanceRunning)
		select {
		case <-slow.release:
		default:
			close(slow.release)
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, report.Outcome)
		state, err = fc.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Idle, state)
		_, err = fc.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
	})
}

// The wait for the store has a timeout.
func TestOutcomeIsReportedEvenIfStoreHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowStore{Store: store.NewMemory(), release: make(chan struct{})}
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: slow}
		fc.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		defer fc.close()
		fc.addNode()
		slow.hold.Store(true)
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Complete, report.Outcome)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		assert.Equal(t, report.ID, reports[0].ID, "this process knows it all the same")
	})
}

// A failure is reported before it is stored.
func TestFailureIsReportedBeforeItIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowStore{Store: store.NewMemory(), release: make(chan struct{})}
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: slow}
		fc.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		fc.addNode()
		slow.hold.Store(true)
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "open" {
				return errInjected
			}
			return nil
		})
		began := time.Now()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Failed, report.Outcome)
		assert.Less(t, time.Since(began), catalog.RecordLimit)
		found, err := fc.cluster.Report(t.Context(), report.ID)
		require.NoError(t, err)
		assert.Equal(t, report.Cause, found.Cause)
		close(slow.release)
		fc.close() // waits for the record
		_, _, err = slow.Get(t.Context(), "running")
		assert.ErrorIs(t, err, store.ErrNotFound)
	})
}

func TestTheTypeOfARebalanceFollowsFromAddedAndRemovedNodes(t *testing.T) {
	for _, test := range []struct {
		added, removed int
		want           RebalanceType
	}{
		{0, 0, NormalRebalance},
		{2, 0, NodeAddition},
		{0, 1, NodeRemoval},
		{2, 2, SwapRebalance},
		{2, 1, NormalRebalance},
		{1, 2, NormalRebalance},
	} {
		assert.Equal(t, test.want, progress.RebalanceType(test.added, test.removed), test)
	}
}

// documentedReport builds the report of a rebalance whose second move has failed.
func documentedReport(t *testing.T) Report {
	t.Helper()
	at := time.Date(2026, 11, 27, 20, 14, 7, 0, time.UTC)
	after := func(d time.Duration) time.Time { return at.Add(d) }
	r := Report{ID: "5d1f0a7c9b3e2846", Outcome: Failed, Started: at, Ended: after(750 * time.Millisecond), MovesPlanned: 3, Moves: 1}
	progress.DescribeNodes(&r, []string{"n0", "n1"}, []string{"n0", "n1", "n3"})
	var plans []move.Plan
	for vb, chains := range [][2]vbmap.Chain{{{"n0", "n1"}, {"n3", "n1"}}, {{"n1", "n0"}, {"n3", "n0"}}, {{"n0", "n1"}, {"n0", "n3"}}} {
		plan, err := planner.OfMove(uint16(vb), chains[0], chains[1])
		require.NoError(t, err)
		plans = append(plans, plan)
	}
	m := progress.New(time.Hour, at)
	m.Listed(1, at)
	m.BucketBegan("orders", at)
	m.PlannedMoves(plans, after(100*time.Millisecond))
	m.Counted([]progress.CopyNeed{{VB: 0, Node: "n3", Items: 120}, {VB: 0, Node: "n1", Items: 0}, {VB: 1, Node: "n3", Items: 80}})
	for vb := range uint16(2) {
		m.Began(vb, after(100*time.Millisecond))
		for n, step := range []Step{StepReplica, StepStream, StepBackfill} {
			m.Stepped(vb, step, "", after(time.Duration(100+50*n)*time.Millisecond))
		}
	}
	m.Stepped(0, StepPersist, "", after(500*time.Millisecond))
	m.Moved(move.Progress{Done: 1, Nodes: map[string]float64{"n0": 0.5, "n3": 0.5}}, after(600*time.Millisecond))
	m.Ended(0, nil, after(600*time.Millisecond))
	m.Waiting(1, "", map[string]uint64{"n3": 30}, after(700*time.Millisecond))
	cause := &MoveError{VB: 1, From: "n1", To: "n3", Step: StepBackfill, Err: &dcp.ReplicationError{
		Producer: "n1", Consumer: "n3", Err: &dcp.CrashError{Role: dcp.RoleConsumer, Err: &dcp.UnexpectedStreamEnd{
			VB: 1, AddOpaque: mcbp.Opaque{0xff, 0, 1, 0xff}, StreamOpaque: mcbp.Opaque{1}, Reason: mcbp.EndStateChanged,
		}},
	}}
	m.Ended(1, cause, r.Ended)
	b := BucketReport{Name: "orders", Epoch: 17, MovesPlanned: 3, Moves: 1, Started: at, Ended: r.Ended}
	m.Describe(&b, cause, r.Ended)
	m.Carry(24_310)
	last := m.Summary(r.Ended)
	r.Fraction, r.Items, r.Bytes = last.Fraction, last.Items, last.Bytes
	r.Buckets, r.Err = []BucketReport{b}, &RebalanceError{Bucket: "orders", Err: cause}
	progress.FinishReport(&r)
	return r
}

// testdata/report.json, which docs/monitoring.md shows to people, is a report that the code makes,
// to the byte.
func TestTheDocumentedReportMatchesTheCode(t *testing.T) {
	documented, err := os.ReadFile("testdata/report.json")
	require.NoError(t, err)
	assert.Equal(t, indented(t, documentedReport(t)), string(documented))

	var again Report
	require.NoError(t, json.Unmarshal(documented, &again))
	assert.Equal(t, string(documented), indented(t, again))
}

func indented(t *testing.T, r Report) string {
	t.Helper()
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	require.NoError(t, encoder.Encode(r))
	return text.String()
}
