package repair

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Copy is a server's report of its copy. The zero value means that there is no copy.
type Copy struct {
	State mcbp.VBucketState
	// Topology is the last topology that the copy was given.
	Topology [][]string
	// HighSeqno is the last seqno that has arrived; 0 is an empty copy.
	HighSeqno uint64
	// Unfinished means that the copy is in the middle of a snapshot. A snapshot only has the last
	// version of each document, so a part of a snapshot may lack documents whose last version comes
	// later. The copy is then only reliable up to the seqno in the field Complete, which is the end
	// of its last complete snapshot.
	Unfinished bool
	Complete   uint64
	// HighPrepared is an upper bound for the seqnos of the copy's durable writes. It is normally
	// the high prepared seqno: see [workercmd.Copy.LastDurable].
	HighPrepared uint64
	// Unpersisted is how many of the latest seqnos of a dead or active copy aren't on disk yet.
	Unpersisted uint64
	// Visible is the seqno of the last change that clients can read, or 0 if unknown.
	Visible uint64
	// UUID identifies the newest branch of the copy's history.
	UUID uint64
	// FailoverLog is the copy's whole history, newest branch first. Logs are only read on demand,
	// so it is usually nil. If reading has failed, it is empty but not nil, and proves nothing.
	//
	// An active's seqnos are fetched again together with its log, so they are more up to date than
	// the seqnos of the other copies.
	FailoverLog []kv.FailoverEntry
	// Serves means that the copy is active, and that its node admits clients.
	Serves bool
	// Unadmitted means that the copy was loaded as an active when its engine restarted, and hasn't
	// been compared with the other copies since. Loaded is then the last seqno that was in the
	// copy's file.
	//
	// The engine may have made further changes since, such as expirations. No other copy has those,
	// because the node has had neither streams nor client traffic enabled since the restart.
	Unadmitted bool
	Loaded     uint64
	// Intact means that the copy is the map's active, and has provably lost no change in any
	// restart of its engine: see [insync.Tracker.IsIntact].
	Intact bool
	// ResumesFrom is the lowest seqno from which the copy can resume its stream without missing a
	// deletion whose tombstone has been purged.
	//
	// This field and the next two decide whether an old copy can catch up, or must be rebuilt from
	// scratch: see decision_stale.go. They are only set if the copy is outside the chain, or not in
	// sync.
	ResumesFrom uint64
	// HasLowerTTL means that the copy has missed an increase of some collection's maximum TTL. If
	// it resumed its stream, it could expire documents too early.
	HasLowerTTL bool
	// MarkedStale means that the copy must be rebuilt, because a maximum TTL was increased while
	// the node was failed over. The node may have missed the increase but still received documents,
	// which would then expire too early.
	MarkedStale bool
	// Producer is the node that the copy is set up to replicate from, as returned by
	// [poll.producerOf].
	//
	// [view.isStale] skips a copy that already replicates from the vbucket's active, because the
	// copy passed the same check before it got its stream.
	Producer string
}

// sharable caps a seqno at the last of this copy's changes that another copy could also have.
//
// There is only such a cap for an active that has just restarted: see [Copy].Unadmitted. It has had
// no streams since, so no other copy has anything beyond c.Loaded, the last seqno that was in its
// file.
func (c Copy) sharable(seqno uint64) uint64 {
	if c.Unadmitted {
		return min(seqno, c.Loaded)
	}
	return seqno
}

func (c Copy) exists() bool { return c.State != mcbp.VBucketMissing }

// completeSeqno is the seqno up to which the copy is complete.
func (c Copy) completeSeqno() uint64 {
	if c.Unfinished {
		return c.Complete
	}
	return c.HighSeqno
}

// hasData reports whether the copy has at least one complete snapshot. A half-built copy doesn't
// count as having data.
func (c Copy) hasData() bool { return c.exists() && c.completeSeqno() > 0 }

// isHalfBuilt reports whether the copy was still receiving its first snapshot.
func (c Copy) isHalfBuilt() bool { return c.exists() && c.HighSeqno > 0 && c.completeSeqno() == 0 }

// isReplicatedOnly reports whether the copy is a replica or is pending. Clients can't have written
// to such a copy, so everything in it came from an active.
func (c Copy) isReplicatedOnly() bool {
	return c.State == mcbp.VBucketReplica || c.State == mcbp.VBucketPending
}

// mayHaveAdvanced reports whether the copy is an active that may have accepted more writes since it
// was polled, so that its replicas can seem to be ahead.
//
// A copy that has its failover log is exempt: its seqnos were read again with the log, after all
// replicas had answered.
func (c Copy) mayHaveAdvanced() bool { return c.State == mcbp.VBucketActive && c.FailoverLog == nil }

// acknowledgedPart returns a description of the copy for comparing it with others. For a dead copy,
// the result omits the newest failover log entry and its changes, if none of them was visible to
// clients.
//
// A former active makes such changes when its engine restarts and resolves pending durable writes.
// They mustn't count as divergence.
func (c Copy) acknowledgedPart() Copy {
	if len(c.FailoverLog) < 2 {
		return c
	}
	began := c.FailoverLog[0].Seqno
	unread := c.State == mcbp.VBucketDead && c.Visible > 0 && c.Visible <= began
	if began < c.completeSeqno() && unread {
		c.FailoverLog = c.FailoverLog[1:]
		c.UUID = c.FailoverLog[0].UUID
		c.HighSeqno = began
		c.Unfinished = false
		c.HighPrepared = min(c.HighPrepared, began)
	}
	return c
}

// verdict is the result of a check that compares copies: yes, no, or undecided until their failover
// logs have been read.
type verdict uint8

const (
	no verdict = iota
	yes
	// unread means that the copies can't be compared until their failover logs have been read.
	unread
)

// contains reports whether the first copy has all of the second copy's data, so that the second
// could be deleted without loss. The result is [unread] if that depends on a failover log that
// hasn't been read yet.
//
// The test is whether the second copy could replicate from the first without a rollback. Two kinds
// of rollback are harmless, and don't count: one that only removes failover log entries with no
// changes after them, and one that only undoes an incomplete snapshot.
func contains(whole, part Copy) verdict {
	part = part.acknowledgedPart()
	if !part.hasData() {
		return yes
	}
	if whole.UUID != part.UUID || whole.UUID == 0 {
		switch {
		case !whole.hasData() && !whole.mayHaveAdvanced():
			return no
		case whole.FailoverLog == nil || part.FailoverLog == nil:
			return unread
		}
	}
	if upper, shared := commonSeqno(whole, part); shared && part.completeSeqno() <= upper {
		return yes
	}
	if whole.mayHaveAdvanced() {
		return unread
	}
	return no
}

// commonSeqno finds the failover log branch with the second copy's latest changes, and returns the
// first copy's last seqno on that branch. That may be beyond the end of the second copy. It returns
// false if the first copy doesn't know the branch.
func commonSeqno(whole, part Copy) (seqno uint64, shared bool) {
	part = part.acknowledgedPart()
	if whole.UUID == part.UUID && whole.UUID != 0 {
		return part.sharable(whole.sharable(whole.completeSeqno())), true
	}
	// Look up the second copy's branches in the first copy's log, from the newest back to the last
	// one that has changes. A branch without changes also proves a shared history, which matters
	// once many crashes have pushed the older entries out of the log.
	for _, entry := range part.FailoverLog {
		if end, has := branchEnd(whole, entry.UUID); has {
			seqno, shared = part.sharable(whole.sharable(end)), true
		}
		if entry.Seqno < part.completeSeqno() {
			break
		}
	}
	return seqno, shared
}

// forkSeqno returns the seqno up to which two copies have the same history. Their failover logs
// must have been read.
func forkSeqno(a, b Copy) uint64 {
	if a.UUID == b.UUID && a.UUID != 0 {
		return min(a.sharable(a.completeSeqno()), b.sharable(b.completeSeqno()))
	}
	for _, entry := range a.FailoverLog {
		if end, shared := branchEnd(b, entry.UUID); shared {
			own, _ := branchEnd(a, entry.UUID)
			return min(b.sharable(end), a.sharable(own))
		}
	}
	return 0
}

// branchEnd returns a copy's last seqno on the branch with the given UUID. That is where the next
// branch begins, or else where the copy's complete data ends. The result ok is false if the copy
// doesn't have the branch.
func branchEnd(c Copy, uuid uint64) (seqno uint64, ok bool) {
	i := slices.IndexFunc(c.FailoverLog, func(entry kv.FailoverEntry) bool { return entry.UUID == uuid })
	switch {
	case i < 0:
		return 0, false
	case i == 0:
		return c.completeSeqno(), true
	default:
		return min(c.FailoverLog[i-1].Seqno, c.completeSeqno()), true
	}
}

// lacksDurable reports whether the first copy is missing any durable write that the second has
// confirmed. The caller must already have read any failover logs that [contains] needs to compare
// them.
func lacksDurable(whole, part Copy) bool {
	if contains(whole, part) == yes {
		return false
	}
	upper, _ := commonSeqno(whole, part)
	return part.HighPrepared > upper
}

// lostTail reports whether a replica or pending copy is ahead of the active by non-durable writes
// only. That happens when the active's engine is killed, and loses writes that it had already
// replicated.
//
// Call it only if [contains] can compare the two copies without returning [unread].
func lostTail(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	return part.isReplicatedOnly() && shared && upper > 0 && part.HighPrepared <= upper
}

// isUncommitted reports whether a dead copy is ahead of the current active only by durable writes
// that were never committed. No client was told that those writes had succeeded, so they may be
// dropped.
//
// Call it only if [contains] can compare the two copies without returning [unread].
func isUncommitted(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	// Don't trust a replica, which receives commits late, or a killed engine, which may have lost
	// them. An engine adds a failover log entry when it restarts after a kill, so assume a kill if
	// no changes follow the newest entry.
	killed := len(part.FailoverLog) == 0 || part.FailoverLog[0].Seqno >= part.completeSeqno()
	return part.State == mcbp.VBucketDead && !killed && shared && part.Visible > 0 && part.Visible <= upper
}
