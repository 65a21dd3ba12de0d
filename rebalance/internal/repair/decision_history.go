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
	// Unfinished means that the copy is in the middle of a snapshot. A snapshot omits versions that
	// are replaced by newer ones in it, so the copy is only reliable up to Complete, the end of the
	// last complete snapshot.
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
	// FailoverLog is the whole history, newest branch first. It may be nil until a [Hold] asks for
	// it. It is empty if it could not be read, and then proves nothing. When the log of an active
	// copy is read, its seqnos are read again too, after all copies were queried.
	FailoverLog []kv.FailoverEntry
	// Serves means that the copy is active, and that its node admits clients.
	Serves bool
	// Unadmitted means that the copy came back from a restart as an active, and hasn't been
	// compared with the others since. Loaded is the last seqno that it loaded from its file. Any
	// later changes were made while the node was not admitted.
	Unadmitted bool
	Loaded     uint64
	// ResumesFrom is the lowest seqno from which the copy may resume. HasLowerTTL means that it may
	// have missed a raise of a maximum TTL, and MarkedStale that it may have applied an old one.
	// None is set for a copy that is in sync.
	ResumesFrom uint64
	HasLowerTTL bool
	MarkedStale bool
	// Producer is the node from which the copy has been streaming since its node was admitted.
	Producer string
}

// sharable caps seqno at the last change that another copy can have received from c. A node has no
// streams before it is admitted, so an unadmitted copy has shared nothing beyond Loaded.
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

// hasData reports whether the copy has data that must not be deleted.
func (c Copy) hasData() bool { return c.exists() && c.completeSeqno() > 0 }

// isHalfBuilt reports whether the copy was still receiving its first snapshot.
func (c Copy) isHalfBuilt() bool { return c.exists() && c.HighSeqno > 0 && c.completeSeqno() == 0 }

// isReplicatedOnly reports whether everything in the copy came from an active: clients cannot have
// written to it.
func (c Copy) isReplicatedOnly() bool {
	return c.State == mcbp.VBucketReplica || c.State == mcbp.VBucketPending
}

// mayHaveAdvanced reports whether the copy may have got new changes since it was queried: clients
// keep writing to an active while the other copies are queried.
func (c Copy) mayHaveAdvanced() bool { return c.State == mcbp.VBucketActive && c.FailoverLog == nil }

// acknowledgedPart returns the copy without its newest branch if clients have seen nothing of that
// branch. A killed engine comes back active, and commits or aborts durable writes before it can be
// demoted.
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

// contains reports whether whole has all of part's data that must be kept, so that part can be
// deleted. This is so if a stream from whole to part would need no rollback, or if it would only
// roll back an empty branch, or a snapshot that part has not received completely.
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

// commonSeqno returns the seqno up to which whole shares part's newest non-empty branch, and
// whether whole has that branch at all.
func commonSeqno(whole, part Copy) (seqno uint64, shared bool) {
	part = part.acknowledgedPart()
	if whole.UUID == part.UUID && whole.UUID != 0 {
		return part.sharable(whole.sharable(whole.completeSeqno())), true
	}
	// The empty branches after the newest non-empty one are equally good proof of a shared history.
	// After many crashes they are the only entries left in a failover log.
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

// branchEnd returns c's last seqno on the branch uuid: the start of the next branch, or else the
// end of c's data.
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

// lacksDurable reports whether part has confirmed durable writes that whole does not have. The
// failover logs that matter must have been read.
func lacksDurable(whole, part Copy) bool {
	if contains(whole, part) == yes {
		return false
	}
	upper, _ := commonSeqno(whole, part)
	return part.HighPrepared > upper
}

// lostTail reports whether part is ahead of active only by plain writes that active once had and
// then lost, as happens when an engine is killed. The failover logs that matter must have been
// read.
func lostTail(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	return part.isReplicatedOnly() && shared && upper > 0 && part.HighPrepared <= upper
}

// isUncommitted reports whether part was an active, and is ahead of active only by durable writes
// that it did not commit, as after a failover while clients write. No client was told that they
// succeeded. The failover logs that matter must have been read.
//
// On other copies, uncommitted durable writes may have succeeded. A replica only receives the
// commit after the fact. An active that was killed may have lost a commit that was only in memory;
// such a copy has a new branch that begins at the end of its data.
func isUncommitted(active, part Copy) bool {
	upper, shared := commonSeqno(active, part)
	killed := len(part.FailoverLog) == 0 || part.FailoverLog[0].Seqno >= part.completeSeqno()
	return part.State == mcbp.VBucketDead && !killed && shared && part.Visible > 0 && part.Visible <= upper
}
