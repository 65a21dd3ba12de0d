package janitor

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The files in testdata are the first formats, with every field set. Never change them.

func TestStoredDivergenceMarkersCanBeRead(t *testing.T) {
	text, err := os.ReadFile("testdata/diverged.json")
	require.NoError(t, err)
	kept := store.NewMemory()
	defer kept.Close()
	_, err = kept.CompareAndSet(t.Context(), "diverged/orders", text, 0)
	require.NoError(t, err)
	marks, err := saver{&Parts{Store: kept}}.Marks(t.Context(), "orders")
	require.NoError(t, err)
	tail := workercmd.Tail{VB: 7, UUID: 18446744073709551557, From: 10, To: 12, Open: true}
	assert.Equal(t, []diverged.Mark{{Node: "n1", Tail: tail, High: 13, Saved: true}}, marks)
}

func TestStoredNodeReturnsAndSavedChangesRoundTrip(t *testing.T) {
	text, err := os.ReadFile("testdata/cluster.json")
	require.NoError(t, err)
	var doc catalog.ClusterDocument
	require.NoError(t, json.Unmarshal(text, &doc))
	again, err := json.Marshal(doc)
	require.NoError(t, err)
	assert.JSONEq(t, string(text), string(again))
}
