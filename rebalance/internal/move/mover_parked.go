package move

import "slices"

// This file parks the moves that only wait for disks, and lets them continue when they are ready:
// see "Parked moves" in the package documentation.

const (
	// mostParked is how many moves may be parked. It bounds the work that has to finish before a
	// rebalance can pause, and the number of topologies that the janitor has to undo after a
	// failure. It is also the default limit on the moves of a node.
	mostParked = 512
	// mostUnpersistedBytes limits how much unpersisted data the parked moves, which only wait for
	// disks, may have in their new copies. The limit is needed because clients' writes have to wait
	// until the disk has written that data.
	mostUnpersistedBytes = 16 << 20
	// quotaShare is a second bound on the data that is only in memory: it may take at most
	// 1/quotaShare of the bucket's quota. Such data can't be evicted, and a node that is full
	// refuses writes.
	quotaShare = 16
	// mostParkedBytes bounds all the data in the new copies of parked moves. That data takes space
	// twice until the old copies are deleted.
	mostParkedBytes = 128 << 20
)

// parking is the state of the parked moves.
type parking struct {
	// These three sets contain the vbuckets of parked moves, and each is a subset of the one
	// before:
	//   - The set all has every parked move.
	//   - The set building has those that create new copies.
	//   - The set unpersisted has those whose new copies don't have their backfill on disk yet.
	all, building, unpersisted map[uint16]bool
	// ready is the queue for the switch.
	ready []uint16
	// unpersistedLimit is [mostUnpersistedBytes], or less in a small bucket.
	unpersistedLimit uint64
}

func newParking() parking {
	return parking{
		all: map[uint16]bool{}, building: map[uint16]bool{}, unpersisted: map[uint16]bool{}, unpersistedLimit: mostUnpersistedBytes,
	}
}

func (p *parking) remove(vb uint16) {
	delete(p.all, vb)
	delete(p.building, vb)
	delete(p.unpersisted, vb)
	p.ready = slices.DeleteFunc(p.ready, func(other uint16) bool { return other == vb })
}

// FitQuota adapts the mover to a bucket with little memory. Moves that only wait for disks keep
// unpersisted data in memory, and FitQuota limits that data to a fraction of the bucket's memory
// quota on a node. The argument is that quota in bytes, or 0 if it is unknown.
func (m *Mover) FitQuota(bytes uint64) {
	if bytes > 0 {
		m.parked.unpersistedLimit = min(m.parked.unpersistedLimit, bytes/quotaShare)
	}
}

// running counts the moves in flight, except those that are parked while they wait for a disk.
func (m *Mover) running() int { return len(m.inFlight) - len(m.parked.all) }

// AwaitsDisk handles a move's report that it is only waiting for disks. It parks the move, which
// means that the move stops counting against the limits, so that others can start.
//
// The move isn't parked if the parked moves would then hold too much data. Nor is any move parked
// if the user has set a limit on backfills, because that limit must not be exceeded.
func (m *Mover) AwaitsDisk(vb uint16) []MoverEffect {
	plan, ok := m.inFlight[vb]
	if !ok || m.over || m.parked.all[vb] || m.limits.BackfillsPerNode > 0 {
		return nil
	}
	if len(plan.NewCopies()) > 0 {
		if !m.hasRoomToPark(m.backfills[vb]) {
			return nil
		}
		m.parked.building[vb] = true
	}
	if m.backfills[vb] {
		m.parked.unpersisted[vb] = true
	}
	m.parked.all[vb] = true
	m.schedule.BackfillDone(int(vb))
	m.endBackfill(vb)
	return m.next()
}

// hasRoomToPark reports whether one more move with new copies may be parked. The argument
// isUnpersisted says whether that move's backfill is still only in memory. The size of the move's
// vbucket is estimated from the mean traffic of the moves so far. That works because keys are
// hashed, so all vbuckets have about the same size.
func (m *Mover) hasRoomToPark(isUnpersisted bool) bool {
	size := (m.bytes.carried - m.bytes.afterSet) / uint64(max(m.bytes.done, 1))
	fits := func(moves map[uint16]bool, most uint64) bool { return uint64(len(moves)+1)*size <= most }
	switch {
	case size == 0: // no traffic has been reported yet
		return false
	case isUnpersisted && !fits(m.parked.unpersisted, m.parked.unpersistedLimit):
		return false
	}
	return fits(m.parked.building, mostParkedBytes)
}

// Ready records that a move waits for [Proceed].
func (m *Mover) Ready(vb uint16) []MoverEffect {
	if _, ok := m.inFlight[vb]; !ok || m.over || m.stopping != nil {
		return nil
	}
	if !m.parked.all[vb] {
		// Only parked moves have to queue, because parking has exempted them from the limits on
		// concurrent moves. This move has counted against those limits all along, so it may
		// continue at once.
		return []MoverEffect{Proceed{vb}}
	}
	m.parked.ready = append(m.parked.ready, vb)
	return m.next()
}

// proceed lets moves continue that have finished waiting for their disks. It takes at most count of
// them from the queue, oldest first.
//
// It skips a move if the node of its old or its new active already has perNode moves in their final
// steps. Those are the moves in flight that are neither backfilling nor parked.
func (m *Mover) proceed(perNode, count int) (effects []MoverEffect) {
	if len(m.parked.ready) == 0 || count <= 0 {
		return nil
	}
	perNode = min(perNode, withParked(m.limits).MovesPerNode) // the user may have lowered the limit since these moves started
	load := map[string]int{}
	add := func(p Plan) {
		load[p.From]++
		if p.MovesActive() {
			load[p.To]++
		}
	}
	for vb, plan := range m.inFlight {
		if !m.parked.all[vb] && !m.backfills[vb] {
			add(plan)
		}
	}
	for _, vb := range slices.Clone(m.parked.ready) {
		if plan := m.inFlight[vb]; len(effects) < count && max(load[plan.From], load[plan.To]) < perNode {
			add(plan)
			m.parked.remove(vb)
			effects = append(effects, Proceed{vb})
		}
	}
	return effects
}
