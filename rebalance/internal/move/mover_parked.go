package move

import "slices"

// This file parks the moves that only wait for disks, and lets them continue when they are ready:
// see "Parked moves" in the package documentation.

const (
	// mostParked is the number of parked moves at which no new move starts: see [Mover.AwaitsDisk].
	// It bounds the work that must finish before a rebalance can pause, and that the janitor must
	// undo after a failure.
	mostParked = 512
	// mostUnpersistedBytes limits how much backfilled data may be waiting for the disks while
	// further moves start. Clients' writes queue behind that data.
	mostUnpersistedBytes = 16 << 20
	// quotaShare lowers [mostUnpersistedBytes] in small buckets, to 1/quotaShare of the bucket's
	// memory quota. An engine can't evict data before it is on disk, and refuses writes once its
	// memory is full.
	quotaShare = 16
	// mostParkedBytes limits the total size of the new copies that may be waiting for the disks
	// while further moves start. Until a move ends and deletes the old copy, its vbucket takes up
	// space twice.
	mostParkedBytes = 128 << 20
)

// parking tracks the moves that [Mover.AwaitsDisk] has set aside while they wait for their disks.
type parking struct {
	// These sets hold vbuckets. Each is a subset of the previous one:
	//   - all: the vbucket's move is waiting for disks, or for its turn to continue.
	//   - building: the move also creates new copies.
	//   - unpersisted: the move's backfill isn't on disk yet.
	all, building, unpersisted map[uint16]bool
	// ready is the queue of parked moves that have finished waiting for their disks, oldest first.
	ready []uint16
	// unpersistedLimit is [mostUnpersistedBytes], or less if [Mover.FitQuota] has lowered it for a
	// small bucket.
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

// FitQuota adapts the mover to a bucket with little memory, given the bucket's quota per node in
// bytes, or 0 if unknown. An engine can't evict backfilled data before it is on disk, so the mover
// lets less of that data pile up.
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

// hasRoomToPark reports whether one more move may wait for its new copies to be persisted while
// other moves start. Such copies take extra disk space, and also memory if their backfill is
// unpersisted.
func (m *Mover) hasRoomToPark(isUnpersisted bool) bool {
	// Keys are hashed, so this vbucket has about the mean size of those moved so far.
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

// Ready records that a move's copies have persisted their data, and that the move needs a [Proceed]
// to continue. The mover may delay that answer, so that not too many takeovers run at once.
func (m *Mover) Ready(vb uint16) []MoverEffect {
	if _, ok := m.inFlight[vb]; !ok || m.over || m.stopping != nil {
		return nil
	}
	if !m.parked.all[vb] {
		// [Mover.AwaitsDisk] didn't give this move's slot to another move, so it can continue at
		// once.
		return []MoverEffect{Proceed{vb}}
	}
	m.parked.ready = append(m.parked.ready, vb)
	return m.next()
}

// proceed resumes up to count moves that have reported [Ready], oldest first. A move stays queued
// if the node of its old or new active already runs perNode moves that are past their backfill.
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
