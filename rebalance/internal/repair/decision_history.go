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
	// HighPrepared is the seqno of the last durable write that the copy has confirmed, or accepted
	// if the copy is active. While a replica waits for its disk, the value is an upper bound: see
	// [workercmd.Copy.LastDurable].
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
	// Unadmitted means that the copy came back from a restart as an active, and hasn't been
	// compared with the other copies since.
	//
	// The field Loaded is then the last seqno that the engine found in the copy's file. The copy
	// may have later changes, such as expirations. But the engine has made those before the manager
	// let clients in, and before it had any streams, so no other copy has them.
	Unadmitted bool
	Loaded     uint64
	// ResumesFrom, HasLowerTTL and MarkedStale decide whether the copy is stale: see
	// decision_stale.go. They are only set for a copy that is outside the chain, or is not in sync.
	//
	// ResumesFrom is the lowest seqno from which the copy can resume without missing a deletion.
	ResumesFrom uint64
	// HasLowerTTL means that the copy has a lower maximum TTL for some collection than the bucket
	// has now. The copy may therefore have missed a change that raised that limit.
	HasLowerTTL bool
	// MarkedStale means that the copy must be rebuilt, because a maximum TTL was raised after its
	// node had been failed over. The node's streams may have outlasted the failover. The copy may
	// then have received new documents, and applied the old, lower limit to them.
	MarkedStale bool
	// Producer is the node from which the copy's worker has been told to replicate. It is only set
	// if the copy is in the chain, and its node admits clients.
	//
	// If the producer is the active, [view.isStale] needn't check whether the copy has to be
	// rebuilt. That was checked before the copy got its stream.
	Producer string
}

// sharable returns the given seqno, lowered if necessary to the last change that this copy can have
// in common with any other copy.
//
// That only affects a copy with the field Unadmitted set. Its node has had no streams since it
// restarted, so no other copy has the changes after c.Loaded, the last seqno that was in its file.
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

// mayHaveAdvanced reports whether the copy may have higher seqnos than it has reported. Clients
// keep writing to an active while the other nodes are polled, so a replica may seem to be ahead of
// it. The doubt ends when the active's failover log is read, because its seqnos are then read
// again.
func (c Copy) mayHaveAdvanced() bool { return c.State == mcbp.VBucketActive && c.FailoverLog == nil }

// acknowledgedPart returns the copy as it should be compared with other copies. Normally that is
// the copy itself. But if the copy is dead, and its newest branch has no change that clients could
// see, the result omits that branch and its changes.
//
// Such a branch arises when a killed engine comes back with an active, although another copy has
// become active meanwhile. Before the manager can demote the old active, the engine commits or
// aborts its pending durable writes, which uses new seqnos. If none of that is visible to clients,
// those seqnos mustn't make the copy count as diverged.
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

// contains reports whether the first copy, whole, has all the data of the second copy, part, that
// must be kept. If it has, the second copy can be deleted without loss. The result is [unread] if
// the answer depends on a failover log that hasn't been read.
//
// The first copy contains the second if the second could replicate from the first without a
// rollback. A rollback is also acceptable if it would only undo a branch without changes, or a
// snapshot that the second copy hasn't received completely.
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

// commonSeqno finds out how far the copy in the argument whole follows the history of the copy in
// the argument part. It takes the branch on which the second copy has its latest changes, and looks
// for that branch in the first copy.
//
// The result shared reports whether the first copy has the branch. If so, the result seqno is the
// first copy's last seqno on it.
func commonSeqno(whole, part Copy) (seqno uint64, shared bool) {
	part = part.acknowledgedPart()
	if whole.UUID == part.UUID && whole.UUID != 0 {
		return part.sharable(whole.sharable(whole.completeSeqno())), true
	}
	// Search the second copy's failover log from its newest branch back to the one with its latest
	// changes. The newer branches are empty, but if the first copy has one of them, that proves a
	// shared history just as well. This matters because a failover log has a limited length: after
	// many crashes, empty branches are the only entries left.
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

// lacksDurable reports whether the second copy, part, has confirmed durable writes that the first
// copy, whole, doesn't have. The copies' failover logs must have been read, if [contains] needs
// them.
func lacksDurable(whole, part Copy) bool {
	if contains(whole, part) == yes {
		return false
	}
	upper, _ := commonSeqno(whole, part)
	return part.HighPrepared > upper
}

// lostTail reports whether the second copy, part, is only ahead of the given active by plain writes
// that it has received over a stream. That happens if the active's engine is killed, and loses
// writes that it had already replicated. The copies' failover logs must have been read, if
// [contains] needs them.
func lostTail(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	return part.isReplicatedOnly() && shared && upper > 0 && part.HighPrepared <= upper
}

// isUncommitted reports whether the copy in the argument part is a former active whose only extra
// data, compared with the given active, is durable writes that it never committed. That happens if
// it was failed over while clients were writing. No client was told that those writes had
// succeeded, so they may be dropped.
//
// The result is false for two kinds of copy on which an uncommitted write may still have succeeded:
//
//   - A replica, because it only receives the commit after the client has got its answer.
//   - A former active whose engine was killed, because it may have lost a commit that was only in
//     memory. The sign of a kill is that the copy's newest branch begins at the end of its data.
//
// The copies' failover logs must have been read, if [contains] needs them.
func isUncommitted(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	killed := len(part.FailoverLog) == 0 || part.FailoverLog[0].Seqno >= part.completeSeqno()
	return part.State == mcbp.VBucketDead && !killed && shared && part.Visible > 0 && part.Visible <= upper
}
