package vbmap

import "slices"

// placeActives gives every vbucket an active. Each node gets its share, rounded down or up. Subject
// to that constraint, it first minimises the number of copies to build, and then the number of
// actives that change.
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

	// Some vbuckets have flowed through the hub, the vertex anywhere. The flow says how many of
	// them each node gets, but not which ones. So list each node once for every such vbucket, and
	// hand these entries out below.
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

// activeNodes returns, for each node, the active nodes for which it holds replicas. It returns nil
// if replica nodes have not been chosen yet.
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

// demandActives adds the edges from the nodes to sink. Their capacities give each node its share of
// the actives, rounded down or up. The nodes must be the first vertices of f.
//
// With server groups, the edges pass through one vertex per group, and the argument groups is the
// first of these vertices. That holds each group to its share of the actives too, which matters
// because a group's actives determine how many replicas the other groups get.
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

// nobody is used in place of a node's number. It stands either for no node at all, or, when a cost
// is computed, for any node that has no copy of the vbucket.
const nobody = -1

// costOfActive returns the cost of making node the active of vb.
//
// If vb has too few copies, one has to be built in any case. If the active changes too, the cost
// favours the node that gets this new copy. Choosing a node that already has a copy would involve
// one more node in the move.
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
		if slices.Contains(p.held[vb], node) && node != p.was[vb] {
			cost += seatBusy
		}
	case !slices.Contains(p.held[vb], node):
		cost += seatWhole
	}
	return cost
}

// copiesToBuild returns how many copies of vb have to be built if node becomes its active. It
// counts the active copy, unless node already has a copy, and each replica that no existing copy
// can provide.
//
// Once the plan has chosen its replica nodes (the nodes to which each node may replicate), an
// existing copy can only serve as a replica if it is on one of the new active's replica nodes.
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
