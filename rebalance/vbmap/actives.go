package vbmap

import "slices"

// placeActives chooses the active node of every vbucket. Its goals are, in order of priority:
//
//   - Each node gets its fair share of the actives, rounded down or up.
//   - As few new copies as possible have to be built.
//   - As few vbuckets as possible change their active.
func (p *plan) placeActives() {
	vbuckets, nodes := p.params.VBuckets, len(p.nodes)
	// The vertices are the nodes, the vbuckets, source, sink, and a hub called anywhere, which has
	// an edge to every node.
	anywhere := nodes + vbuckets
	source := nodes + vbuckets + 1
	sink := nodes + vbuckets + 2
	f := newFlow(nodes+vbuckets+3+p.groups, vbuckets*(3+p.replicas)+3*nodes+3*p.groups)
	p.demandActives(f, sink, sink+1)
	places := make([]int, nodes) // edges from anywhere, by node
	for node := range nodes {
		places[node] = f.connect(anywhere, node, vbuckets, 0)
	}
	offers, activeNodes := make([][]offer, vbuckets), p.activeNodes()
	order := p.randomOrder()
	for _, vb := range order {
		f.connect(source, nodes+vb, 1, 0)
		f.connect(nodes+vb, anywhere, 1, p.costOfActive(vb, nobody))
		connect := func(candidates []int) {
			for _, node := range candidates {
				if !slices.ContainsFunc(offers[vb], func(o offer) bool { return o.node == node }) {
					offers[vb] = append(offers[vb], offer{f.connect(nodes+vb, node, 1, p.costOfActive(vb, node)), node})
				}
			}
		}
		connect(p.held[vb])
		connect(p.left[vb])
		if activeNodes != nil {
			for _, node := range p.held[vb] {
				connect(activeNodes[node])
			}
		}
	}
	f.run(source, sink)

	// The solver has assigned some vbuckets to "anywhere", and has only decided how many of those
	// each node gets. List each node that many times, so that the loop below can hand out one entry
	// to each such vbucket.
	var free []int
	for node, arc := range places {
		for range f.flowOn(arc) {
			free = append(free, node)
		}
	}
	p.active = make([]int, vbuckets)
	for _, vb := range order {
		p.active[vb] = nobody
		for _, offer := range offers[vb] {
			if f.flowOn(offer.arc) > 0 {
				p.active[vb] = offer.node
			}
		}
		if p.active[vb] == nobody {
			last := len(free) - 1
			for i := last; i >= max(0, last-len(p.nodes)); i-- { // prefer one without a copy
				if !slices.Contains(p.held[vb], free[i]) {
					free[i], free[last] = free[last], free[i]
					break
				}
			}
			p.active[vb], free = free[last], free[:last]
		}
	}
}

// activeNodes returns, for each node, the nodes that may replicate to it. This is the inverse of
// p.replicaNodes. It returns nil if p.replicaNodes hasn't been filled in yet.
func (p *plan) activeNodes() [][]int {
	if p.replicaNodes == nil {
		return nil
	}
	activeNodes := make([][]int, len(p.nodes))
	for activeNode, replicaNodes := range p.replicaNodes {
		for _, replicaNode := range replicaNodes {
			activeNodes[replicaNode] = append(activeNodes[replicaNode], activeNode)
		}
	}
	return activeNodes
}

// demandActives adds the edges from the nodes to the sink of a [flow] network. Their capacities and
// costs give each node its fair share of the actives, rounded down or up. The nodes must be the
// network's first vertices.
//
// Each server group gets its fair share too, because a group with too many actives would overload
// the others with replicas. The last argument is the number of the first group's vertex.
func (p *plan) demandActives(f *flow, sink, groups int) {
	for node, share := range p.activeShare {
		to := sink
		if p.groups > 1 {
			to = groups + p.group[node]
		}
		f.connect(node, to, share, 0)
		f.connect(node, to, 1, seatTooMany)
	}
	for group, share := range p.groupShare {
		f.connect(groups+group, sink, share, 0)
		f.connect(groups+group, sink, 1, seatTooMany/4)
		f.connect(groups+group, sink, p.params.VBuckets, seatTooMany/2)
	}
}

// nobody is a placeholder for a node number, and normally means "no node". When it is passed to a
// cost function, it means "any node that has no copy of the vbucket".
const nobody = -1

// costOfActive returns the cost of making node the active of vb.
func (p *plan) costOfActive(vb, node int) int64 {
	cost := seatToBuild * int64(p.copiesToBuild(vb, node)-max(0, p.replicas+1-len(p.held[vb])))
	if node != p.was[vb] || node == nobody {
		cost += p.handover
	}
	switch {
	case node == nobody:
		cost += seatWhole
	case slices.Contains(p.left[vb], node):
	case len(p.held[vb]) <= p.replicas:
		cost += seatWhole
		// The vbucket lacks a copy, so the move already involves a node that builds one. Prefer
		// that node as the new active, since promoting a replica would involve another.
		if slices.Contains(p.held[vb], node) && node != p.was[vb] {
			cost += seatBusy
		}
	case !slices.Contains(p.held[vb], node):
		cost += seatWhole
	}
	return cost
}

// copiesToBuild returns how many new copies of vb, active and replicas together, have to be built
// if node becomes its active.
//
// Existing copies reduce that number, as long as they can stay. Once p.replicaNodes has been filled
// in, a copy can only stay as a replica if the new active is allowed to replicate to that copy's
// node.
func (p *plan) copiesToBuild(vb, node int) int {
	built, stay := 1, 0
	for _, held := range p.held[vb] {
		switch {
		case held == node:
			built--
		case p.replicaNodes == nil || (node != nobody && slices.Contains(p.replicaNodes[node], held)):
			stay++
		}
	}
	return built + max(0, p.replicas-stay)
}
