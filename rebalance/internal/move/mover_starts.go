package move

import (
	"github.com/shearpin/shearpin/rebalance/schedule"
)

// This file decides when moves start: see "Starts" in the package documentation.

const (
	// wave is the most moves that start together, and the most without a takeover that switch
	// together. Larger waves would save few requests, and keep the nodes from answering takeovers.
	wave = 64
	// narrowestWave is the smallest wave that is worth more than the default limit on backfills.
	narrowestWave = 8
)

// nextStarts starts the moves that may start now.
func (m *Mover) nextStarts() (effects []MoverEffect) {
	if !m.mayStart() {
		return nil
	}
	var starts []schedule.Move
	switch width, preparing := m.waveWidth(), m.preparing(); {
	case width == 0 && preparing-len(m.backfills) < wave:
		starts = m.choose(len(m.plans))
	case width > 0 && preparing <= width/2:
		starts = m.chooseWave(width, min(width-len(m.backfills), mostParked-len(m.parked.all)))
	}
	for _, next := range starts {
		plan := m.plans[uint16(next.VB)]
		plan.urgent, plan.earlier = m.switches.urgent != nil, m.earlierOf(plan)
		m.inFlight[plan.VB] = plan
		effects = append(effects, Start{plan})
	}
	return effects
}

func (m *Mover) mayStart() bool {
	awaitingDisks := len(m.parked.all) - len(m.parked.ready)
	size, isKnown := m.sizes.estimate()
	hasSpace := len(m.built) < m.mostTakeovers || (isKnown && uint64(len(m.built))*size < mostBuiltBytes)
	return !m.paused && hasSpace && len(m.parked.all) < mostParked && len(m.parked.ready) < wave+awaitingDisks
}

// preparing counts the moves that are on their way to their switch, and aren't parked.
func (m *Mover) preparing() int {
	return len(m.inFlight) - len(m.parked.all) - len(m.switches.switching) - len(m.switches.finishing)
}

// waveWidth returns how many moves may start together, or 0 if the limit on backfills applies.
func (m *Mover) waveWidth() int {
	size, isKnown := m.sizes.estimate()
	switch {
	case m.limits.BackfillsPerNode > 0:
		return 0
	case m.copiesNothing:
		return wave
	case !isKnown:
		return 0
	}
	if room := int(m.parked.unpersistedLimit/max(size, 1)) - len(m.parked.unpersisted); room >= narrowestWave {
		return min(room, wave)
	}
	return 0
}

// chooseWave is like [Mover.choose], as if each node could take part in width backfills.
func (m *Mover) chooseWave(width, count int) []schedule.Move {
	wider := withParked(m.limits)
	wider.BackfillsPerNode = width
	m.schedule.SetLimits(wider)
	defer m.schedule.SetLimits(withParked(m.limits))
	return m.choose(count)
}

// choose returns up to count moves that the schedule and the throttle let start now. Moves that
// create their vbuckets come on top.
func (m *Mover) choose(count int) (starts []schedule.Move) {
	if m.bytes.rate == 0 {
		return m.take(count)
	}
	for len(starts) < count && m.bytes.allows() {
		next := m.take(1)
		if len(next) == 0 {
			break
		}
		starts = append(starts, next...)
	}
	return append(starts, m.take(0)...)
}

func (m *Mover) take(count int) []schedule.Move {
	moves := m.schedule.NextFew(count)
	for _, move := range moves {
		if vb := uint16(move.VB); len(m.plans[vb].NewCopies()) > 0 {
			m.backfills[vb] = true
			m.bytes.begins()
		}
	}
	return moves
}

func (m *Mover) endBackfill(vb uint16) {
	if m.backfills[vb] {
		delete(m.backfills, vb)
		m.built[vb] = true
		m.bytes.ends()
		m.sizes.add(m.bytes.carried)
	}
}

// awaitThrottle sets a timer if the throttle is all that keeps the next move from starting. No
// other event would wake the mover when the throttle allows more traffic.
func (m *Mover) awaitThrottle() []MoverEffect {
	if m.paused || m.bytes.allows() || m.schedule.Remaining() == len(m.inFlight) {
		return nil
	}
	if _, known := m.bytes.size(); !known && m.bytes.running > 0 {
		return nil // the end of the first backfill triggers the next check
	}
	return m.checkAfter(m.bytes.pause())
}
