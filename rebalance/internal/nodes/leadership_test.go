package nodes

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/store"
)

// That includes a manager whose store was restored from a backup.
func TestEachNewManagerGetsHigherTerm(t *testing.T) {
	kept := store.NewMemory()
	defer kept.Close()
	last := wire.Term{}
	for range 3 {
		buckets, err := store.NewBuckets(t.Context(), kept)
		require.NoError(t, err)
		l := &Leadership{Buckets: buckets}
		assert.Zero(t, l.Term())
		require.NoError(t, l.Take(t.Context()))
		now := l.Term()
		assert.Positive(t, now.Compare(last))
		require.NoError(t, l.Take(t.Context()))
		assert.Equal(t, now, l.Term(), "one for each start")
		last = now
		_, err = buckets.Renew(t.Context(), 0)
		require.NoError(t, err)
	}
	buckets, err := store.NewBuckets(t.Context(), kept)
	require.NoError(t, err)
	first := &Leadership{Buckets: buckets, Supersede: true}
	require.NoError(t, first.Take(t.Context()))
	assert.Greater(t, first.Term().Generation, last.Generation+1, "it also supersedes a store that was restored later")
	l := &Leadership{Volatile: true}
	require.ErrorIs(t, l.Take(t.Context()), errVolatileStore)
}
