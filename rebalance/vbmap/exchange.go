package vbmap

import "slices"

// exchanges checks and makes swaps in a finished plan, so that only swaps that make the plan no
// worse are used. In a swap, two nodes trade their copies of two different vbuckets: an active for
// an active, or a replica for a replica. So the number of copies on each node does not change.
type exchanges struct {
	*plan
	// pairs[a] is the set of nodes that hold replicas of node a's actives. A swap must not add a
	// node to any of these sets, so that the limit Params.MaxSlaves still holds. pairs is nil if
	// that limit allows all nodes.
	pairs []map[int]bool
}

// The roles of a copy.
const (
	activeRole = iota
	replicaRole
)

func newExchanges(p *plan) exchanges {
	e := exchanges{plan: p}
	if p.params.replicaNodes() < len(p.nodes)-1 {
		e.pairs = make([]map[int]bool, len(p.nodes))
		for node := range e.pairs {
			e.pairs[node] = map[int]bool{}
		}
		for vb, active := range p.active {
			for _, node := range p.replica[vb] {
				e.pairs[active][node] = true
			}
		}
	}
	return e
}

// isAllowed reports whether the nodes from and to can swap copies: from's copy of vb for to's copy
// of other. The swap must not worsen the separation of groups, or add replica nodes.
func (e *exchanges) isAllowed(vb, other, from, to, role int) bool {
	if e.groups == 1 && e.pairs == nil {
		return true
	}
	before := e.sameGroup(vb) + e.sameGroup(other)
	e.replaceCopy(vb, from, to, role)
	e.replaceCopy(other, to, from, role)
	allowed := e.sameGroup(vb)+e.sameGroup(other) <= before && e.isPaired(vb) && e.isPaired(other)
	e.replaceCopy(vb, to, from, role)
	e.replaceCopy(other, from, to, role)
	return allowed
}

// isPaired reports whether all replicas of a vbucket are on nodes that the node of its active may
// replicate to.
func (e *exchanges) isPaired(vb int) bool {
	return e.pairs == nil || !slices.ContainsFunc(e.replica[vb], func(node int) bool { return !e.pairs[e.active[vb]][node] })
}

func (e *exchanges) replaceCopy(vb, from, to, role int) {
	if role == activeRole {
		e.active[vb] = to
	} else {
		e.replica[vb][slices.Index(e.replica[vb], from)] = to
	}
}

// toBuild returns the cost of placing a copy of vb on node. The cost is slightly lower if node
// still has an old copy to start from.
func (p *plan) toBuild(vb, node int) int {
	switch {
	case slices.Contains(p.held[vb], node):
		return 0
	case slices.Contains(p.left[vb], node):
		return 100
	}
	return 110
}
