package rebalance

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The leader is lost at every step of a rebalance. Whoever takes over its store finds the rebalance interrupted, says so in
// a report, and can rebalance.
func TestHistory_25(t *testing.T) {
	unfinished := 0
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		reached := i.hangAt(at)
		run := i.start()
		_, ended := reaches(t, run, reached)
		synctest.Wait() // the first operations may be the publisher's, while the rebalance is not recorded yet
		i.close()
		<-ended
		i.world.setGate(nil)
		i.open(4)
		state, err := i.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Idle, state)
		require.Nil(t, i.cluster.CurrentRun())
		report, err := i.cluster.Report(t.Context(), run.ID())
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
		require.False(t, i.records(), "the residual state is gone")
		i.repaired()
	})
	assertOften(t, unfinished)
}

// The same without any bucket: the clean-up is not the business of a bucket's janitor.
func TestHistory_25_WithoutBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		i.open(3)
		left := Report{ID: "r1", Started: time.Now()}
		record, err := json.Marshal(map[string]any{"schema": 1, "report": left})
		require.NoError(t, err)
		_, err = i.store.CompareAndSet(t.Context(), "running", record, 0)
		require.NoError(t, err)
		i.close()
		i.open(3)
		defer i.close()
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 1)
		assert.Equal(t, "r1", reports[0].ID)
		assert.Equal(t, Interrupted, reports[0].Outcome)
		assert.Equal(t, []string{"rebalance aborted", ErrInterrupted.Error()}, reports[0].Cause)
		run, err := i.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Complete, report.Outcome)
	})
}

// An orchestrator that dies alone leaves its rebalance to its successor, in the same way.
func TestTheNextOrchestratorReportsTheInterruptedRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		run := i.start()
		synctest.Wait()
		i.cluster.system.Whereis(orchestrator.Name).Kill()
		if early, err := run.Wait(t.Context()); err == nil { // the successor was quicker than we were
			assert.Equal(t, Interrupted, early.Outcome)
		} else {
			require.ErrorIs(t, err, actors.Killed)
		}
		i.world.setGate(nil)
		require.NoError(t, after(t.Context(), time.Second), "let the supervisor restart it")
		report, err := i.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		assert.Equal(t, Interrupted, report.Outcome)
		assert.Positive(t, report.MovesPlanned)
		assert.Nil(t, i.cluster.CurrentRun())
		later, err := i.cluster.Run(run.ID()).Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Interrupted, later.Outcome)
		i.repaired()
	})
}

// How many moves an interrupted rebalance had done is told by the map.
func TestAnInterruptedRebalanceCountsItsMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 8)
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" || op.VB != 5 {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		run := i.start()
		synctest.Wait()
		progress := run.now()
		require.Positive(t, progress.MovesDone)
		require.Less(t, progress.MovesDone, progress.MovesPlanned)
		i.close()
		i.world.setGate(nil)
		i.open(4)
		defer i.close()
		report, err := i.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		assert.Equal(t, progress.MovesPlanned, report.MovesPlanned)
		assert.Equal(t, progress.MovesDone, report.Moves)
		assert.Contains(t, report.Message, fmt.Sprintf("%d of %d moves", report.Moves, report.MovesPlanned))
	})
}

// The last five reports are kept, newest first, over the end of the manager.
func TestTheLastReportsAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 3)
		var ids []string
		for range 5 + 2 {
			report, err := i.start().Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, report.Err)
			ids = append(ids, report.ID)
			require.NoError(t, after(t.Context(), time.Second))
		}
		check := func() {
			reports, err := i.cluster.Reports(t.Context())
			require.NoError(t, err)
			var found []string
			for _, r := range reports {
				found = append(found, r.ID)
				assert.Equal(t, Complete, r.Outcome)
			}
			want := []string{ids[6], ids[5], ids[4], ids[3], ids[2]}
			assert.Equal(t, want, found)
			_, err = i.cluster.Report(t.Context(), ids[0])
			require.ErrorIs(t, err, ErrNoReport)
		}
		check()
		i.close()
		entries, err := i.store.List(t.Context(), "reports/")
		require.NoError(t, err)
		assert.Len(t, entries, 5)
		i.open(4)
		defer i.close()
		check()
	})
}

// A report that was read back has its error with all types that somebody may look for.
func TestTheErrorOfAReportOutlivesTheManager(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 3)
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "open" {
				return dcp.ErrSocketClosed
			}
			return nil
		})
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		i.close()
		i.world.setGate(nil)
		i.open(4)
		defer i.close()
		again, err := i.cluster.Report(t.Context(), report.ID)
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

// slowStore holds up the writes of reports until it is let go.
type slowStore struct {
	store.Store
	hold  atomic.Bool
	letGo chan struct{}
}

func (s *slowStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.hold.Load() && len(key) > len("reports/") && key[:len("reports/")] == "reports/" {
		select {
		case <-s.letGo:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

// The state does not say that a rebalance is over before its report can be read; and that it is complete is told when it is
// on record.
func TestTheReportComesBeforeTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowStore{Store: store.NewMemory(), letGo: make(chan struct{})}
		i := &interrupted{t: t, world: newFakeWorld(4), store: slow}
		i.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		defer i.close()
		i.addNode()
		slow.hold.Store(true)
		run := i.start()
		require.NoError(t, after(t.Context(), time.Second))
		state, err := i.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Rebalancing, state)
		require.Equal(t, run, i.cluster.CurrentRun())
		_, err = i.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, ErrRebalanceRunning)
		select {
		case <-slow.letGo:
		default:
			close(slow.letGo)
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, report.Outcome)
		state, err = i.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Idle, state)
		_, err = i.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
	})
}

// A store that hangs holds up the outcome only so long.
func TestAStoreThatHangsDoesNotHideTheOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowStore{Store: store.NewMemory(), letGo: make(chan struct{})}
		i := &interrupted{t: t, world: newFakeWorld(4), store: slow}
		i.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		defer i.close()
		i.addNode()
		slow.hold.Store(true)
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Complete, report.Outcome)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		assert.Equal(t, report.ID, reports[0].ID, "this process knows it all the same")
	})
}

// A failure is told although it is not on record yet.
func TestAFailureDoesNotWaitForTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowStore{Store: store.NewMemory(), letGo: make(chan struct{})}
		i := &interrupted{t: t, world: newFakeWorld(4), store: slow}
		i.openWith(3, BucketConfig{VBuckets: 3, Replicas: 1})
		i.addNode()
		slow.hold.Store(true)
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "open" {
				return errInjected
			}
			return nil
		})
		began := time.Now()
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Failed, report.Outcome)
		assert.Less(t, time.Since(began), catalog.RecordLimit)
		found, err := i.cluster.Report(t.Context(), report.ID)
		require.NoError(t, err)
		assert.Equal(t, report.Cause, found.Cause)
		close(slow.letGo)
		i.close() // waits for the record
		_, _, err = slow.Get(t.Context(), "running")
		assert.ErrorIs(t, err, store.ErrNotFound)
	})
}

func TestTheTypeOfARebalance(t *testing.T) {
	for _, test := range []struct {
		added, removed int
		want           RebalanceType
	}{{0, 0, NormalRebalance}, {2, 0, NodeAddition}, {0, 1, NodeRemoval}, {2, 2, SwapRebalance}, {2, 1, NormalRebalance}, {1, 2, NormalRebalance}} {
		assert.Equal(t, test.want, progress.RebalanceType(test.added, test.removed), test)
	}
}
