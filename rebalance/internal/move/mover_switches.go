package move

import (
	"slices"
	"time"
)

// This file lets moves switch in groups: see "Switches" in the package documentation.

const (
	// takeoversPerNode is the most takeovers that a node takes part in at a time, because they slow
	// each other down.
	takeoversPerNode = 8
	// othersPerTakeover is how many moves that keep their active may switch for each takeover that
	// a group may have. More would lengthen the pauses of the takeovers.
	othersPerTakeover = 3
	// groupPatience is how long a group waits for more moves, and for the stragglers of the
	// previous group.
	groupPatience = 100 * time.Millisecond
	// groupInterval is how long after the beginning of a group the next one stops waiting for it to
	// end, if actives move. On busy nodes, the last steps of one group slow the next one's
	// takeovers down. A group that needs longer is stuck, or waits for the network.
	groupInterval = 500 * time.Millisecond
	// finishingGroups is how many groups' moves may have been committed, but not ended, before no
	// further group begins. Durable writes to their vbuckets wait until the replicas have streams.
	finishingGroups = 2
	// After [Mover.Hurry], the number of takeovers in a group adapts to the nodes' speed, so that
	// their clients wait for about urgentPause. It never shrinks below fewestUrgent, because on
	// overloaded nodes the round trips alone take that long. More than mostUrgent would save little
	// time, and a failure would interrupt more takeovers.
	urgentPause  = 200 * time.Millisecond
	fewestUrgent = 16
	mostUrgent   = 64
)

// switches tracks the moves that have got their [Proceed].
type switches struct {
	// switching has the vbuckets whose new chains aren't in the map yet, and finishing the others.
	switching, finishing map[uint16]bool
	// since is when the next group began to wait.
	since time.Time
	// latest is the group that has begun last, at the time began.
	latest []uint16
	began  time.Time
	// urgent is nil until [Mover.Hurry] is called.
	urgent *urgentGroups
}

func (s *switches) has(vb uint16) bool { return s.switching[vb] || s.finishing[vb] }

// Switched records that the map has the new chains of some moves, so that more takeovers may begin.
func (m *Mover) Switched(vbs ...uint16) []MoverEffect {
	for _, vb := range vbs {
		if m.switches.switching[vb] {
			delete(m.switches.switching, vb)
			m.switches.finishing[vb] = true
		}
	}
	return m.next()
}

// nextSwitches lets the next group of ready moves switch, oldest first, unless it has to wait.
func (m *Mover) nextSwitches() (effects []MoverEffect) {
	s, most, perNode := &m.switches, m.mostTakeovers, takeoversPerNode
	if s.urgent != nil {
		most = s.urgent.size(len(s.switching) == 0, m.now)
		perNode = most
	}
	if len(m.parked.ready) == 0 {
		return nil
	}
	if left := groupInterval - m.now.Sub(s.began); left > 0 && m.hasTakeovers && slices.ContainsFunc(s.latest, s.has) {
		return m.checkAfter(left)
	}
	if left := groupPatience - m.now.Sub(s.since); left > 0 && (len(s.switching) > 0 || m.mayGroupGrow(most)) {
		return m.checkAfter(left)
	}
	switching, finishing := m.loadOf(s.switching), m.loadOf(s.finishing)
	mostOthers := wave
	if m.hasTakeovers {
		mostOthers = othersPerTakeover * m.mostTakeovers
	}
	if finishing.takeovers >= finishingGroups*most || finishing.others >= finishingGroups*mostOthers {
		return nil
	}
	mostMoves := withParked(m.limits).MovesPerNode // the user may have lowered it since these moves started
	before, isAlone := switching.takeovers, len(s.switching) == 0
	var group []uint16
	for _, vb := range slices.Clone(m.parked.ready) {
		p := m.inFlight[vb]
		hasRoom := switching.others < mostOthers
		if p.MovesActive() {
			hasRoom = switching.takeovers < most && max(switching.takeoversOn[p.From], switching.takeoversOn[p.To]) < perNode
		}
		if hasRoom && max(switching.on[p.From]+finishing.on[p.From], switching.on[p.To]+finishing.on[p.To]) < mostMoves {
			switching.add(p)
			m.parked.remove(vb)
			s.switching[vb] = true
			group, effects = append(group, vb), append(effects, Proceed{vb})
		}
	}
	if len(group) > 0 {
		s.latest, s.began, s.since = group, m.now, m.now
	}
	if s.urgent != nil && isAlone {
		s.urgent.begin(switching.takeovers-before, m.now)
	}
	return effects
}

// mayGroupGrow reports whether the ready moves don't fill a group, and others are on their way.
func (m *Mover) mayGroupGrow(mostTakeovers int) bool {
	ready := m.parked.ready
	if len(ready) >= wave || len(ready)+len(m.switches.finishing) == len(m.inFlight) {
		return false
	}
	takeovers := slices.DeleteFunc(slices.Clone(ready), func(vb uint16) bool { return !m.inFlight[vb].MovesActive() })
	return len(takeovers) < mostTakeovers
}

// load counts some moves, in total and by the nodes of their old and new actives.
type load struct {
	takeovers, others int
	takeoversOn, on   map[string]int
}

func (m *Mover) loadOf(vbs map[uint16]bool) *load {
	l := &load{takeoversOn: map[string]int{}, on: map[string]int{}}
	for vb := range vbs {
		l.add(m.inFlight[vb])
	}
	return l
}

func (l *load) add(p Plan) {
	l.on[p.From]++
	if !p.MovesActive() {
		l.others++
		return
	}
	l.takeovers++
	l.on[p.To]++
	l.takeoversOn[p.From]++
	l.takeoversOn[p.To]++
}

// Hurry speeds up the moves that only reorder a chain, for when a node is about to stop. Call it
// before [Mover.Begin].
//
// These moves then switch in larger groups, and wait less for busy disks. Larger groups make
// clients wait longer, but that is better than an outage if the node stops before its actives have
// moved.
func (m *Mover) Hurry() { m.switches.urgent = &urgentGroups{next: fewestUrgent} }

// urgentGroups sizes each group after [Mover.Hurry] by the speed of the previous one.
type urgentGroups struct {
	// next is the most takeovers in the next group. timed is the number in the group whose speed is
	// being measured, or 0 if there is none.
	next, timed int
	began       time.Time
}

func (g *urgentGroups) begin(takeovers int, now time.Time) {
	if takeovers >= fewestUrgent { // the time of a smaller group is mostly that of its round trips
		g.timed, g.began = takeovers, now
	}
}

// size returns the most takeovers in the next group, given whether the last one is in the map.
func (g *urgentGroups) size(isLastOver bool, now time.Time) int {
	if isLastOver && g.timed > 0 {
		each := max(now.Sub(g.began)/time.Duration(g.timed), time.Microsecond)
		g.next, g.timed = min(max(int(urgentPause/each), fewestUrgent), mostUrgent), 0
	}
	return g.next
}
