package kvnode

import (
	"cmp"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file decides whether durable writes commit or abort.
//
// A durable write starts as a prepare, which has a seqno and is replicated, but can't be read.
// Replicas acknowledge the prepares that they have received. The active commits the write once a
// majority of each replication chain has it, and aborts the write if it times out first. Commits
// happen in seqno order, aborts in any order.
//
// An active only aborts writes that it has itself accepted from clients. It may also have older
// prepares, from before it became active or restarted. The previous active may have committed those
// and told the clients so. They are therefore never aborted, but are committed again as soon as
// each chain has a majority for them.

// chain lists the nodes whose copies take part in a durable write, the active first. Empty names
// are missing members, which still count when the size of the majority is computed.
type chain []string

func (c chain) majority() int { return len(c)/2 + 1 }

// preparedWrite is a durable write that is neither committed nor aborted.
type preparedWrite struct {
	seqno uint64
	key   string
	level mcbp.DurabilityLevel
	// deadline is when to abort the write; zero if it must not be aborted.
	deadline time.Time
}

// completion is the commit or abort of a prepared write.
type completion struct {
	preparedWrite
	commit bool
}

// durability is the state of the durable writes in one copy of a vbucket. The active commits or
// aborts the writes; any other copy reports the seqno up to which it has their prepares.
type durability struct {
	name   string
	active bool
	// copies is the maximum length of a chain; 0 means no limit.
	copies uint64
	// abortsOldest is [Options].AbortsWrongWrites.
	abortsOldest bool
	// chains has one or two chains, each of which needs a majority. Without any, durable writes are
	// impossible.
	chains []chain
	// queue holds the writes that are neither committed nor aborted, sorted by seqno.
	queue []preparedWrite
	// acks is the seqno that each other copy has acknowledged, by name.
	acks map[string]uint64
	// complete is the end seqno of the last snapshot that the copy has in full. persisted is the
	// end seqno of the last snapshot that it has in full on disk.
	complete, persisted uint64
	// backfilled is the end seqno of the last disk snapshot that the producer has announced. The
	// copy acknowledges no further prepares until it has persisted that snapshot. A disk snapshot
	// doesn't preserve durability levels, so any of its writes might require persistence.
	backfilled uint64
	// highPrepared is the seqno that this copy can acknowledge. Every prepare up to that seqno is
	// either stored here, or known to be committed or aborted. A prepare whose level requires
	// persistence only counts as stored once it is on disk.
	//
	// highCompleted is the seqno of the newest prepare that has been committed or aborted.
	highPrepared, highCompleted uint64
}

func newDurability(name string) durability {
	return durability{name: name, acks: map[string]uint64{}}
}

// isPossible reports whether the topology permits durable writes. There must be at least one chain,
// and in each chain:
//   - a majority of the slots must be filled with a node;
//   - the number of nodes must not exceed the limit in d.copies, if one is set.
//
// Whether the nodes are up doesn't matter.
func (d *durability) isPossible() bool {
	for _, c := range d.chains {
		defined := 0
		for _, name := range c {
			if name != "" {
				defined++
			}
		}
		if defined < c.majority() || (d.copies > 0 && uint64(defined) > d.copies) {
			return false
		}
	}
	return len(d.chains) > 0
}

// setRole records whether the copy is active, and its replication chains.
//
// If the copy becomes active or stops being active, the acknowledgements received so far are
// discarded. The queued prepares also lose their deadlines: no client is waiting for them here any
// more, so they may be committed but must never be aborted.
func (d *durability) setRole(active bool, chains []chain) {
	if active != d.active {
		for i := range d.queue {
			d.queue[i].deadline = time.Time{}
		}
		clear(d.acks)
		d.backfilled = 0
	}
	d.active, d.chains = active, chains
}

// prepare adds w to the queue of undecided writes. Its seqno must be the highest so far.
//
// If the queue has an earlier write to the same key, the caller must remove it. A key has only one
// pending write at a time, so the earlier one must have been committed or aborted without this copy
// being told.
func (d *durability) prepare(w preparedWrite) { d.queue = append(d.queue, w) }

// recordAck records that the named copy has all prepares up to seqno. A lower seqno never replaces
// a higher one.
func (d *durability) recordAck(name string, seqno uint64) { d.acks[name] = max(d.acks[name], seqno) }

// removeCopy forgets what the named replica has acknowledged. It is called when the stream to that
// replica ends. If the replica gets a new stream, it sends its acknowledgement again.
func (d *durability) removeCopy(name string) { delete(d.acks, name) }

// recordSnapshot handles an incoming snapshot marker. It records where a disk snapshot ends,
// because the copy must persist that whole snapshot before it acknowledges more prepares.
func (d *durability) recordSnapshot(m mcbp.SnapshotMarker) {
	// A snapshot that ends before d.backfilled supersedes an unfinished disk snapshot, so it lowers
	// the seqno that must be persisted.
	if m.Flags&mcbp.SnapshotDisk != 0 || m.End < d.backfilled {
		d.backfilled = m.End
	}
}

// recordProgress records the seqno up to which this copy has all changes, and the seqno up to which
// it has them on disk. It then advances highPrepared as far as those seqnos allow.
func (d *durability) recordProgress(complete, persisted uint64) {
	d.complete, d.persisted = complete, persisted
	d.raise()
}

// raise advances highPrepared, the seqno that this copy can acknowledge. It moves past each queued
// prepare that the copy has stored as required: in memory or on disk, depending on the durability
// level.
func (d *durability) raise() {
	if d.persisted < d.backfilled {
		return
	}
	at, _ := d.find(d.highPrepared + 1)
	for ; at < len(d.queue) && d.has(d.queue[at]); at++ {
		d.highPrepared = d.queue[at].seqno
	}
	// Also advance highPrepared to the newest committed or aborted write, once that write's whole
	// snapshot has arrived. Until then, earlier writes may be missing because of deduplication.
	if d.highCompleted <= d.complete && (at == len(d.queue) || d.queue[at].seqno > d.highCompleted) {
		d.highPrepared = max(d.highPrepared, d.highCompleted)
	}
}

// has reports whether this copy has stored w as w's durability level requires.
func (d *durability) has(w preparedWrite) bool {
	return w.seqno <= d.complete && (!d.needsDisk(w.level) || w.seqno <= d.persisted)
}

// needsDisk reports whether writes of a level have to be on this copy's disk.
func (d *durability) needsDisk(level mcbp.DurabilityLevel) bool {
	return level == mcbp.DurabilityPersistToMajority || (level == mcbp.DurabilityMajorityAndPersist && d.active)
}

// recordCompletion records that the write with this seqno was committed or aborted, by
// this copy or another.
func (d *durability) recordCompletion(seqno uint64) {
	if at, ok := d.find(seqno); ok {
		d.queue = slices.Delete(d.queue, at, at+1)
	}
	d.raiseCompleted(seqno)
}

// raiseCompleted records the seqno of the newest committed or aborted write. This includes writes
// that this copy never saw because a newer version superseded them.
func (d *durability) raiseCompleted(seqno uint64) {
	d.highCompleted = max(d.highCompleted, seqno)
	d.raise()
}

// handleRollback discards all state beyond the given seqno.
func (d *durability) handleRollback(to uint64) {
	at, _ := d.find(to + 1)
	d.queue = d.queue[:at]
	d.highPrepared, d.highCompleted = min(d.highPrepared, to), min(d.highCompleted, to)
	d.complete = min(d.complete, to)
	d.persisted = min(d.persisted, to)
	d.backfilled = min(d.backfilled, to)
}

// decide commits or aborts all writes that can be decided. It returns the decisions in the order in
// which to carry them out, and has recorded them already.
func (d *durability) decide(now time.Time) []completion {
	if !d.active {
		return nil
	}
	var ends []completion
	for len(d.queue) > 0 {
		more := d.commits()
		if len(more) == 0 {
			more = d.aborts(now) // that may allow the writes behind them to commit
		}
		if len(more) == 0 {
			break
		}
		for _, e := range more {
			d.recordCompletion(e.seqno)
		}
		ends = append(ends, more...)
	}
	return ends
}

// commits returns the writes at the head of the queue that can be committed.
func (d *durability) commits() (ends []completion) {
	for _, w := range d.queue {
		if !d.isCommittable(w.seqno) {
			break
		}
		ends = append(ends, completion{w, true})
	}
	return ends
}

// aborts returns the writes that have timed out, or, if durable writes are impossible, all writes
// that clients are waiting for.
func (d *durability) aborts(now time.Time) (ends []completion) {
	possible := d.isPossible()
	for _, w := range d.queue {
		if w.deadline.IsZero() || (possible && now.Before(w.deadline)) {
			continue
		}
		if d.abortsOldest && !possible {
			w = d.queue[len(ends)]
		}
		ends = append(ends, completion{w, false})
	}
	return ends
}

// isCommittable reports whether this copy and a majority of each chain have every
// prepare up to seqno.
func (d *durability) isCommittable(seqno uint64) bool {
	if d.highPrepared < seqno || len(d.chains) == 0 {
		return false
	}
	for _, c := range d.chains {
		have := 0
		for _, name := range c {
			if name != "" && (name == d.name || d.acks[name] >= seqno) {
				have++
			}
		}
		if have < c.majority() {
			return false
		}
	}
	return true
}

// find returns the index of the first write at or after seqno, and whether that write has exactly
// this seqno.
func (d *durability) find(seqno uint64) (at int, found bool) {
	return slices.BinarySearchFunc(d.queue, seqno, func(w preparedWrite, seqno uint64) int { return cmp.Compare(w.seqno, seqno) })
}
