package schedule

import (
	"fmt"
	"slices"
)

// Cancel drops the move of vb if it hasn't started yet, and reports whether it has dropped it.
// [Schedule.Progress] counts a cancelled move as done.
func (s *Schedule) Cancel(vb int) bool {
	isIt := func(m Move) bool { return m.VB == vb }
	if slices.ContainsFunc(s.lost, isIt) {
		s.lost = slices.DeleteFunc(s.lost, isIt)
		s.left--
		return true
	}
	for index := range s.groups {
		g := &s.groups[index]
		at, found := slices.BinarySearch(g.vbuckets, vb)
		if !found {
			continue
		}
		g.vbuckets = slices.Delete(g.vbuckets, at, at+1)
		g.moves = slices.Delete(g.moves, at, at+1)
		s.left--
		s.forget(g)
		return true
	}
	return false
}

// Tightened returns a copy of l in which BackfillsPerNode and MovesPerNode are no higher than the
// argument most. A value below 1 counts as 1. Fields that are 0 get their defaults first.
func (l Limits) Tightened(most int) Limits {
	l = l.withDefaults()
	l.BackfillsPerNode = min(l.BackfillsPerNode, max(most, 1))
	l.MovesPerNode = min(l.MovesPerNode, max(most, 1))
	return l
}

// forget updates the nodes' counters after one of the group's waiting moves has been cancelled.
func (s *Schedule) forget(g *group) {
	for _, number := range g.backfill {
		s.nodes[number].waiting--
	}
	for _, number := range []int{g.from, g.to} {
		n := &s.nodes[number]
		n.remaining--
		if g.changesActive() {
			n.handovers--
		}
	}
}

// SetLimits replaces the limits on backfills and moves, from the next [Schedule.Next] on. Moves in
// flight continue, even if they exceed the new limits. It panics if MovesPerCompaction changes,
// because the nodes are already counting down to their next compaction.
func (s *Schedule) SetLimits(limits Limits) {
	limits = limits.withDefaults()
	if limits.group() != s.limits.group() || max(0, limits.MovesPerCompaction) != max(0, s.limits.MovesPerCompaction) {
		panic(fmt.Sprintf("schedule: moves per compaction change from %d to %d", s.limits.MovesPerCompaction, limits.MovesPerCompaction))
	}
	s.limits = limits
	for number := range s.nodes {
		s.full[number] = s.nodes[number].backfills >= limits.BackfillsPerNode
	}
	s.freeAll()
}
