package reports

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

func noReports() []cluster.Report { return nil }

func TestTheLastReportFollowsTheStoreAndIsDecodedOnce(t *testing.T) {
	r := &Archive{Store: store.NewMemory(), Recent: noReports}
	last := func() *cluster.Report {
		report, err := r.Last(t.Context())
		require.NoError(t, err)
		return report
	}
	assert.Nil(t, last())
	for _, id := range []string{"r1", "r2"} {
		buckets := []cluster.BucketReport{{Name: "b", VBuckets: make([]cluster.VBucketReport, 20)}}
		require.NoError(t, r.Save(t.Context(), cluster.Report{ID: id, Buckets: buckets}))
		require.NoError(t, record.At[[]byte](r.Store, record.Reports.Of("damaged")).Save(t.Context(), []byte("{")))
		first := last()
		assert.Equal(t, id, first.ID)
		assert.Empty(t, first.Buckets[0].VBuckets)
		assert.Same(t, &first.Buckets[0], &last().Buckets[0])
	}
}

// smallStore refuses values of more than 1000 bytes.
type smallStore struct{ store.Store }

func (s smallStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if len(value) > 1000 {
		return 0, store.ErrTooLarge
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func TestOversizedReportIsStoredWithoutMoves(t *testing.T) {
	r := &Archive{Store: smallStore{store.NewMemory()}, Recent: noReports}
	report := cluster.Report{
		ID: "r1", Buckets: []cluster.BucketReport{{Name: "b", Omitted: 1, VBuckets: make([]cluster.VBucketReport, 20)}},
	}
	require.NoError(t, r.Save(t.Context(), report))
	kept, err := r.All(t.Context())
	require.NoError(t, err)
	require.Len(t, kept, 1)
	assert.Equal(t, 21, kept[0].Buckets[0].Omitted)
	assert.Len(t, report.Buckets[0].VBuckets, 20, "the caller's report is unchanged")
}
