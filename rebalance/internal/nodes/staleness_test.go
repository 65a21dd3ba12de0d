package nodes

import (
	"context"
	"testing"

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
