package orchestrator

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/reports"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/wiretest"
)

// recordsIn returns the records of an empty store.
func recordsIn(t *testing.T) *records {
	t.Helper()
	kept := store.NewMemory()
	t.Cleanup(func() { assert.NoError(t, kept.Close()) })
	buckets, err := store.NewBuckets(t.Context(), kept)
	require.NoError(t, err)
	snapshot := NewSnapshot()
	return &records{Parts: &Parts{
		Store: kept, Buckets: &catalog.Buckets{Buckets: buckets}, Members: catalog.NewMembers(cluster.Config{Store: kept}),
		Snapshot: snapshot, Reports: &reports.Archive{Store: kept, Recent: snapshot.Reports}, Resumes: func() bool { return false },
	}}
}

// If an orchestrator dies just as a rebalance begins, the store may still have the record of the
// previous one.
func TestAStaleRecordDoesNotHideAnInterruptedRebalance(t *testing.T) {
	r := recordsIn(t)
	before := cluster.Report{ID: "r1", Outcome: cluster.Complete, Started: time.Now()}
	require.NoError(t, r.Reports.Save(t.Context(), before))
	require.NoError(t, r.saveRunning(t.Context(), rebalancer.Rebalance, before, nil))
	next := newRun(nil, nil)
	next.started = time.Now()
	r.Snapshot.addRun(next)
	record, found, err := r.interruptedReport(t.Context(), time.Now())
	report := record.Report
	require.NoError(t, err)
	require.True(t, found)
	assert.Equal(t, next.ID(), report.ID)
	assert.Equal(t, cluster.Interrupted, report.Outcome)
	_, left, err := r.running(t.Context())
	require.NoError(t, err)
	assert.False(t, left)
	_, found, err = r.interruptedReport(t.Context(), time.Now())
	require.NoError(t, err)
	assert.False(t, found, "it is only reported once")
}

// An error from the store must not be mistaken for "no moves left".
func TestMovesThatCannotBeCountedAreNotDone(t *testing.T) {
	r := recordsIn(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, _, err := r.chainsLeft(ctx, "orders")
	require.ErrorIs(t, err, context.Canceled)
	_, left, err := r.chainsLeft(t.Context(), "nobody")
	require.NoError(t, err)
	assert.Zero(t, left)
}

func TestARebalanceLeavesTheRecordsOfOthersUnchanged(t *testing.T) {
	r := recordsIn(t)
	require.NoError(t, r.saveRunning(t.Context(), rebalancer.Rebalance, cluster.Report{ID: "other"}, nil))
	require.NoError(t, r.clearRunning(t.Context(), "mine"))
	require.ErrorIs(t, r.Update(t.Context(), cluster.Report{ID: "mine"}), store.ErrConflict)
	left, found, err := r.running(t.Context())
	require.NoError(t, err)
	require.True(t, found)
	assert.Equal(t, "other", left.Report.ID)
	require.NoError(t, r.clearRunning(t.Context(), "other"))
	require.ErrorIs(t, r.Update(t.Context(), cluster.Report{ID: "other"}), store.ErrNotFound, "it has ended")
}

// The record counts the moves of earlier buckets already.
func TestAnInterruptedRebalanceCountsNoMoveTwice(t *testing.T) {
	r := recordsIn(t)
	left := cluster.Report{ID: "r1", MovesPlanned: 5, Moves: 5, Buckets: []cluster.BucketReport{{Name: "done", MovesPlanned: 5, Moves: 5}}}
	require.NoError(t, r.saveRunning(t.Context(), rebalancer.Rebalance, left, nil))
	record, found, err := r.interruptedReport(t.Context(), time.Now())
	report := record.Report
	require.NoError(t, err)
	require.True(t, found)
	assert.Equal(t, 5, report.Moves)
}

func TestAnInterruptedRetryNamesTheFirstRebalance(t *testing.T) {
	r := recordsIn(t)
	require.NoError(t, r.Begin(t.Context(), rebalancer.Order{Kind: rebalancer.RequestedRebuild, First: "r1"}, cluster.Report{ID: "r2"}))
	require.NoError(t, r.Update(t.Context(), cluster.Report{ID: "r2"}))
	record, _, err := r.interruptedReport(t.Context(), time.Now())
	require.NoError(t, err)
	assert.Equal(t, "r1", record.Report.RetryOf)
}

// smallStore refuses values of more than 1000 bytes.
type smallStore struct{ store.Store }

func (s smallStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if len(value) > 1000 {
		return 0, store.ErrTooLarge
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

// The record is rewritten for each bucket. If it grew with the moves, it would outgrow etcd's
// limit, and stop following the rebalance.
func TestTheRecordOfARunningRebalanceListsNoMoves(t *testing.T) {
	r := recordsIn(t)
	r.Store = smallStore{r.Store}
	require.NoError(t, r.saveRunning(t.Context(), rebalancer.Rebalance, cluster.Report{ID: "r1"}, nil))
	require.NoError(t, r.Update(t.Context(), cluster.Report{
		ID: "r1", Buckets: []cluster.BucketReport{{Name: "b", VBuckets: make([]cluster.VBucketReport, 20)}},
	}))
	record, _, err := r.running(t.Context())
	require.NoError(t, err)
	assert.Equal(t, 20, record.Report.Buckets[0].Omitted)
}

func TestStoredRebalancesAndHealingAreReadWithoutLoss(t *testing.T) {
	wiretest.Check(t, "testdata/records.txt", []wiretest.Message{
		wiretest.Of("unfinished", unfinishedRebalance{}),
		wiretest.Of("healing", catalog.Healing{}),
	})
}
