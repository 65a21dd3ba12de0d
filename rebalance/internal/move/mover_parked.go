package move

import "slices"

// This file parks the moves that only wait for disks, or for their turn to switch: see "Parked
// moves" in the package documentation.

const (
	// mostParked is the number of parked moves at which no new move starts: see [Mover.AwaitsDisk].
	// It bounds the work that must finish before a rebalance can pause, and that the janitor must
	// undo after a failure.
	mostParked = 1024
	// mostUnpersistedBytes limits how much data a wave may backfill, together with what the parked
	// moves have yet to persist. Clients' writes queue behind that data.
	mostUnpersistedBytes = 16 << 20
	// quotaShare lowers [mostUnpersistedBytes] in small buckets, to 1/quotaShare of the bucket's
	// memory quota. An engine can't evict data before it is on disk, and refuses writes once its
	// memory is full.
	quotaShare = 16
	// mostBuiltBytes is the total size of the new copies that are past their backfill, at which no
	// further move starts, unless they are very few. Until a move ends and deletes the old copy,
	// its vbucket takes up space twice.
	mostBuiltBytes = 128 << 20
)

// parking tracks the moves that [Mover.AwaitsDisk] has set aside while they wait for their disks.
type parking struct {
	// all has the vbuckets whose moves are waiting for disks, or for their turn to switch.
	// unpersisted has those of them whose backfill isn't on disk yet.
	all, unpersisted map[uint16]bool
	// ready is the queue of parked moves that have finished waiting for their disks, oldest first.
	ready []uint16
	// unpersistedLimit is [mostUnpersistedBytes], or less if [Mover.FitQuota] has lowered it for a
	// small bucket.
	unpersistedLimit uint64
}

func newParking() parking {
	return parking{all: map[uint16]bool{}, unpersisted: map[uint16]bool{}, unpersistedLimit: mostUnpersistedBytes}
}

func (p *parking) remove(vb uint16) {
	delete(p.all, vb)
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

// AwaitsDisk handles a move's report that it is only waiting for disks. It parks the move, which
// means that the move stops counting against the limits, so that others can start.
//
// The move isn't parked if the parked moves would then hold too much unpersisted data. Nor is any
// move parked if the user has set a limit on backfills, because that limit must not be exceeded.
func (m *Mover) AwaitsDisk(vb uint16) []MoverEffect {
	if m.switches.finishing[vb] { // it only has to delete copies, which no other switch needs
		delete(m.switches.finishing, vb)
		m.parked.all[vb] = true
		return m.next()
	}
	if _, ok := m.inFlight[vb]; !ok || m.over || m.parked.all[vb] || m.limits.BackfillsPerNode > 0 {
		return nil
	}
	if m.backfills[vb] {
		if !m.hasRoomToPark() {
			return nil
		}
		m.parked.unpersisted[vb] = true
	}
	m.parked.all[vb] = true
	m.schedule.BackfillDone(int(vb))
	m.endBackfill(vb)
	return m.next()
}

// hasRoomToPark reports whether one more backfill may wait for the disks while other moves start.
func (m *Mover) hasRoomToPark() bool {
	size, isKnown := m.sizes.estimate()
	if !isKnown {
		size = m.bytes.carried // at worst, all traffic so far was this move's
	}
	return (isKnown || size > 0) && uint64(len(m.parked.unpersisted)+1)*size <= m.parked.unpersistedLimit
}

// Ready records that a move's copies have persisted their data, and that the move needs a [Proceed]
// to continue. The mover may delay that answer, so that moves switch in groups.
func (m *Mover) Ready(vb uint16) []MoverEffect {
	if _, ok := m.inFlight[vb]; !ok || m.over || m.stopping != nil {
		return nil
	}
	if len(m.parked.ready) == 0 {
		m.switches.since = m.now
	}
	m.parked.all[vb], m.parked.ready = true, append(m.parked.ready, vb)
	return m.next()
}
