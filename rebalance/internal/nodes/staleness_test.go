package nodes

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// readStore calls a function whenever something is read.
type readStore struct {
	store.Store
	reading func()
}

func (s readStore) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	s.reading()
	return s.Store.Get(ctx, key)
}

func TestABucketCanBeDeletedWhileItsCopiesAreCompared(t *testing.T) {
	memory, deleted := store.NewMemory(), false
	documents, err := store.NewBuckets(t.Context(), memory)
	require.NoError(t, err)
	doc, err := documents.Create(t.Context(), store.BucketDoc{Name: "orders", UUID: "u", VBuckets: 1, Map: vbmap.Map{{"n1"}}})
	require.NoError(t, err)
	n := New(Options{Store: memory, Buckets: documents, Members: &catalog.Members{}}, nil)
	require.NoError(t, n.Creator.SaveConfig(t.Context(), cluster.BucketConfig{Name: doc.Name}))
	n.Creator.store = readStore{memory, func() {
		n.Staleness.forget(doc.Name)
		deleted = true
	}}
	n.Staleness.known[doc.Name] = &bucketStaleness{answered: map[string]bool{"n1": true}}
	require.NoError(t, n.Staleness.Compare(t.Context(), doc, nil))
	require.True(t, deleted)
}

// A check that was already running when another manager was noticed has judged outdated answers.
func TestASlowCheckDoesNotOverwriteASignOfAnotherManager(t *testing.T) {
	newerMap := &cluster.StoreOlderError{Bucket: "orders", Node: "n2"}

	t.Run("the answers were invalidated", func(t *testing.T) {
		s := checkWhile(t, func(s *Staleness) { s.Invalidate("orders") })
		assert.False(t, s.fact("orders", "n1", true).asked, "n1 must be asked again before its map is overwritten")
		assert.True(t, s.known["orders"].rival)
	})
	t.Run("another check has found a newer map", func(t *testing.T) {
		s := checkWhile(t, func(s *Staleness) {
			faster, _ := s.snapshot("orders")
			faster.hold = newerMap
			s.add("orders", faster)
		})
		assert.ErrorIs(t, s.fact("orders", "", false).err, newerMap)
	})
	t.Run("a check from before an invalidation has found a newer map", func(t *testing.T) {
		s := checkWhile(t, func(s *Staleness) {
			earlier, _ := s.snapshot("orders")
			s.Invalidate("orders")
			earlier.hold = newerMap
			s.add("orders", earlier)
		})
		assert.ErrorIs(t, s.fact("orders", "", false).err, newerMap)
	})
}

// checkWhile checks a bucket whose only node has already answered, and calls meanwhile in the
// middle of that check.
func checkWhile(t *testing.T, meanwhile func(*Staleness)) *Staleness {
	t.Helper()
	duringCheck := func() {}
	hooked := readStore{store.NewMemory(), func() { duringCheck() }}
	documents, err := store.NewBuckets(t.Context(), hooked)
	require.NoError(t, err)
	_, err = documents.Create(t.Context(), store.BucketDoc{Name: "orders", UUID: "u", VBuckets: 1, Map: vbmap.Map{{"n1"}}})
	require.NoError(t, err)
	s := New(Options{Store: hooked, Buckets: documents, Members: &catalog.Members{}}, nil).Staleness
	s.Trust("orders", "n1")
	duringCheck = sync.OnceFunc(func() { meanwhile(s) })
	require.NoError(t, s.Check(t.Context(), "orders"))
	return s
}
