package findings

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestARefusalOnlyAsksForOneNodeIfAllVBucketsHaveTheSameNodes(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", Map: vbmap.Map{{"a", "b"}, {"b", "a"}, {"c", "d"}}}
	found := Bucket{}
	for vb, chain := range doc.Map {
		found[uint16(vb)] = Finding{}.With(chain, parseEvidence(chain.Active(), []string{chain[1] + "=differs"}))
	}
	require.ErrorContains(t, found.Refusal(doc, []uint16{0, 1}), "first run shearpin keep-copy orders NODE --vbuckets 0-1")

	err := found.Refusal(doc, []uint16{0, 1, 2})
	require.ErrorIs(t, err, cluster.ErrCopiesInDoubt)
	require.ErrorContains(t, err, "first follow the advice of shearpin status")
}
