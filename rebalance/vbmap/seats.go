package vbmap

import (
	"cmp"
	"slices"
)

// These are the costs of placing one copy, in the flow networks that place actives, or actives and
// replicas together. They are far apart so that they act as priorities: no change to a placement
// can make up for one cost by saving several smaller ones.
const (
	// seatBusy is the cost of a choice of active that involves one more node in the vbucket's move
	// than necessary.
	seatBusy = 1
	// seatWhole is added to seatToBuild if the node has no old copy of the vbucket to start from.
	seatWhole = int64(1) << 10
	// seatHandover is the cost of changing a vbucket's active. If server groups or Params.MaxSlaves
	// restrict the placement, a higher cost is used instead: see [handoverInGroups].
	seatHandover = int64(1) << 20
	// Building a copy.
	seatToBuild = int64(1) << 32
	// seatTooMany is the cost of giving a node one copy more than its share, which is the number
	// that it should have, rounded down.
	seatTooMany = int64(1) << 44
	// seatActiveTooMany is the cost of giving a node one active more than its rounded-down share.
	// It is higher than seatTooMany, because balancing the actives matters more than balancing the
	// replicas.
	seatActiveTooMany = int64(1) << 50
	// The cost of sharing a group with another copy although another group has none.
	seatSameGroup = int64(1) << 56
)

// seats is a flow network from vbuckets to nodes. A node that already has a copy is connected
// directly. For copies that must be built, all nodes of a group are equivalent, so they share one
// vertex, the group's hub, and the actual nodes are assigned afterwards.
type seats struct {
	*plan
	f            *flow
	source, sink int
	// vertices is the number of vertices in use.
	vertices int
	// size is the number of nodes in each group.
	size []int
}

// row is the part of a [seats] network that receives one kind of copy, such as the actives or the
// replicas. It has a vertex for each node, and a hub vertex for each server group.
type row struct {
	// Node n has the vertex node+n, and the hub of server group g has the vertex hub+g.
	node, hub int
	// entry[n] is the edge from the hub of node n's server group to node n. Its flow is the number
	// of copies that the node gets through the hub.
	entry []int
	// offers has the edges that can carry a copy, by vbucket.
	offers [][]offer
}

// offer is an edge to a node or to a group's hub. For a hub, the field node holds -1 minus the
// group's number.
type offer struct{ arc, node int }

func newSeats(p *plan, rows, edges int) *seats {
	vbuckets, nodes := p.params.VBuckets, len(p.nodes)
	s := &seats{plan: p, source: 0, sink: 1, vertices: 2, size: p.groupSums().size}
	most := 2 + rows*(nodes+p.groups) + vbuckets*(rows+p.groups)
	s.f = newFlow(most, edges)
	return s
}

func (s *seats) vertex(n int) int {
	first := s.vertices
	s.vertices += n
	return first
}

func (s *seats) row() *row {
	r := &row{node: s.vertex(len(s.nodes)), hub: s.vertex(s.groups), offers: make([][]offer, s.params.VBuckets)}
	for node, group := range s.group {
		r.entry = append(r.entry, s.f.connect(r.hub+group, r.node+node, s.params.VBuckets, 0))
	}
	return r
}

// demand connects the nodes with the sink: each gets its share of actives and of replicas, rounded
// down or up.
func (s *seats) demand(actives, replicas *row) {
	for node := range s.nodes {
		s.f.connect(actives.node+node, s.sink, s.activeShare[node], 0)
		s.f.connect(actives.node+node, s.sink, 1, seatActiveTooMany)
		s.f.connect(replicas.node+node, s.sink, s.share[node], 0)
		for i, room := range []int{1, 1, 2, s.params.VBuckets} {
			if i > 0 || !s.exact[node] {
				s.f.connect(replicas.node+node, s.sink, room, int64(i+1)*seatTooMany)
			}
		}
	}
}

// costOfCopy is the cost of a node having a copy of a vbucket.
func (s *seats) costOfCopy(vb, node int) int64 {
	switch {
	case slices.Contains(s.held[vb], node):
		return 0
	case slices.Contains(s.left[vb], node):
		return seatToBuild
	}
	return seatToBuild + seatWhole
}

// offer adds the edges over which copies of vb can flow from the vertex from to the nodes of a
// server group. The function cost gives the cost of each edge.
//
// The argument most is how many copies of vb the group may get. If that is 1, the nodes that have
// no data of vb share a single edge to the group's hub. If it is more, every node gets its own
// edge, because the hub might pass two copies of vb to the same node.
func (s *seats) offer(r *row, vb, from, group, most int, cost func(node int) int64) {
	if most > 1 {
		for node, other := range s.group {
			if other == group {
				r.offers[vb] = append(r.offers[vb], offer{s.f.connect(from, r.node+node, 1, cost(node)), node})
			}
		}
		return
	}
	for _, some := range [2][]int{s.held[vb], s.left[vb]} {
		for _, node := range some {
			if s.group[node] == group {
				r.offers[vb] = append(r.offers[vb], offer{s.f.connect(from, r.node+node, 1, cost(node)), node})
			}
		}
	}
	r.offers[vb] = append(r.offers[vb], offer{s.f.connect(from, r.hub+group, 1, cost(nobody)), -1 - group})
}

// chosenNodes reads the result of the flow, and returns the nodes in r that get a copy of each
// vbucket.
//
// For copies that went through a group's hub, the flow only says how many each node gets.
// chosenNodes deals those nodes out to the vbuckets, which it visits in the given order. As far as
// possible, consecutive vbuckets get different nodes.
func (s *seats) chosenNodes(r *row, order []int) [][]int {
	free := make([][]int, s.groups)
	for group := range free {
		free[group] = s.interleave(r, group)
	}
	members := make([][]int, s.params.VBuckets)
	for _, vb := range order {
		for _, offer := range r.offers[vb] {
			if s.f.flowOn(offer.arc) == 0 {
				continue
			}
			node := offer.node
			if node < 0 {
				group := -1 - node
				node, free[group] = free[group][0], free[group][1:]
			}
			members[vb] = append(members[vb], node)
		}
	}
	return members
}

// interleave returns a list of the nodes of a server group, in which each node appears once for
// every copy that it has got through the group's hub. A node's entries are spread as evenly as
// possible over the list.
func (s *seats) interleave(r *row, group int) []int {
	type place struct {
		at   float64
		node int
	}
	var places []place
	for node, other := range s.group {
		if other != group {
			continue
		}
		n := s.f.flowOn(r.entry[node])
		for i := range n {
			places = append(places, place{(float64(i) + 0.5) / float64(n), node})
		}
	}
	slices.SortFunc(places, func(a, b place) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.node, b.node)) })
	nodes := make([]int, len(places))
	for i, place := range places {
		nodes[i] = place.node
	}
	return nodes
}
