package vbmap

import "slices"

// Choosing the actives before the replicas can cause needless copying. For example, a node may be
// made to build a new active, although it could have promoted one of its replicas instead.
//
// The algorithm in this file first decides which nodes hold each vbucket, and then picks one of
// them as the active. That builds as few copies as possible, but isn't always balanced, so choosing
// the actives first is tried as well. The algorithm can't honour Params.MaxSlaves, so it is only
// used if every node may replicate to all others.

// mostTogether limits the size of the maps for which [plan.placeTogether] is tried. The size is the
// number of vbuckets times the number of nodes.
const mostTogether = 1 << 18

// placeTogether builds the plan by first deciding which nodes hold each vbucket, and then picking
// one of them as the active. With server groups, it may use [plan.placeApart] instead. It returns
// false if it finds no balanced map.
//
// It doesn't try at all, and returns false, in these cases:
//
//   - There is no current map.
//   - Params.MaxSlaves doesn't let every node replicate to all others.
//   - The map is too large.
func (p *plan) placeTogether() bool {
	switch {
	case p.params.Current == nil, p.params.replicaNodes() < len(p.nodes)-1, p.params.VBuckets*len(p.nodes) > mostTogether:
		return false
	case p.groups > 1 && p.replicas < p.groups:
		return p.chooseAmong(p.placeCopiesApart()) || p.placeApart()
	case p.groups > 1:
		return p.params.VBuckets*len(p.nodes) <= mostAtOnce && p.placeApart()
	}
	return p.chooseAmong(p.placeCopies())
}

// reorient leaves each vbucket on the nodes that the plan has chosen, but decides again which of
// them is the active, so that fewer actives change. It returns false if it finds no balanced
// choice.
func (p *plan) reorient() bool {
	members := make([][]int, len(p.replica))
	for vb, nodes := range p.replica {
		members[vb] = append([]int{p.active[vb]}, nodes...)
	}
	return p.chooseAmong(members)
}

func (p *plan) chooseAmong(members [][]int) bool {
	if !p.chooseActives(members) {
		return false
	}
	p.replica = make([][]int, len(members))
	for vb, nodes := range members {
		p.replica[vb] = slices.DeleteFunc(nodes, func(node int) bool { return node == p.active[vb] })
	}
	return true
}

// placeCopies returns, by vbucket, the nodes that should have a copy.
func (p *plan) placeCopies() [][]int {
	vbuckets, copies := p.params.VBuckets, p.replicas+1
	s := newSeats(p, 1, vbuckets*(1+len(p.nodes))+3*len(p.nodes))
	r := s.row()
	for node := range p.nodes {
		s.f.connect(r.node+node, s.sink, p.activeShare[node]+p.share[node], 0)
		s.f.connect(r.node+node, s.sink, 2, seatTooMany) // one more active, one more replica
	}
	order := p.randomOrder()
	for _, vb := range order {
		here := s.vertex(1)
		s.f.connect(s.source, here, copies, 0)
		s.offer(r, vb, here, 0, copies, func(node int) int64 {
			if node == p.was[vb] && node != nobody {
				return 0
			}
			return s.costOfCopy(vb, node) + p.handover
		})
	}
	s.f.run(s.source, s.sink)
	return s.chosenNodes(r, order)
}

// placeCopiesApart returns the nodes that should hold each vbucket, all in different server groups.
// The caller then picks one of them as the active.
func (p *plan) placeCopiesApart() [][]int {
	open := make([]int, p.params.VBuckets)
	for vb := range open {
		open[vb] = nobody
	}
	// With server groups, balancing only each node's total of copies may leave no balanced choice
	// of actives. So balance the actives and the replicas separately. The roles are then dropped,
	// because the caller chooses the actives afresh.
	members, replica := p.seatApart(open)
	for vb, nodes := range replica {
		members[vb] = append(members[vb], nodes...)
	}
	return members
}

// chooseActives chooses the active of each vbucket vb among members[vb], the nodes that get a copy
// of it. The other members become replicas. It returns false if no choice gives every node its
// share of both the actives and the replicas.
func (p *plan) chooseActives(members [][]int) bool {
	vbuckets, nodes := p.params.VBuckets, len(p.nodes)
	copies := make([]int, nodes)
	for _, chosen := range members {
		for _, node := range chosen {
			copies[node]++
		}
	}
	source, sink := nodes+vbuckets, nodes+vbuckets+1
	f := newFlow(nodes+vbuckets+2+p.groups, vbuckets*(p.replicas+2)+2*nodes+3*p.groups)
	musts := make([]int, nodes)
	for node := range nodes {
		least := max(p.activeShare[node], copies[node]-p.share[node]-1)
		if p.exact[node] {
			least = max(p.activeShare[node], copies[node]-p.share[node])
		}
		most := min(p.activeShare[node]+1, copies[node]-p.share[node])
		if least > most {
			return false
		}
		musts[node] = f.connect(node, sink, least, 0)
		f.connect(node, sink, most-least, seatTooMany)
	}
	arcs := make([][]int, vbuckets)
	for _, vb := range p.randomOrder() {
		f.connect(source, nodes+vb, 1, 0)
		for _, node := range members[vb] {
			arcs[vb] = append(arcs[vb], f.connect(nodes+vb, node, 1, p.costAmong(vb, node, members[vb])))
		}
	}
	if f.run(source, sink) < vbuckets {
		return false
	}
	for _, must := range musts {
		if f.residual(must) > 0 {
			return false
		}
	}
	p.active = make([]int, vbuckets)
	for vb := range arcs {
		for i, arc := range arcs[vb] {
			if f.flowOn(arc) > 0 {
				p.active[vb] = members[vb][i]
			}
		}
	}
	return true
}

// costAmong returns the cost of making node the active of vb, once the nodes that will hold vb have
// been chosen.
//
// Keeping the current active is free, and any other choice costs a handover. If some node has to
// build a copy of vb, promoting an existing replica costs slightly more, because it involves one
// more node in the move.
func (p *plan) costAmong(vb, node int, members []int) int64 {
	if node == p.was[vb] {
		return 0
	}
	built := func(node int) bool { return !slices.Contains(p.held[vb], node) }
	switch {
	case built(node):
		return p.handover
	case slices.ContainsFunc(members, built):
		return p.handover + seatBusy
	}
	return p.handover
}
