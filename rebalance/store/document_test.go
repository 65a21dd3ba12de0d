package store_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A rebalance commits thousands of chains, and each commit is followed by a read for the clients.
// If one of them decoded the document again, it would allocate something for each vbucket.
func TestACommitDoesNotDecodeTheWholeMap(t *testing.T) {
	allocations := func(vbuckets int) float64 {
		buckets, _ := openBuckets(t)
		doc := orders()
		doc.VBuckets, doc.Map = vbuckets, slices.Repeat(vbmap.Map{{"n0", "n1"}}, vbuckets)
		_, err := buckets.Create(t.Context(), doc)
		require.NoError(t, err)
		from, to := vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n2"}
		return testing.AllocsPerRun(10, func() {
			require.NoError(t, buckets.UpdateChain(t.Context(), "orders", 0, from, to))
			got, err := buckets.Get(t.Context(), "orders")
			require.NoError(t, err)
			require.Equal(t, to, got.Map[0])
			from, to = to, from
		})
	}
	usual, large := allocations(100), allocations(1000)
	assert.Less(t, large, 2*usual)
}

// Another manager, or a store that was changed by hand, always counts.
func TestTheCacheNeverHidesAChangeInTheStore(t *testing.T) {
	buckets, memory := openBuckets(t)
	created(t, buckets)
	other, err := store.NewBuckets(t.Context(), memory)
	require.NoError(t, err)
	require.NoError(t, buckets.UpdateChain(t.Context(), "orders", 0, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n2"}))
	require.NoError(t, other.UpdateChain(t.Context(), "orders", 0, vbmap.Chain{"n1", "n2"}, vbmap.Chain{"n2", "n0"}))
	var changed *store.ChainConflictError
	require.ErrorAs(t, buckets.UpdateChain(t.Context(), "orders", 0, vbmap.Chain{"n1", "n2"}, vbmap.Chain{"n0", "n2"}), &changed)
	for _, b := range []*store.Buckets{buckets, other} {
		doc, err := b.Get(t.Context(), "orders")
		require.NoError(t, err)
		assert.Equal(t, vbmap.Chain{"n2", "n0"}, doc.Map[0])
		doc.Map[0][0], doc.Servers[0] = "mine", "mine" // a caller's copy is its own
	}
	again, err := buckets.Get(t.Context(), "orders")
	require.NoError(t, err)
	assert.Equal(t, "n2", again.Map[0][0])
	assert.Equal(t, "n0", again.Servers[0])
}
