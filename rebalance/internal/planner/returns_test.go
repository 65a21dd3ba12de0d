package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

func TestNothingIsBuiltFromScratchHoweverFarTheRebuildHasGot(t *testing.T) {
	race.Never(t)
	for seed := range long.Choose[uint64](10, 100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		groups := 1 + rng.IntN(3)
		var nodes []cluster.Node
		for i := range 3 + rng.IntN(5) {
			nodes = append(nodes, cluster.Node{Name: fmt.Sprint("n", i), Group: fmt.Sprint(i % groups)})
		}
		p := vbmap.Params{VBuckets: 8 + rng.IntN(57), Replicas: 1 + rng.IntN(2), Nodes: Places(nodes), Seed: seed}
		before, err := vbmap.Generate(p)
		require.NoError(t, err)
		failed := store.BucketDoc{Map: vbmap.Failover(before, "n0")}
		p.Current = Fill(failed, nodes[1:], RebuildAll, Avoid{})
		p.Past = []vbmap.Past{{Map: before, Nodes: p.Nodes}}
		p.OldCopies = map[string][]uint16{}
		done := rng.Float64()
		for vb, chain := range p.Current {
			switch {
			case !before[vb].Contains("n0"):
			case rng.Float64() < done && chain[p.Replicas] != vbmap.Undefined:
				p.OldCopies["n0"] = append(p.OldCopies["n0"], uint16(vb))
			default:
				chain[p.Replicas] = "n0" // readmitted to the empty slot
			}
		}
		after, err := vbmap.Generate(p)
		require.NoError(t, err)
		for vb, chain := range after {
			require.Subset(t, slices.Concat(p.Current[vb], before[vb]), chain, "seed %d, vb %d", seed, vb)
		}
	}
}
