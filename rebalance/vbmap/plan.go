package vbmap

import (
	"cmp"
	"math/rand/v2"
	"slices"
)

// plan is a vbucket map under construction. It refers to nodes by number. The numbers are assigned
// at random for each plan, so that no node is favoured because of its name.
//
// A plan is normally built in three steps:
//
//   - Choose each vbucket's active.
//   - Choose, for each node, the set of nodes to which it may replicate (its "replica nodes").
//   - Place each vbucket's replicas on the replica nodes of its active.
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

	// held[vb] lists the nodes that have a copy of the vbucket in the current map, in chain order.
	// was[vb] is the vbucket's current active, or -1 if it has none. Both ignore the nodes that are
	// leaving the cluster.
	held [][]int
	was  []int
	// left lists, for each vbucket, the returning nodes that may still have an old copy of it.
	// These nodes aren't in its current chain.
	left [][]int

	// These fields are the plan's result. active[vb] is the node that gets the vbucket's active,
	// and replica[vb] lists the nodes that get its replicas. replicaNodes[n] lists the nodes to
	// which node n may replicate.
	active       []int
	replicaNodes [][]int
	replica      [][]int
	// share, activeShare and groupShare are the targets for a balanced map. Node n should have
	// share[n] replicas and activeShare[n] actives, both rounded down. Server group g should have
	// groupShare[g] actives. groupShare is nil if there is only one group.
	share, activeShare, groupShare []int
	// exact[n] is true if node n's target number of replicas is a whole number, so that share[n]
	// wasn't rounded.
	exact []bool
	// handover is the cost of changing a vbucket's active, in the minimum-cost flow problems that
	// place the copies.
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

// read fills in p.held and p.was, which say where the given map has each vbucket's copies and its
// active. It skips the nodes that are leaving the cluster.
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

// chains converts the finished plan to a [Map], and decides the order of the replicas in each
// chain.
//
// Existing copies come first and keep their order, so that a chain isn't changed needlessly. New
// replicas follow. They are ordered so that each node is the first replica about equally often,
// which leaves little to do for [Params.evenOutOrder].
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
