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

// While a move waits for its copies to persist a seqno, it polls how much they have received. The
// interval starts at firstDiskCheck, and doubles up to lastDiskCheck.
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
	// received lists the nodes that are known to have received all the changes that they must
	// persist.
	received []string
}

// seqnoToPersist returns the seqno that the move's copies must persist before the move continues.
// Normally that is the old active's current high seqno.
//
// After [Mover.ShareWait], a move that only reorders a chain may use the high seqno that was passed
// to that call. The disks can then persist the writes for all such moves at once.
func (p Plan) seqnoToPersist(now workercmd.Seqnos) uint64 {
	was := p.earlier
	// If there has been a durable write since [Mover.ShareWait], wait for the current seqno after
	// all. The write only needed a majority of the old chain, so the new chain may lack it.
	unchanged := now.Durable == workercmd.DurablePosition{UUID: was.UUID, Prepared: was.HighPrepared, Completed: was.Completed}
	if p.isSwap() && was.State == mcbp.VBucketActive && was.UUID != 0 && unchanged {
		return min(was.HighSeqno, now.High)
	}
	return now.High
}

// ShareWait speeds up moving the actives off a node that is about to stop. Normally each move waits
// until its copies have persisted the latest writes. After ShareWait, a move that only reorders a
// chain usually just waits for the writes in the given snapshot of the nodes' copies.
//
// The list names the nodes whose disks are making progress: see [Flushing]. A move that waits for
// any other node still waits for the latest writes.
func (m *Mover) ShareWait(earlier map[string]workercmd.Copies, flushing []string) {
	m.earlier, m.flushing = earlier, flushing
}

// earlierOf returns the state of the move's old active from the snapshot that [Mover.ShareWait] was
// given. With that state, the move only waits until the writes in the snapshot are on disk, rather
// than all writes.
//
// That shorter wait wouldn't reveal a stalled disk. So earlierOf returns the zero value unless all
// the move's disks are known to make progress.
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

// checkDisks runs periodically while the move waits for the vbucket's copies to persist a seqno. It
// asks their nodes how much they have received. Once no data is in transit, the move reports
// [AwaitsDisk], so that other moves can start.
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

// leavesDisksToBarrier reports whether the move may skip its wait for the disks in
// [cluster.StepPersist], to save time when a node is about to stop.
//
// This endangers no write, because [cluster.StepBarrier] waits for a later seqno on the same disks.
// At worst, a copy that is still persisting its backfill delays durable writes.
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
