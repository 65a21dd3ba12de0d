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
	// HighPrepared is the seqno of the copy's last durable write: the last that an active has
	// accepted, or that a replica has confirmed. It may be too high while a replica waits for its
	// disk: see [workercmd.Copy.LastDurable].
	HighPrepared uint64
	// Visible is the seqno of the last change that clients can read, or 0 if unknown.
	Visible uint64
	// UUID identifies the newest branch of the copy's history.
	UUID uint64
	// FailoverLog is the copy's whole history, newest branch first. It is nil if it hasn't been
	// read, which is normal until a [Hold] asks for it. It is empty, but not nil, if reading it has
	// failed, and then proves nothing.
	//
	// When the log of an active is read, its seqnos are read again too. So once an active has a
	// log, its seqnos are newer than those of all other copies.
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
	// ResumesFrom is the lowest seqno from which the copy can resume its stream without missing a
	// deletion whose tombstone has been purged.
	//
	// This field and the next two decide whether an old copy can catch up, or must be rebuilt from
	// scratch: see decision_stale.go. They are only set if the copy is outside the chain, or not in
	// sync.
	ResumesFrom uint64
	// HasLowerTTL means that the copy has a lower maximum TTL for some collection than the bucket
	// has now. The copy may therefore have missed a change that raised that limit.
	HasLowerTTL bool
	// MarkedStale means that the copy must be rebuilt, because a maximum TTL was raised after its
	// node had been failed over. The node may have kept replicating for a while after the failover.
	// It would then have applied the old, lower limit to new documents.
	MarkedStale bool
	// Producer is the node that the copy is set up to replicate from. It is empty if the copy is
	// outside the chain, or if its node has client traffic disabled.
	//
	// If Producer is the vbucket's active, [view.isStale] assumes that the copy needn't be rebuilt,
	// because that was checked before the stream was set up.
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

// mayHaveAdvanced reports whether the copy's seqnos may be out of date. Clients keep writing to an
// active while the nodes are polled, so a replica that answers later can seem to be ahead of it.
// Reading the active's failover log refreshes its seqnos, so the result is false once that log has
// been read.
func (c Copy) mayHaveAdvanced() bool { return c.State == mcbp.VBucketActive && c.FailoverLog == nil }

// acknowledgedPart returns the copy without any final changes that should be ignored when copies
// are compared. It only removes something from a dead copy: the newest failover log entry and the
// changes after it, if clients could see none of those changes.
//
// Such changes arise when a killed engine restarts with its old active, although another copy has
// been promoted meanwhile. Before the manager can demote the old active, the engine commits or
// aborts its pending durable writes, which uses up new seqnos. As long as nothing became visible to
// clients, those seqnos mustn't make the copy count as diverged.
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

// verdict is a yes or no that may depend on failover logs.
type verdict uint8

const (
	no verdict = iota
	yes
	// unread means that the answer depends on a failover log that has not been read.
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

// commonSeqno reports how far the first copy has got in the second copy's history.
//
// It finds the failover log entry (the branch) under which the second copy has its latest changes.
// If the first copy has that branch too, commonSeqno returns the first copy's last seqno on it, and
// true. Otherwise it returns false.
func commonSeqno(whole, part Copy) (seqno uint64, shared bool) {
	part = part.acknowledgedPart()
	if whole.UUID == part.UUID && whole.UUID != 0 {
		return part.sharable(whole.sharable(whole.completeSeqno())), true
	}
	// Walk the second copy's failover log from the newest entry back to the one that its latest
	// changes belong to. The entries on the way have no changes, but finding one of them in the
	// first copy proves a shared history just as well. They may be the only proof left, because
	// after many crashes they have pushed all older entries out of the log.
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

// lacksDurable reports whether the first copy is missing any durable write that the second copy has
// confirmed. The caller must have read any failover logs that [contains] needs to compare the two.
func lacksDurable(whole, part Copy) bool {
	if contains(whole, part) == yes {
		return false
	}
	upper, _ := commonSeqno(whole, part)
	return part.HighPrepared > upper
}

// lostTail reports whether the second copy is a replica (or pending) whose only extra data,
// compared with the active, is non-durable writes. That happens when the active's engine is killed,
// and loses writes that it had already replicated.
//
// The caller must have read any failover logs that [contains] needs to compare the two copies.
func lostTail(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	return part.isReplicatedOnly() && shared && upper > 0 && part.HighPrepared <= upper
}

// isUncommitted reports whether the second copy's only extra data, compared with the active, is
// durable writes that are known to have failed. No client was told that they had succeeded, so they
// may be dropped. An active is left with such writes if it is failed over before it can commit
// them.
//
// The result is false for two kinds of copy, on which a write may look uncommitted although it has
// succeeded:
//   - A replica. It only receives the commit after the client has got its reply.
//   - A former active whose engine was killed. It may have lost a commit that was only in memory. A
//     kill is recognised by a newest failover log entry that has no changes after it.
//
// The caller must have read any failover logs that [contains] needs to compare the two copies.
func isUncommitted(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	killed := len(part.FailoverLog) == 0 || part.FailoverLog[0].Seqno >= part.completeSeqno()
	return part.State == mcbp.VBucketDead && !killed && shared && part.Visible > 0 && part.Visible <= upper
}
