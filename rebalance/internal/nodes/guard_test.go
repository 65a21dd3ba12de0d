package nodes

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A copy from before a flush may have the highest seqno, so it must not even be read.
func TestCopiesAwaitingErasureAreNotQueried(t *testing.T) {
	documents, err := store.NewBuckets(t.Context(), store.NewMemory())
	require.NoError(t, err)
	g := New(Options{Buckets: documents}, nil).Guard
	ask := func(node string, c workercmd.Command) error { return g.Pass(t.Context(), purposeOf(c), "orders", node) }
	require.NoError(t, ask("n1", workercmd.Query{}))
	require.NoError(t, g.eraser.Begin(t.Context(), store.Erasure{Bucket: "orders", UUID: "u", Nodes: []string{"n1"}}))
	var left *erase.Error
	require.ErrorAs(t, ask("n1", workercmd.Query{}), &left)
	require.NoError(t, ask("n2", workercmd.Query{}))
	require.NoError(t, ask("n1", workercmd.EndReplications{}))
}
