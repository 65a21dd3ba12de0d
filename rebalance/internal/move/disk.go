package move

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A busy engine flushes one vbucket after another, and may need seconds for a round. A wait for its
// disk takes up to a round, however many moves share it. So a move whose copies have received their
// data, but not yet persisted it, reports [AwaitsDisk], and the [Mover] may start other moves
// meanwhile. Many such moves can become ready at once, so each then needs [Machine.Proceed] before
// its switch. A move whose disks answer promptly does neither.

// A move first checks what it is waiting for after firstDiskCheck. The interval then doubles, up to
// lastDiskCheck.
const (
	firstDiskCheck = 50 * time.Millisecond
	lastDiskCheck  = time.Second
)

// diskWait tells a wait for disks from a wait for data that is still in transit, which does load
// the network.
type diskWait struct {
	seqno uint64
	// interval is the time until the next check, or 0 if no more checks are needed.
	interval time.Duration
	// received are the nodes that are known to have seqno.
	received []string
}

// seqnoToPersist returns the seqno that the copies must persist, if the old active is at now.
//
// Buckets hand over one after the other, but share the disks. So all swaps of a handover wait for
// the same round: for the writes from before it began. That is as if they had passed their barriers
// then, and queued since. But a durable write that was acknowledged meanwhile has not needed the
// new chain, so its vbucket waits for all writes up to now. So does a swap onto a disk that isn't
// seen to work, because the old seqno may be the last that it ever persists: see [Mover.ShareWait].
func (p Plan) seqnoToPersist(now workercmd.Seqnos) uint64 {
	was := p.earlier
	unchanged := now.Durable == workercmd.DurablePosition{UUID: was.UUID, Prepared: was.HighPrepared, Completed: was.Completed}
	if p.isSwap() && was.State == mcbp.VBucketActive && was.UUID != 0 && unchanged {
		return min(was.HighSeqno, now.High)
	}
	return now.High
}

// ShareWait lets the swaps that start from now on share the handover's wait, if all their new
// copies are on the nodes in flushing. earlier has the nodes' copies when the handover began.
func (m *Mover) ShareWait(earlier map[string]workercmd.Copies, flushing []string) {
	m.earlier, m.flushing = earlier, flushing
}

// earlierOf returns [Plan].earlier for a move that starts now.
func (m *Mover) earlierOf(p Plan) (was workercmd.Copy) {
	if len(exclude(p.persisting(), m.flushing...)) == 0 {
		was = m.earlier[p.From].Copies[p.VB]
	}
	return was
}

// Flushing compares two readings of a bucket's copies. It returns the nodes that have persisted
// something in between, and the others that had something to persist.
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
	if m.inSet { // its moves wait together anyway
		return effects
	}
	m.waits.disk = diskWait{seqno: seqno, interval: firstDiskCheck}
	return append(effects, m.timer(DiskCheck, "", firstDiskCheck))
}

// checkDisks asks the copies how much they have received, unless they have yet to answer that.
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

// noteReceived handles a node's answer to a probe.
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

// leavesDisksToBarrier reports whether the step may end once the copies have received the data,
// which saves an urgent swap one of two rounds. No write depends on the first round, because the
// barrier waits for a later seqno on the same disks. It only keeps a copy that is still persisting
// its backfill from delaying durable writes, and such a delay costs less than a missed deadline.
func (m *Machine) leavesDisksToBarrier() bool {
	return m.plan.urgent && m.plan.isSwap() && !m.hasPassedDisks()
}

// hasPassedDisks reports whether no later step waits for a disk.
func (m *Machine) hasPassedDisks() bool {
	return !slices.Contains(m.steps[m.at+1:], cluster.StepBarrier)
}

// Proceed lets a move continue that has reported [Ready].
func (m *Machine) Proceed() []Effect {
	if m.over || !m.waits.queued {
		return nil
	}
	m.mustQueue = false
	return m.advance()
}
