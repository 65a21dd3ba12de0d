package move

import "slices"

// This file parks the moves that only wait for disks, and lets them continue when they are ready:
// see "Parked moves" in the package documentation.

const (
	// mostParked is how many moves may be parked, that is, set aside while they wait for their
	// disks. It limits how much work has to finish before a rebalance can pause, and how many
	// half-done moves the janitor has to undo after a failure. It is also the default limit on the
	// moves per node.
	mostParked = 512
	// mostUnpersistedBytes limits the backfilled data that is still only in memory, summed over all
	// parked moves. Clients' writes queue behind that data on their way to the disk, so too much of
	// it would delay them.
	mostUnpersistedBytes = 16 << 20
	// quotaShare lowers that limit in small buckets, to 1/quotaShare of the bucket's memory quota.
	// An engine can't evict data before it is on disk, and refuses writes once its memory is full.
	quotaShare = 16
	// mostParkedBytes limits the total size of the new copies of parked moves, whether on disk or
	// not. Until a move ends and deletes the old copy, its vbucket takes up space twice.
	mostParkedBytes = 128 << 20
)

// parking is the state of the parked moves.
type parking struct {
	// These sets track the parked moves, by vbucket. Each set is a subset of the previous one:
	//   - all: every parked move.
	//   - building: the parked moves that create new copies.
	//   - unpersisted: the parked moves whose new copies don't have their backfill on disk yet.
	all, building, unpersisted map[uint16]bool
	// ready is the queue of parked moves that have finished waiting for their disks, oldest first.
	ready []uint16
	// unpersistedLimit is how many bytes the parked moves may have in memory only. It is
	// [mostUnpersistedBytes], unless [Mover.FitQuota] has lowered it for a small bucket.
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

// hasRoomToPark reports whether the limits on memory and disk space allow setting aside one more
// move that builds new copies. The caller says whether that move's backfill is still only in
// memory.
//
// The vbucket's size is estimated as the mean traffic of the moves so far. Keys are hashed, so all
// vbuckets have about the same size.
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
		// This move was never parked, so it has counted against the limits on concurrent moves all
		// along, and may continue at once. A parked move doesn't count against those limits, which
		// is why it has to queue.
		return []MoverEffect{Proceed{vb}}
	}
	m.parked.ready = append(m.parked.ready, vb)
	return m.next()
}

// proceed resumes up to count moves that have finished waiting for their disks, oldest first.
//
// It limits each node to perNode moves in their final steps, that is, past their backfill and no
// longer waiting for disks. A move stays in the queue if its old or its new active is on a node
// that has reached this limit.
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
