package vbmap

import "slices"

// Placing the actives first can cost extra copies: a node may become active for a vbucket that it
// has to build, while it gives up its replica of another vbucket. The reverse order, placing copies
// first and then choosing the actives among them, builds as few copies as possible, but ignores the
// limit on replica nodes and is not always balanced. So if that limit does not matter, both orders
// are tried.

// mostTogether is the limit, in vbuckets × nodes, for trying both ways.
const mostTogether = 1 << 18

// placeTogether gives every vbucket its copies and then chooses its active among them. It returns
// false if that cannot be done evenly.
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

// reorient chooses new actives among the nodes that have copies.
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

// placeCopiesApart is like placeCopies, but puts each copy of a vbucket in a different group. The
// groups determine which nodes can hand actives to each other, so actives and replicas are placed
// separately here, even though a vbucket may then get several actives or none.
func (p *plan) placeCopiesApart() [][]int {
	open := make([]int, p.params.VBuckets)
	for vb := range open {
		open[vb] = nobody
	}
	members, replica := p.seatApart(open)
	for vb, nodes := range replica {
		members[vb] = append(members[vb], nodes...)
	}
	return members
}

// chooseActives chooses each vbucket's active among its members, so that both the actives and the
// remaining replicas are evenly spread.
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

// costAmong returns the cost of making node the active of vb, where members are the nodes that will
// have a copy.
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
