package vbmap

import "slices"

// exchanges has the helpers for fine-tuning a finished plan by swapping copies, and for checking
// that a swap does no harm.
//
// In a swap, node A gives its copy of one vbucket to node B, and gets B's copy of another vbucket
// in return. Both copies are actives, or both are replicas. So each node keeps the same number of
// actives and of replicas.
type exchanges struct {
	*plan
	// pairs[a] is the set of nodes to which node a replicates in the plan. Swaps may not make a
	// node replicate to any others, because that could exceed Params.MaxSlaves. The slice is nil if
	// MaxSlaves lets every node replicate to all others.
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

// isAllowed reports whether two nodes may swap their copies of two vbuckets. A swap must not raise
// the two vbuckets' total penalty for copies that share a server group: see [plan.sameGroup]. If
// Params.MaxSlaves limits replication, the swap must not add a replication between two nodes
// either.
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

// isPaired reports whether e.pairs allows the vbucket's active node to replicate to each of the
// vbucket's replicas.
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

// toBuild returns the cost of giving node a copy of vb. It is 0 if the node has a copy in the
// current map. Otherwise the copy must be built, which is slightly cheaper if the node has outdated
// data to start from.
func (p *plan) toBuild(vb, node int) int {
	switch {
	case slices.Contains(p.held[vb], node):
		return 0
	case slices.Contains(p.left[vb], node):
		return 100
	}
	return 110
}
