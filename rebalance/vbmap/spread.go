package vbmap

import "slices"

// Two maps that need the same copies and takeovers can take different times to reach, because a
// node takes part in only a few moves at once, and the busiest node finishes last. A node takes
// part in every move of a vbucket for which it was active, so it matters which vbuckets change. The
// code in this file shifts a planned change from one vbucket to another if that relieves busy
// nodes. The numbers of copies and takeovers stay the same.

const (
	// A move that builds a copy keeps its nodes busy much longer than one that does not.
	busyBuilding  = 20
	busySwitching = 1
	// mostSpreadWork limits the search of [plan.spreadMoves], which stops once it has examined this
	// many candidate vbuckets.
	mostSpreadWork = 1 << 21
)

// spreader tracks how much each node has to do.
type spreader struct {
	exchanges
	// source is the node that is currently active for each vbucket, or the constant nobody if there
	// is none. That node may be leaving the cluster. Such nodes have no number in the plan, so they
	// get numbers after those of the plan's nodes.
	source []int
	busy   []int64
	// on[node][role] lists the vbuckets for which the node has that role (active or replica) both
	// in the current map and in the plan.
	on [][2][]int
	// kind sorts the vbuckets into classes, by their current active and by whether their move
	// builds a copy, only changes the active, or does nothing. A search only tries one vbucket of
	// each class, and tried marks the classes that it has already tried.
	kind  []int
	tried []bool
	work  int
}

// spreadMoves evens out the work of the nodes.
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

// in returns the nodes that have a role for a vbucket.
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

// move returns the nodes that take part in the move of a vbucket, and how long it takes.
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

// pass looks for a planned change in which one node takes over another node's role (active or
// replica) for vb. It tries to make the same change to a different vbucket instead, so that the
// work is spread more evenly. It reports whether it has done so.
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

// exchange is called if the plan moves a copy of vb from the node from to the node to. It looks for
// another vbucket whose copy could move between these nodes instead, so that vb's copy can stay. It
// picks the vbucket that evens out the nodes' work best, and changes the plan. It returns false if
// no vbucket improves the balance.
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

// try evaluates moving the copy of the vbucket other instead of the copy of vb, and leaves the plan
// unchanged. It returns the change in the sum of the squares of the nodes' work, which is negative
// if the work would be spread more evenly.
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
