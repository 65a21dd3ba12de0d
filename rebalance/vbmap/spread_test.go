package vbmap

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/test/long"
)

// busiest returns the number of moves with a new copy that the busiest node takes part in, and the
// average over all nodes that were active or get a copy.
func busiest(current, m Map, nodes []Node) (most int, least float64) {
	busy, sum := map[string]int{}, 0
	for _, change := range Diff(current, m) {
		built := Moving(Map{change.Old}, Map{change.New}).NewCopies
		if built == 0 {
			continue
		}
		involved := []string{change.Old.Active()}
		for position, node := range change.New.Members() {
			if !slices.Contains(involved, node) && (position == 0 || !change.Old.Contains(node)) {
				involved = append(involved, node)
			}
		}
		for _, node := range involved {
			busy[node]++
		}
		sum += built
		if slices.Contains(namesOf(nodes), change.Old.Active()) {
			sum++
		}
	}
	for _, node := range nodes {
		most = max(most, busy[node.Name])
	}
	return most, float64(sum) / float64(len(nodes))
}

// The last node to finish decides how long a rebalance takes. So when nodes leave, the remaining
// ones get about equal shares of the work.
func TestMovesAreSpreadOverTheNodes(t *testing.T) {
	for _, test := range []struct{ vbuckets, replicas, before, after int }{
		{256, 1, 3, 2}, {1024, 1, 7, 5}, {512, 2, 6, 5}, {1024, 1, 12, 9}, {256, 1, 10, 6}, {1024, 1, 20, 15}, // with replica nodes
	} {
		t.Run(fmt.Sprintf("%+v", test), func(t *testing.T) {
			p := Params{VBuckets: test.vbuckets, Replicas: test.replicas, Nodes: named(0, test.before)}
			p.Current = generate(t, p)
			p.Nodes, p.Seed = named(0, test.after), 1
			most, least := busiest(p.Current, generate(t, p), p.Nodes)
			assert.LessOrEqual(t, float64(most), 1.2*least)
		})
	}
}

// The same holds if a few nodes have too many copies. They have more to do than the others in any
// case, but not everything that could be left to them: if two copies of a vbucket have to go, they
// go in one move.
func TestRepairIsSpreadOverTheNodes(t *testing.T) {
	p := Params{VBuckets: 256, Replicas: 1, Nodes: named(0, 8)}
	p.Current = generate(t, p)
	rng := rand.New(rand.NewPCG(1, 1))
	for vb := 0; vb < 256; vb += 3 {
		order := rng.Perm(4)
		p.Current[vb] = Chain{p.Nodes[order[0]].Name, p.Nodes[order[1]].Name}
	}
	most, least := busiest(p.Current, generate(t, p), p.Nodes)
	assert.LessOrEqual(t, float64(most), 1.5*least)
}

// Without spreadMoves the busiest nodes of these clusters have 326 moves in all.
func TestChangesGoToVBucketsThatRelieveBusyNodes(t *testing.T) {
	long.Only(t)
	sum := 0
	for seed := range uint64(20) {
		p := Params{VBuckets: 256, Replicas: 1, Nodes: named(0, 10), Seed: seed}
		p.Current = generate(t, p)
		rng := rand.New(rand.NewPCG(seed, 1))
		for vb := 0; vb < 256; vb += 4 {
			order := rng.Perm(6)
			p.Current[vb] = Chain{p.Nodes[order[0]].Name, p.Nodes[order[1]].Name}
		}
		most, _ := busiest(p.Current, generate(t, p), p.Nodes)
		sum += most
	}
	assert.LessOrEqual(t, sum, 290)
}
