package move

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file finds out whether a move is only waiting for disks, and decides which seqno those disks
// have to persist. Such a move can be parked, so that other moves start meanwhile: see "Parked
// moves" in the package documentation.

// A move first checks what it is waiting for after firstDiskCheck. The interval then doubles, up to
// lastDiskCheck.
const (
	firstDiskCheck = 50 * time.Millisecond
	lastDiskCheck  = time.Second
)

// diskWait finds out whether a move is only waiting for disks, or whether its data is still in
// transit. Only in the first case may other moves start, because data in transit loads the network.
type diskWait struct {
	// seqno is the seqno that the copies have to persist.
	seqno uint64
	// interval is the time until the next check, or 0 if no more checks are needed.
	interval time.Duration
	// received lists the nodes that are known to have received the changes up to the field seqno,
	// at least in memory.
	received []string
}

// seqnoToPersist returns the seqno that the move's copies must persist before the move continues.
// The argument now has the old active's current seqnos. Normally the result is its high seqno.
//
// A lower seqno may be enough in a handover, which moves the actives off a node that is about to
// stop. Its moves are swaps: they only reorder a chain. A handover moves one bucket after the
// other, but the buckets share the disks. So its swaps only wait for the writes from before the
// handover began, and one round of flushes then serves all buckets. That is as safe as if all the
// swaps had begun their wait at that time, and had been queueing for their takeover ever since.
//
// A swap must still wait for all writes up to now in two cases:
//   - Its vbucket has had a durable write since the handover began. The new chain didn't have to
//     confirm that write.
//   - One of the disks that it waits for hasn't been seen to persist anything lately: see
//     [Mover.ShareWait]. Such a disk might persist the earlier seqno, and nothing after it.
func (p Plan) seqnoToPersist(now workercmd.Seqnos) uint64 {
	was := p.earlier
	unchanged := now.Durable == workercmd.DurablePosition{UUID: was.UUID, Prepared: was.HighPrepared, Completed: was.Completed}
	if p.isSwap() && was.State == mcbp.VBucketActive && was.UUID != 0 && unchanged {
		return min(was.HighSeqno, now.High)
	}
	return now.High
}

// ShareWait shortens the wait for the disks during a handover, which moves the actives off a node
// that is about to stop. The swaps that start from now on only wait until the writes from before
// the handover are on disk: see [Plan.seqnoToPersist].
//
// The argument earlier has the nodes' copies as they were when the handover began. The argument
// flushing lists the nodes that have been seen to persist changes. A swap only gets the shorter
// wait if all the nodes that it waits for are in that list.
func (m *Mover) ShareWait(earlier map[string]workercmd.Copies, flushing []string) {
	m.earlier, m.flushing = earlier, flushing
}

// earlierOf returns the state that a move's old active had when the handover began, for
// [Plan].earlier. It returns the zero value, so that the move waits for all writes, if any disk
// that the move waits for hasn't been seen to persist changes.
func (m *Mover) earlierOf(p Plan) (was workercmd.Copy) {
	if len(exclude(p.persisting(), m.flushing...)) == 0 {
		was = m.earlier[p.From].Copies[p.VB]
	}
	return was
}

// Flushing compares two readings of a bucket's copies. The result flushing lists the nodes that
// have persisted something in between. The result stalled lists the nodes that haven't, although
// they had something to persist.
func Flushing(before, after map[string]workercmd.Copies) (flushing, stalled []string) {
	for _, node := range slices.Sorted(maps.Keys(before)) {
		hasAdvanced, wasBehind := false, false
		for vb, was := range before[node].Copies {
			hasAdvanced = hasAdvanced || after[node].Copies[vb].Persisted > was.Persisted
			wasBehind = wasBehind || was.Persisted < was.HighSeqno
		}
		if hasAdvanced {
			flushing = append(flushing, node)
		} else if wasBehind {
			stalled = append(stalled, node)
		}
	}
	return flushing, stalled
}

// awaitPersisted asks the copies to persist seqno.
func (m *Machine) awaitPersisted(seqno uint64) (effects []Effect) {
	for _, node := range m.plan.persisting() {
		effects = append(effects, m.ask(node, workercmd.AwaitPersisted{VB: m.plan.VB, Seqno: seqno}))
	}
	if m.inSet {
		// The moves of a set all wait together anyway, so they are never parked.
		return effects
	}
	m.waits.disk = diskWait{seqno: seqno, interval: firstDiskCheck}
	return append(effects, m.timer(DiskCheck, "", firstDiskCheck))
}

// checkDisks asks the copies how much they have received, unless they have yet to answer the last
// such question.
func (m *Machine) checkDisks() []Effect {
	d := &m.waits.disk
	if d.interval == 0 {
		return nil
	}
	d.interval = min(2*d.interval, lastDiskCheck)
	effects := []Effect{m.timer(DiskCheck, "", d.interval)}
	if len(m.waits.probes) > 0 {
		return effects
	}
	return append(effects, m.probe()...)
}

// noteReceived handles a node's answer to a query for its seqnos, while the move waits for a seqno
// to be persisted. Once all the nodes concerned have that seqno in memory, nothing is in transit
// any more, and only their disks are still to finish. noteReceived then reports [AwaitsDisk].
func (m *Machine) noteReceived(node string, has workercmd.Seqnos) []Effect {
	d := &m.waits.disk
	if d.interval == 0 || has.High < d.seqno {
		return nil
	}
	if !slices.Contains(d.received, node) {
		d.received = append(d.received, node)
	}
	if len(exclude(m.waits.nodes(), d.received...)) > 0 {
		return nil
	}
	d.interval, m.mustQueue = 0, true
	if m.leavesDisksToBarrier() {
		return append([]Effect{AwaitsDisk{}}, m.advance()...)
	}
	return []Effect{AwaitsDisk{}}
}

// leavesDisksToBarrier reports whether the step "persist" may end as soon as the copies have
// received the data, without waiting for their disks. That is allowed for a swap in a handover,
// provided that the swap will wait for the disks again later, in its barrier. The swap then waits
// for the disks once instead of twice.
//
// Skipping the first wait endangers no write, because the barrier waits for a later seqno on the
// same disks. The only purpose of the first wait is to keep durable writes from being delayed by a
// copy that is still persisting its backfill. Such a delay costs less than missing the handover's
// deadline.
func (m *Machine) leavesDisksToBarrier() bool {
	return m.plan.urgent && m.plan.isSwap() && !m.hasPassedDisks()
}

// hasPassedDisks reports whether the move has no further wait for disks after its current step. The
// last such wait is the step "barrier".
func (m *Machine) hasPassedDisks() bool {
	return !slices.Contains(m.steps[m.at+1:], cluster.StepBarrier)
}

// Proceed lets the move continue after it has reported [Ready].
func (m *Machine) Proceed() []Effect {
	if m.over || !m.waits.queued {
		return nil
	}
	m.mustQueue = false
	return m.advance()
}
