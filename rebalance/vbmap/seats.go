package vbmap

import (
	"cmp"
	"slices"
)

// These are the costs of placing one copy on one node, in the [flow] networks that place the
// actives, alone or together with the replicas. The costs are far apart, so that they act as
// priorities: saving several smaller costs doesn't make up for a larger one.
const (
	// seatBusy breaks ties in favour of moves that involve fewer nodes. It is the cost of promoting
	// an existing replica, when the move builds a new copy that could become the active instead.
	seatBusy = 1
	// seatWhole is an extra cost for a copy that must be built from scratch, because the node has
	// no outdated data of the vbucket. It comes on top of seatToBuild.
	seatWhole = int64(1) << 10
	// seatHandover is the normal cost of changing a vbucket's active. A higher cost replaces it if
	// server groups or Params.MaxSlaves restrict where copies may go: see [handoverInGroups] for
	// the reason.
	seatHandover = int64(1) << 20
	// Building a copy.
	seatToBuild = int64(1) << 32
	// seatTooMany is the cost of overloading a node. It is charged for a copy beyond the node's
	// fair share, rounded down.
	seatTooMany = int64(1) << 44
	// seatActiveTooMany is like seatTooMany, but for an active beyond the node's fair share. It is
	// higher, because balancing the actives matters more than balancing the replicas.
	seatActiveTooMany = int64(1) << 50
	// seatSameGroup is the cost of putting a second copy of a vbucket in the same server group.
	seatSameGroup = int64(1) << 56
)

// seats is a flow network that assigns the copies of vbuckets to nodes. Each unit of flow is one
// copy, and travels from a vbucket to a node.
//
// A vbucket has a direct edge to each node that already has its data. All other nodes of a server
// group would cost the same, so they can share a single edge, to a vertex called the group's hub.
// The copies that flow through a hub are assigned to particular nodes afterwards.
type seats struct {
	*plan
	f            *flow
	source, sink int
	// vertices is the number of vertices in use.
	vertices int
	// size is the number of nodes in each group.
	size []int
}

// row is a set of destination vertices in a [seats] network. A network that places actives and
// replicas separately has one row for each. A row has one vertex for each node. It also has a hub
// vertex for each server group, which passes copies on to any node of that group.
type row struct {
	// These are the first vertex numbers of two ranges. The vertex of node n is r.node+n. The hub
	// vertex of server group g is r.hub+g.
	node, hub int
	// entry[n] identifies the edge that leads to node n from its server group's shared vertex (see
	// [seats]). Its flow is the number of copies that reach the node by that route.
	entry []int
	// offers[vb] lists the places where a copy of the vbucket could go, each with the edge whose
	// flow shows whether it did.
	offers [][]offer
}

// offer is a possible destination for a copy of a vbucket, together with the edge that leads there.
// The destination is normally a node number. A negative value, -1-g, means any node of server group
// g.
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

// demand adds the edges from the nodes to the sink. Their capacities and costs steer each node
// towards its fair share of the actives and of the replicas, rounded down or up.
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

// costOfCopy returns the cost of giving node a copy of vb. That is free if the node has one in the
// current map. Otherwise the copy must be built, which is cheaper if the node has outdated data to
// start from.
func (s *seats) costOfCopy(vb, node int) int64 {
	switch {
	case slices.Contains(s.held[vb], node):
		return 0
	case slices.Contains(s.left[vb], node):
		return seatToBuild
	}
	return seatToBuild + seatWhole
}

// offer adds edges to the [flow] network that let copies of vb go from the given vertex to the
// nodes of one server group. The callback returns the cost for each node.
func (s *seats) offer(r *row, vb, from, group, most int, cost func(node int) int64) {
	if most > 1 {
		for node, other := range s.group {
			if other == group {
				r.offers[vb] = append(r.offers[vb], offer{s.f.connect(from, r.node+node, 1, cost(node)), node})
			}
		}
		return
	}
	// The group gets at most one copy of vb, so the nodes without its data can share one edge of
	// the flow network: see [seats]. With several copies, the shared edge could lead two of them to
	// the same node.
	for _, some := range [2][]int{s.held[vb], s.left[vb]} {
		for _, node := range some {
			if s.group[node] == group {
				r.offers[vb] = append(r.offers[vb], offer{s.f.connect(from, r.node+node, 1, cost(node)), node})
			}
		}
	}
	r.offers[vb] = append(r.offers[vb], offer{s.f.connect(from, r.hub+group, 1, cost(nobody)), -1 - group})
}

// chosenNodes returns the nodes that get a copy of each vbucket, according to one [row] of the
// solved [seats] network.
//
// The solver assigns some copies to a server group as a whole, and only says how many of them each
// node gets. chosenNodes deals those out to the nodes in turn, visiting the vbuckets in the given
// order.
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

// interleave returns the order in which a server group's nodes get the copies that [seats] has
// assigned to the group as a whole. Each node appears once for each such copy, at even intervals.
// For example, if node A gets two copies and node B one, the result is A, B, A.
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
