package vbmap

import "slices"

// A node can only take part in a few moves at once, so a rebalance lasts as long as its busiest
// node needs. A vbucket's current active takes part in every move of that vbucket. So it matters
// which vbuckets are moved, and not only how many.
//
// The code in this file spreads the work. For example, if the plan moves a replica from node A to
// node B, it may pick another of A's replicas instead, whose active is on a less busy node. The
// total numbers of new copies and takeovers don't grow.

const (
	// A move that builds a copy keeps its nodes busy much longer than one that does not.
	busyBuilding  = 20
	busySwitching = 1
	// mostSpreadWork bounds the time spent in [plan.spreadMoves]. Its search stops after it has
	// looked at this many vbuckets in total.
	mostSpreadWork = 1 << 21
)

// spreader is the state of [plan.spreadMoves]. It estimates how long the planned moves will keep
// each node busy.
type spreader struct {
	exchanges
	// source[vb] is the number of the vbucket's current active node, or -1 (the constant nobody) if
	// it has none. Nodes that are leaving have no number in the plan, but still have work to do. So
	// the spreader gives them numbers of its own, from len(s.nodes) upwards.
	source []int
	busy   []int64
	// on[node][role] lists the vbuckets whose active or replica (depending on role) is on the node
	// now, and stays there under the plan.
	on [][2][]int
	// kind[vb] is the same for vbuckets that have the same current active and the same type of
	// move: building a copy, only changing the active, or none. When [spreader.exchange] looks for
	// another vbucket to move, it only tries one of each kind.
	//
	// tried[k] is true if the current call of exchange has already tried kind k.
	kind  []int
	tried []bool
	work  int
}

// spreadMoves shortens the rebalance by spreading its moves more evenly over the nodes. It changes
// which vbuckets move, but not how many copies each node ends up with.
func (p *plan) spreadMoves() {
	if p.params.Current == nil {
		return
	}
	s := newSpreader(p)
	order := p.randomOrder()
	for better := true; better && s.work > 0; {
		better = false
		for _, vb := range order {
			for role := range 2 {
				better = s.pass(vb, role) || better
			}
		}
	}
}

func newSpreader(p *plan) *spreader {
	s := &spreader{
		exchanges: newExchanges(p), source: make([]int, p.params.VBuckets), on: make([][2][]int, len(p.nodes)), work: mostSpreadWork,
	}
	leaving := map[string]int{}
	for vb := range s.source {
		s.source[vb] = nobody
		name := p.params.Current[vb].Active()
		if name == Undefined {
			continue
		}
		node, ok := p.numbers[name]
		if !ok {
			if node, ok = leaving[name]; !ok {
				node = len(p.nodes) + len(leaving)
				leaving[name] = node
			}
		}
		s.source[vb] = node
	}
	s.busy = make([]int64, len(p.nodes)+len(leaving))
	s.kind, s.tried = make([]int, len(s.source)), make([]bool, 3*len(s.busy)+3)
	for vb := range s.source {
		s.count(vb, 1)
		for role := range 2 {
			for _, node := range s.in(vb, role) {
				if s.hadRole(vb, role, node) {
					s.on[node][role] = append(s.on[node][role], vb)
				}
			}
		}
	}
	return s
}

// in returns the nodes on which the plan puts vb's active or its replicas, depending on the role.
// The slice aliases the plan, so writing to it changes the plan.
func (s *spreader) in(vb, role int) []int {
	if role == activeRole {
		return s.active[vb : vb+1]
	}
	return s.replica[vb]
}

// hadRole reports whether node already had role for vb, so that giving it that role costs nothing.
func (s *spreader) hadRole(vb, role, node int) bool {
	if role == activeRole {
		return s.was[vb] == node
	}
	return s.was[vb] != node && slices.Contains(s.held[vb], node)
}

// move estimates the work of moving vb as planned. The nodes that take part are returned in
// nodes[:n]. The last result is a relative measure of how long the move keeps each of them busy.
func (s *spreader) move(vb int) (nodes [5]int, n int, time int64) {
	add := func(node int) {
		nodes[n] = node
		n++
	}
	if s.source[vb] != nobody {
		add(s.source[vb])
	}
	if s.active[vb] != s.source[vb] {
		add(s.active[vb])
		time = busySwitching
	}
	if !slices.Contains(s.held[vb], s.active[vb]) {
		time = busyBuilding
	}
	for _, node := range s.replica[vb] {
		if !slices.Contains(s.held[vb], node) {
			add(node)
			time = busyBuilding
		}
	}
	return nodes, n, time
}

func (s *spreader) count(vb int, sign int64) {
	nodes, n, time := s.move(vb)
	for _, node := range nodes[:n] {
		s.busy[node] += sign * time
	}
	s.kind[vb] = 3 * (s.source[vb] + 1)
	switch time {
	case busyBuilding:
		s.kind[vb]++
	case busySwitching:
		s.kind[vb] += 2
	}
}

// pass checks whether the plan moves vb's active or one of its replicas (depending on role) from
// one node to another. If so, it looks for a different vbucket to move between those nodes instead,
// one that spreads the work more evenly. It reports whether it has changed the plan.
func (s *spreader) pass(vb, role int) bool {
	if s.work <= 0 {
		return false
	}
	for place, to := range s.in(vb, role) {
		if s.hadRole(vb, role, to) {
			continue
		}
		for _, from := range s.held[vb] {
			if !s.hadRole(vb, role, from) || slices.Contains(s.in(vb, role), from) ||
				s.active[vb] == from || slices.Contains(s.replica[vb], from) {
				continue
			}
			if s.exchange(vb, place, role, from, to) {
				return true
			}
		}
	}
	return false
}

// exchange looks for a better alternative to one planned move, which takes a copy of vb from one
// node to another. The alternative leaves that copy where it is, and moves a different vbucket
// between the same two nodes.
//
// It picks the vbucket that spreads the nodes' work most evenly, and updates the plan. It returns
// false if no vbucket is an improvement.
func (s *spreader) exchange(vb, place, role, from, to int) bool {
	best, least := -1, int64(0)
	build := s.toBuild(vb, to)
	clear(s.tried)
	for i, other := range s.on[from][role] {
		s.work--
		kind := s.kind[other]
		if s.tried[kind] || other == vb || s.active[other] == to || slices.Contains(s.replica[other], to) || s.toBuild(other, to) > build {
			continue
		}
		theirs := slices.Index(s.in(other, role), from)
		if change := s.try(vb, place, other, theirs, role, from, to); change >= least || s.isAllowed(other, vb, from, to, role) {
			s.tried[kind] = true
			if change < least {
				best, least = i, change
			}
		}
	}
	if best < 0 {
		return false
	}
	other := s.on[from][role][best]
	s.replace(vb, place, other, slices.Index(s.in(other, role), from), role, from, to)
	s.on[from][role][best] = vb
	return true
}

func (s *spreader) replace(vb, place, other, theirs, role, from, to int) {
	s.count(vb, -1)
	s.count(other, -1)
	s.in(vb, role)[place], s.in(other, role)[theirs] = from, to
	s.count(vb, 1)
	s.count(other, 1)
}

// try rates one alternative for [spreader.exchange], without changing the plan: the planned move of
// vb is cancelled, and another vbucket moves between the same two nodes instead.
//
// The result is negative if that would spread the nodes' work more evenly, and the lower the
// better.
func (s *spreader) try(vb, place, other, theirs, role, from, to int) int64 {
	var nodes [20]int
	var before [20]int64
	n := 0
	note := func(vb int) {
		moving, m, _ := s.move(vb)
		for _, node := range moving[:m] {
			if !slices.Contains(nodes[:n], node) {
				nodes[n], before[n] = node, s.busy[node]
				n++
			}
		}
	}
	note(vb)
	note(other)
	s.in(vb, role)[place], s.in(other, role)[theirs] = from, to
	note(vb)
	note(other)
	s.in(vb, role)[place], s.in(other, role)[theirs] = to, from
	s.replace(vb, place, other, theirs, role, from, to)
	change := int64(0)
	for i, node := range nodes[:n] {
		change += s.busy[node]*s.busy[node] - before[i]*before[i]
	}
	s.replace(vb, place, other, theirs, role, to, from)
	return change
}
