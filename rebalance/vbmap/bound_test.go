package vbmap

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// clusters is how many random clusters are planned and compared with the bound.
var clusters = flag.Int("clusters", 60, "how many random clusters TestMapCostIsNearTheLowerBound plans")

// A lower bound for the number of copies in any map, found without making one. Give every node a
// price for holding a copy. Then the cheapest chain of each vbucket can be found separately.
// Whatever the prices are, the cost of these chains, minus the prices of the copies that the nodes
// must hold, is at most the cost of any balanced map. Better prices only tighten the bound.
type bound struct {
	p      Params
	copies int
	// group has the group number of each node, groups the number of groups.
	group  []int
	groups int
	// least and most limit the number of copies of each node.
	least, most []float64
	price       []float64
}

// leastCopies is the bound for maps that give the nodes of a group as many actives and replicas as
// m does, or one more or less if they do not all have the same.
func leastCopies(p Params, m Map) int {
	b := bound{p: p, copies: min(p.Replicas+1, len(p.Nodes)), price: make([]float64, len(p.Nodes))}
	numbers, stats := map[string]int{}, m.Stats(namesOf(p.Nodes)...)
	for _, node := range p.Nodes {
		if _, ok := numbers[node.Group]; !ok {
			numbers[node.Group] = len(numbers)
		}
		b.group = append(b.group, numbers[node.Group])
		fewest, largest := math.MaxInt, 0
		for _, other := range p.Nodes {
			if other.Group == node.Group {
				fewest, largest = min(fewest, stats.Nodes[other.Name].Replicas), max(largest, stats.Nodes[other.Name].Replicas)
			}
		}
		v, n := p.VBuckets, len(p.Nodes)
		b.least, b.most = append(b.least, float64(v/n+fewest)), append(b.most, float64((v+n-1)/n+largest))
	}
	b.groups = len(numbers)
	best := 0.0
	for round := range 150 {
		value, wanted := b.value()
		best = max(best, value)
		step := 2 / (2 + float64(round)) / float64(p.VBuckets) * float64(len(p.Nodes))
		for node, n := range wanted {
			switch { // nodes that are chosen too rarely get a higher price
			case n < b.least[node]:
				b.price[node] += step * (b.least[node] - n)
			case n > b.most[node]:
				b.price[node] -= step * (n - b.most[node])
			case b.price[node] > 0:
				b.price[node] -= min(b.price[node], step*(n-b.least[node]))
			default:
				b.price[node] += min(-b.price[node], step*(b.most[node]-n))
			}
		}
	}
	return int(math.Ceil(best - 1e-6))
}

// value is the bound for the current prices, and how often each node was chosen.
func (b *bound) value() (value float64, wanted []float64) {
	wanted = make([]float64, len(b.price))
	for node, price := range b.price {
		value += price * b.least[node]
		if price < 0 {
			value += price * (b.most[node] - b.least[node])
		}
	}
	costs, order := make([]float64, len(b.price)), make([]int, len(b.price))
	for vb := range b.p.VBuckets {
		for node := range costs {
			order[node], costs[node] = node, -b.price[node]
			if !b.p.Current[vb].Contains(b.p.Nodes[node].Name) {
				costs[node]++
			}
		}
		slices.SortStableFunc(order, func(x, y int) int { return cmp.Compare(costs[x], costs[y]) })
		for _, node := range b.chain(order) {
			value += costs[node]
			wanted[node]++
		}
	}
	return value, wanted
}

// chain takes the first nodes in the given order that are in different groups and then, if there
// are more copies than groups, the first of the others.
func (b *bound) chain(order []int) []int {
	var chosen, others []int
	seen := make([]bool, b.groups)
	for _, node := range order {
		if !seen[b.group[node]] {
			seen[b.group[node]] = true
			chosen = append(chosen, node)
		} else {
			others = append(others, node)
		}
	}
	return append(chosen, others...)[:b.copies]
}

// randomCluster is a cluster whose nodes or groups have changed, or whose map is in disorder.
func randomCluster(rng *rand.Rand) (p Params, what string) {
	n := 2 + rng.IntN(9)
	p = Params{VBuckets: []int{32, 64, 100, 128, 256}[rng.IntN(5)], Replicas: rng.IntN(3), Nodes: named(0, n+1), Seed: rng.Uint64()}
	groups := 1 + rng.IntN(4)
	for i := range p.Nodes {
		p.Nodes[i].Group = fmt.Sprint("group ", rng.IntN(groups))
	}
	before := p
	before.Nodes = p.Nodes[:n]
	current, err := Generate(before)
	if err != nil {
		panic(err)
	}
	p.Current = current
	changes := []string{"joins", "leaves", "takes a place", "changes its group", "is failed over", "mess"}
	change := rng.IntN(len(changes))
	switch change {
	case 1:
		p.Nodes = p.Nodes[1:n]
	case 2:
		p.Nodes = p.Nodes[1:]
	case 3:
		p.Nodes = slices.Clone(p.Nodes[:n])
		p.Nodes[0].Group = p.Nodes[n-1].Group
	case 4:
		p.Nodes, p.Current = p.Nodes[1:n], Failover(current, p.Nodes[0].Name)
	case 5:
		p.Nodes = p.Nodes[:n]
		for vb := range p.Current {
			if rng.IntN(3) == 0 {
				for i, node := range rng.Perm(n)[:len(current[vb].Members())] {
					p.Current[vb][i] = p.Nodes[node].Name
				}
			}
		}
	}
	return p, fmt.Sprintf("%d vbuckets, %d replicas, %d nodes in up to %d groups: %s", p.VBuckets, p.Replicas, n, groups, changes[change])
}

// Generated maps need hardly more copies than any map must.
func TestMapCostIsNearTheLowerBound(t *testing.T) {
	long.Only(t)
	t.Parallel()
	copies, least, far := 0, 0, 0
	for seed := range *clusters {
		p, what := randomCluster(rand.New(rand.NewPCG(uint64(seed), 1)))
		m := generate(t, p)
		require.LessOrEqual(t, m.Stats(namesOf(p.Nodes)...).ActiveRange(), 1, what)
		cost, bound := Moving(p.Current, m).NewCopies, leastCopies(p, m)
		require.GreaterOrEqual(t, cost, bound, "%s: a bound that can be beaten is none", what)
		copies, least = copies+cost, least+bound
		if cost > bound+bound/10+2 {
			far++
			t.Logf("%s: %d copies, bound %d", what, cost, bound)
		}
	}
	t.Logf("%d copies, bound %d: %.3f ×", copies, least, float64(copies)/float64(least))
	assert.LessOrEqual(t, float64(copies), 1.03*float64(least))
	assert.LessOrEqual(t, far, *clusters/20)
}

// The bound is useful: where the best map is known, the bound is close to its cost.
func TestTheLowerBoundIsNearTheOptimum(t *testing.T) {
	best, least := 0, 0
	for seed := range uint64(60) {
		rng := rand.New(rand.NewPCG(seed, 2))
		n := 2 + rng.IntN(2)
		p := Params{VBuckets: 4 + rng.IntN(2), Replicas: rng.IntN(2), Nodes: named(0, n), Seed: seed}
		chains := everyChain(namesOf(named(rng.IntN(2), n)), p.Replicas+1)
		for range p.VBuckets {
			p.Current = append(p.Current, chains[rng.IntN(len(chains))])
		}
		cost, bound := cheapest(p).NewCopies, leastCopies(p, generate(t, p))
		require.LessOrEqual(t, bound, cost)
		best, least = best+cost, least+bound
	}
	t.Logf("best %d, bound %d", best, least)
	assert.GreaterOrEqual(t, 10*least, 9*best)
}
