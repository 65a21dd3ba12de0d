package vbmap

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// shareOfFailover returns how many of a failed node's actives each other node would take over.
func shareOfFailover(m Map, failed string) map[string]int {
	shares := map[string]int{}
	for vb, chain := range Failover(m, failed) {
		if m[vb].Active() == failed {
			shares[chain.Active()]++
		}
	}
	return shares
}

func TestAFailoverIsSharedEvenlyAfterAReturn(t *testing.T) {
	for _, shape := range [][2]int{{3, 2}, {4, 2}, {4, 3}, {6, 2}} {
		p := Params{VBuckets: 256, Replicas: shape[1]}
		for i := range shape[0] {
			p.Nodes = append(p.Nodes, Node{Name: fmt.Sprint("n", i)})
		}
		first, err := Generate(p)
		require.NoError(t, err)
		p.Current, p.Past = Failover(first, "n2"), []Past{{Map: first}}
		returned, err := Generate(p)
		require.NoError(t, err)
		for _, m := range []Map{first, returned} {
			for _, node := range p.Nodes {
				shares := slices.Collect(maps.Values(shareOfFailover(m, node.Name)))
				require.Len(t, shares, shape[0]-1, "%v: %s", shape, node.Name)
				assert.LessOrEqual(t, slices.Max(shares)-slices.Min(shares), 4, "%v: %s: %v", shape, node.Name, shares)
			}
		}
		p.Current, p.Reorder = returned, true
		again, err := Generate(p)
		require.NoError(t, err)
		assert.Empty(t, Diff(returned, again), "%v", shape)
	}
}

func TestOnlyReorderChangesABalancedMapAndMovesNoData(t *testing.T) {
	p := Params{VBuckets: 60, Replicas: 2, Nodes: []Node{{Name: "a"}, {Name: "b"}, {Name: "c"}}}
	for range 20 {
		p.Current = append(p.Current, Chain{"a", "b", "c"}, Chain{"b", "a", "c"}, Chain{"c", "a", "b"})
	}
	kept, err := Generate(p)
	require.NoError(t, err)
	assert.Equal(t, p.Current, kept)

	p.Reorder = true
	ordered, err := Generate(p)
	require.NoError(t, err)
	assert.Equal(t, map[string]int{"b": 11, "c": 9}, shareOfFailover(ordered, "a"))
	for _, change := range Diff(p.Current, ordered) {
		assert.Equal(t, change.Old.Active(), change.New.Active())
		assert.ElementsMatch(t, change.Old, change.New)
	}
}

func TestAHeavierNodeIsTheFirstReplicaMoreOften(t *testing.T) {
	m, err := Generate(Params{VBuckets: 120, Replicas: 2, Nodes: []Node{{Name: "a"}, {Name: "b"}, {Name: "c", Weight: 2}}})
	require.NoError(t, err)
	assert.InDelta(t, 20, shareOfFailover(m, "a")["c"], 2)
}
