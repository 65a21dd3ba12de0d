package planner

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

func TestFillOnlyAddsReplicas(t *testing.T) {
	race.Never(t)
	rng := seeds.Rand()
	for range long.Choose(5, 100) {
		var members []cluster.Node
		replicas, groups := 1+rng.IntN(2), 3+rng.IntN(2)
		for i := range 2 * groups {
			members = append(members, cluster.Node{Name: fmt.Sprint("n", i), Group: fmt.Sprint(i % groups)})
		}
		m, err := vbmap.Generate(vbmap.Params{VBuckets: 256, Replicas: replicas, Nodes: Places(members), Seed: rng.Uint64()})
		require.NoError(t, err)
		m = vbmap.Failover(m, "n0")
		before := m.Clone()
		filled := Fill(store.BucketDoc{Map: m}, append(members[1:], cluster.Node{Name: "new", Group: "new"}), RebuildAll, Avoid{})
		require.Equal(t, before, m)
		copies, passedOver := map[string]int{}, map[string]bool{}
		for vb, chain := range filled {
			had := m[vb].Members()
			require.Equal(t, had, chain.Members()[:len(had)])
			used := map[string]bool{}
			for _, name := range chain {
				i := slices.IndexFunc(members, func(n cluster.Node) bool { return n.Name == name })
				require.Positive(t, i, "%q is no remaining member with copies", name)
				used[members[i].Group] = true
				copies[name]++
			}
			require.Len(t, used, replicas+1, "the groups of %v", chain)
			for _, n := range members[1:] {
				if len(had) < len(chain) && !used[n.Group] {
					passedOver[n.Name] = true
				}
			}
		}
		for i := 1; i < groups; i++ {
			assert.InDelta(t, copies[members[i].Name], copies[members[i+groups].Name], 4, "group %d in %v", i, copies)
		}
		// A group that was never passed over can't catch up with the others.
		most := slices.Max(slices.Collect(maps.Values(copies)))
		for name := range passedOver {
			assert.LessOrEqual(t, most-copies[name], 4, "%s in %v", name, copies)
		}
	}
}

func TestFillPrioritizesChainsThatCannotAcceptDurableWrites(t *testing.T) {
	members := []cluster.Node{{Name: "a"}, {Name: "b"}, {Name: "c", Weight: 9}, {Name: "d"}}
	m := vbmap.Map{{"a", "", ""}, {"b", "c", ""}, {"", "", ""}, {"d", "c", "b"}}
	assert.Equal(t, vbmap.Map{{"a", "c", "d"}, {"b", "c", ""}, {"", "", ""}, {"d", "c", "b"}},
		Fill(store.BucketDoc{Map: m}, members, RebuildDurable, Avoid{}))
}

func TestLeavingNodeGetsReplicasOnlyAsLastResort(t *testing.T) {
	doc := store.BucketDoc{Map: vbmap.Map{{"n0", ""}, {"n1", "n0"}, {"n1", "n2"}}}
	replica := func(avoid Avoid) string {
		return Fill(doc, []cluster.Node{{Name: "n0"}, {Name: "n1"}, {Name: "n2"}}, RebuildAll, avoid)[0][1]
	}
	assert.Equal(t, "n2", replica(Avoid{}), "it has the fewest copies")
	assert.Equal(t, "n1", replica(Avoid{Leaving: []string{"n2"}}))
	assert.Equal(t, "n2", replica(Avoid{Leaving: []string{"n2"}, Nodes: map[string][]string{doc.Name: {"n1"}}}))
}

func TestARebuildLeavesRoomForItsLastReplica(t *testing.T) {
	doc := store.BucketDoc{Map: vbmap.Map{{"c", ""}, {"a", "c"}, {"d", ""}, {"b", "a"}}}
	filled := Fill(doc, []cluster.Node{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}, RebuildAll, Avoid{})
	assert.Equal(t, vbmap.Map{{"c", "d"}, {"a", "c"}, {"d", "b"}, {"b", "a"}}, filled, "each node has two copies")
}

func TestRebuildUsesEmptyBucketServerButNotNewlyAddedNode(t *testing.T) {
	doc := store.BucketDoc{Map: vbmap.Map{{"a", ""}, {"b", "a"}}, Servers: []string{"a", "b", "empty"}}
	filled := Fill(doc, []cluster.Node{{Name: "new"}, {Name: "a"}, {Name: "b"}, {Name: "empty"}}, RebuildAll, Avoid{})
	assert.Equal(t, vbmap.Chain{"a", "empty"}, filled[0])
}
