package kvnode

import (
	"cmp"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file decides whether durable writes commit or abort. A durable write is first prepared: it
// has a seqno and is replicated, but cannot be read. Copies acknowledge the prepares that they
// have. The active commits a write when a majority of each of its chains has it, and aborts it on a
// timeout.
//
// Writes commit in the order of their seqnos. Only writes whose client still waits are aborted, in
// any order. A write that a copy already had when it became active or restarted may have been
// committed and acknowledged by the previous active: it is committed again as soon as its chains
// allow, and never aborted.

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
	// backfilled is the end of the last disk snapshot. A disk snapshot does not preserve the
	// durability levels of its writes, so the copy acknowledges nothing more until it has persisted
	// the snapshot.
	backfilled uint64
	// highPrepared is the seqno up to which every prepare is either in this copy (on disk, if its
	// level requires that) or known to be committed or aborted. highCompleted is the seqno of the
	// newest prepare that was committed or aborted.
	highPrepared, highCompleted uint64
}

func newDurability(name string) durability {
	return durability{name: name, acks: map[string]uint64{}}
}

// isPossible reports whether the topology permits durable writes. There must be at least one chain.
// Each chain must have enough named members to form a majority, but no more than d.copies allows.
// Whether the members are up doesn't matter.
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

// setRole sets the copy's role. After a change of role, no client is waiting for the existing
// prepares, so they can only be committed, never aborted. Earlier acknowledgements then no longer
// count.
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

// prepare queues w, which must have the highest seqno so far.
//
// A key has only one pending write at a time. So if an earlier write of w's key is still queued, it
// must have been committed or aborted without this copy being notified. prepare leaves it to the
// caller to remove that write.
func (d *durability) prepare(w preparedWrite) { d.queue = append(d.queue, w) }

// recordAck records that the named copy has all prepares up to seqno. The recorded seqno never
// decreases while that copy exists.
func (d *durability) recordAck(name string, seqno uint64) { d.acks[name] = max(d.acks[name], seqno) }

// removeCopy forgets a copy that is gone, and its acknowledgement. If it comes back, it
// acknowledges again.
func (d *durability) removeCopy(name string) { delete(d.acks, name) }

// recordSnapshot updates d.backfilled for an incoming snapshot marker. It takes the marker's end if
// the snapshot is a disk snapshot, or if it ends before the last disk snapshot would have.
func (d *durability) recordSnapshot(m mcbp.SnapshotMarker) {
	if m.Flags&mcbp.SnapshotDisk != 0 || m.End < d.backfilled {
		d.backfilled = m.End
	}
}

// recordProgress records the copy's own progress.
func (d *durability) recordProgress(complete, persisted uint64) {
	d.complete, d.persisted = complete, persisted
	d.raise()
}

// raise advances highPrepared past the queued prepares that this copy has stored as their
// durability levels require.
//
// It also advances highPrepared to the newest committed or aborted write, but only once the
// snapshot with that write is complete. Until then, the copy may lack an earlier prepare, which the
// snapshot omits in favour of a newer version that has not arrived yet.
func (d *durability) raise() {
	if d.persisted < d.backfilled {
		return
	}
	at, _ := d.find(d.highPrepared + 1)
	for ; at < len(d.queue) && d.has(d.queue[at]); at++ {
		d.highPrepared = d.queue[at].seqno
	}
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
