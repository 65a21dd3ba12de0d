package vbmap

import (
	"cmp"
	"math/rand/v2"
	"slices"
)

// plan is a map under construction. Nodes are identified by numbers, which are shuffled for each
// plan so that no name is preferred. A plan is built in three steps: place the actives, choose the
// replica nodes of each active node, and place the replicas.
type plan struct {
	params Params
	rng    *rand.Rand
	// nodes is indexed by number.
	nodes   []Node
	numbers map[string]int
	// group holds each node's group number. groups is the number of groups, or 1 if
	// groups do not matter.
	group  []int
	groups int
	// replicas is the number of replicas that each vbucket gets; less than requested if there are
	// too few nodes.
	replicas int

	// held lists, for each vbucket, the nodes that have a copy and are not leaving, in the order of
	// the current chain. was holds each vbucket's current active, or -1 if there is none or it is
	// leaving.
	held [][]int
	was  []int
	// left lists, for each vbucket, the returning nodes that may still have an old copy of it.
	// These nodes aren't in its current chain.
	left [][]int

	// The results of the three steps: each vbucket's active, each node's replica nodes, and each
	// vbucket's replicas.
	active       []int
	replicaNodes [][]int
	replica      [][]int
	// activeShare and share are indexed by node. They are the number of actives and the number of
	// replicas that the node should have, both rounded down. groupShare is the number of actives
	// that each server group should have. It is nil if there is only one group.
	share, activeShare, groupShare []int
	// exact says, by node, whether its share of replicas is a whole number.
	exact []bool
	// handover is the cost that the flow networks charge for changing a vbucket's active.
	handover int64

	// kept means that the plan is the unchanged current map.
	kept bool
}

func newPlan(p Params, rng *rand.Rand) *plan {
	plan := &plan{
		params: p, rng: rng, nodes: slices.Clone(p.Nodes), replicas: min(p.Replicas, len(p.Nodes)-1),
	}
	slices.SortFunc(plan.nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	rng.Shuffle(len(plan.nodes), func(i, k int) { plan.nodes[i], plan.nodes[k] = plan.nodes[k], plan.nodes[i] })
	numbers := make(map[string]int, len(plan.nodes))
	groups := map[string]int{}
	for i, node := range plan.nodes {
		numbers[node.Name] = i
		if _, ok := groups[node.Group]; !ok {
			groups[node.Group] = len(groups)
		}
		plan.group = append(plan.group, groups[node.Group])
	}
	plan.groups = len(groups)
	plan.handover = seatHandover
	if plan.groups > 1 || p.replicaNodes() < len(p.Nodes)-1 {
		plan.handover = seatToBuild / copyInGroups * handoverInGroups
	}
	plan.numbers = numbers
	plan.read(p.Current)
	plan.setShares()
	plan.readPast()
	return plan
}

// read records the copies on nodes that stay.
func (p *plan) read(current Map) {
	p.held, p.was = make([][]int, p.params.VBuckets), make([]int, p.params.VBuckets)
	for vb := range p.held {
		p.was[vb] = -1
		if vb >= len(current) {
			continue
		}
		for position, name := range current[vb] {
			node, stays := p.numbers[name]
			if !stays || slices.Contains(p.held[vb], node) {
				continue
			}
			p.held[vb] = append(p.held[vb], node)
			if position == 0 {
				p.was[vb] = node
			}
		}
	}
}

// placeStepwise makes the plan in separate steps: it places the actives, chooses the nodes to which
// each node replicates, places the replicas, and evens them out. It always returns true.
func (p *plan) placeStepwise() bool {
	p.placeActives()
	p.chooseReplicaNodes()
	p.placeReplicas()
	p.level()
	return true
}

// weights returns each node's weight and the sum.
func (p *plan) weights() (of []int, sum int) {
	of = make([]int, len(p.nodes))
	for i, node := range p.nodes {
		of[i] = max(1, node.Weight)
		sum += of[i]
	}
	return of, sum
}

// randomOrder returns the vbuckets in random order.
func (p *plan) randomOrder() []int { return p.rng.Perm(p.params.VBuckets) }

// byActive returns, for each node, the vbuckets for which it is active.
func (p *plan) byActive() [][]int {
	vbuckets := make([][]int, len(p.nodes))
	for vb, node := range p.active {
		vbuckets[node] = append(vbuckets[node], vb)
	}
	return vbuckets
}

// chains converts the finished plan to a map. In each chain, the replicas whose nodes already had a
// copy come first, in their old order, so that a chain with the same members doesn't change. The
// new replicas follow. A failover promotes the first replica, so they are ordered to make each node
// the first replica about equally often.
func (p *plan) chains() Map {
	m := make(Map, p.params.VBuckets)
	first := make([]int, len(p.nodes))
	for vb := range m {
		replicas := slices.Clone(p.replica[vb])
		place := func(node int) int {
			if i := slices.Index(p.held[vb], node); i >= 0 {
				return i - len(p.held[vb])
			}
			return first[node]
		}
		slices.SortFunc(replicas, func(a, b int) int { return cmp.Compare(place(a), place(b)) })
		if len(replicas) > 0 {
			first[replicas[0]]++
		}
		chain := make(Chain, 0, p.params.Replicas+1)
		chain = append(chain, p.nodes[p.active[vb]].Name)
		for _, node := range replicas {
			chain = append(chain, p.nodes[node].Name)
		}
		m[vb] = chain.Aligned(p.params.Replicas + 1)
	}
	return m
}
