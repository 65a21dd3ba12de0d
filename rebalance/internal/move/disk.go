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

// seqnoToPersist returns the seqno that the move's copies must persist before the move continues,
// given the old active's position. That is its high seqno if it has had a durable write since an
// earlier reading: the write only needed a majority of the old chain, so the new chain may lack it.
//
// Otherwise the high seqno of that earlier reading is enough, which the disks have probably reached
// already. There are two such readings:
//
//   - The barrier has the one from the step "persist". It is renewed every 10 s, so that no copy
//     is dropped or failed over while it alone has an older plain write on its disk.
//   - After [Mover.ShareWait], a move that only reorders a chain has the one that was passed to
//     that call. The disks can then persist the writes for all such moves at once.
func (m *Machine) seqnoToPersist(now workercmd.Seqnos) uint64 {
	readings := []workercmd.Seqnos{m.recent}
	if was := m.plan.earlier; m.plan.isSwap() && was.State == mcbp.VBucketActive {
		durable := workercmd.DurablePosition{UUID: was.UUID, Prepared: was.HighPrepared, Completed: was.Completed}
		readings = append(readings, workercmd.Seqnos{High: was.HighSeqno, Durable: durable})
	}
	seqno := now.High
	for _, was := range readings {
		if was.Durable == now.Durable && now.Durable.UUID != 0 {
			// An engine doesn't read its seqnos at one instant, so the durable ones may be later.
			seqno = min(seqno, max(was.High, was.Durable.Prepared, was.Durable.Completed))
		}
	}
	return seqno
}

// ageRecent is called for each probe, and lets the barrier's earlier reading expire at every second
// one.
func (m *Machine) ageRecent() {
	if m.probes++; m.probes%2 == 0 {
		m.recent = workercmd.Seqnos{}
	}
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
	if len(exclude(p.Persisting(), m.flushing...)) == 0 {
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

// awaitPersisted begins the wait of the step "persist" or "barrier", given the old active's seqnos.
// It returns nil if the barrier has nothing to wait for that the copies don't have on disk yet.
func (m *Machine) awaitPersisted(now workercmd.Seqnos) (effects []Effect) {
	seqno, isBarrier := m.seqnoToPersist(now), m.step() == cluster.StepBarrier
	if isBarrier && m.awaited != nil && seqno <= *m.awaited && now.Durable.UUID != 0 && now.Durable.UUID == m.recent.Durable.UUID {
		return nil
	}
	m.recent, m.awaited = now, &seqno
	for _, node := range m.plan.Persisting() {
		effects = append(effects, m.ask(node, workercmd.AwaitPersisted{VB: m.plan.VB, Seqno: seqno}))
	}
	if hasBackfill := len(m.plan.NewCopies()) > 0; isBarrier || (!hasBackfill && !m.leavesDisksToBarrier()) {
		return append(effects, AwaitsDisk{})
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
	return append(effects, m.probe(exclude(m.waits.nodes(), d.received...))...)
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
	d.interval = 0
	if m.leavesDisksToBarrier() {
		m.awaited = nil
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
