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
	// received lists the nodes that are known to have received all changes up to that seqno. They
	// may not have persisted them yet.
	received []string
}

// seqnoToPersist returns the seqno that the move's copies must persist before the move continues,
// given the old active's current seqnos. Normally that is the old active's high seqno.
//
// A handover, which moves the actives off a node that is about to stop, can use a lower seqno: the
// high seqno from when the handover began. This saves time, because the buckets are handed over one
// after the other, but share the disks. Once the disks have persisted everything from before the
// handover, no bucket has to wait for them again. It is as safe as if all the moves had begun to
// wait at the start of the handover, and had then been queueing for their takeover.
//
// The lower seqno is only used for swaps, which merely reorder a chain. Even a swap uses the
// current high seqno in two cases:
//   - Its vbucket has had a durable write since the handover began. The new chain didn't have to
//     confirm that write.
//   - One of its disks hasn't been seen to persist anything lately: see [Mover.ShareWait]. Such a
//     disk might persist the lower seqno, and nothing after it.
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

// earlierOf returns the value for [Plan].earlier: the state of the vbucket's active copy at the
// start of the handover. With that state, the move only waits until the writes from before the
// handover are on disk.
//
// That shortcut requires that all the move's disks have been seen working. If one hasn't, earlierOf
// returns the zero value, which makes the move wait for all writes.
func (m *Mover) earlierOf(p Plan) (was workercmd.Copy) {
	if len(exclude(p.persisting(), m.flushing...)) == 0 {
		was = m.earlier[p.From].Copies[p.VB]
	}
	return was
}

// Flushing finds out whose disks are working, by comparing two snapshots of a bucket's copies. It
// returns the nodes that have persisted something between the snapshots, and the nodes that have
// persisted nothing although they had unpersisted changes. Idle nodes are in neither list.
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
		// Skip the timer that detects a wait for the disks. Its purpose is to let other moves start
		// in the meantime, but the moves of a [Set] all wait together anyway.
		return effects
	}
	m.waits.disk = diskWait{seqno: seqno, interval: firstDiskCheck}
	return append(effects, m.timer(DiskCheck, "", firstDiskCheck))
}

// checkDisks runs periodically while the move waits for its copies to persist a seqno. It asks
// their nodes how much they have received, to find out whether only the disks are still behind. It
// sends no new queries while earlier ones are unanswered.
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

// leavesDisksToBarrier reports whether the move may skip the first of its two waits for the disks.
// A move normally waits once in the step "persist", and again in the later step "barrier". In a
// handover, a move that only reorders a chain ends the step "persist" as soon as the copies have
// received the data, provided that its barrier is still to come.
//
// This endangers no write, because the barrier waits for a later seqno on the same disks. The first
// wait only keeps durable writes from being delayed by a copy that is still persisting its
// backfill, and such a delay costs less than missing the handover's deadline.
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
