package insync

import (
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// After a clean stop, an engine may start with exactly the data that it had at its previous start.
// Usually nobody has written to it in between. But its files may also have been rolled back, for
// example to a disk snapshot, in which case the copies on other nodes have later writes.
//
// Only those other copies can tell the two cases apart, and their machines may still be booting.
// Until they answer, the restarted copy is assumed to have lost writes: see [Gap].Undecided.
//
// The other copies may never answer, or may have lost writes themselves. So a repair avoids the
// ambiguity where it can: after a start, it adds an entry to the failover log of one of the node's
// actives. If the entry is missing at the next start, the files have been rolled back.

// NeedsBranch reports whether a repair should add a failover log entry to one of a node's actives.
// The entry serves as a marker: if it is missing after the next restart, the node's files have been
// rolled back, for example to a disk snapshot.
//
// A marker is needed if the node has restarted after a clean stop, hasn't been opened to clients
// yet, and has had no new failover log entry since it started.
func (t *Tracker) NeedsBranch(name string) bool {
	return t.node(name).stoppedCleanly && t.traces[name].Branched == 0 && t.wasNeverAdmitted(name) && !t.HasRefused(name)
}

// NoteBranch updates the tracker after a repair has added a failover log entry on a node. The
// caller passes the node's reply to a new poll. Without this call, the entry would look like the
// result of a crash after the node's next restart.
func (t *Tracker) NoteBranch(name string, answer workercmd.Copies) {
	if t.isSameIncarnation(name, answer) {
		t.setTrace(name, t.traces[name].next(answer))
	}
}

// verdict says whether a restart has cost a copy any changes.
type verdict uint8

const (
	// intact means that the copy has lost nothing in a restart.
	intact verdict = iota
	// undecided means that the answer depends on copies whose nodes haven't answered yet.
	undecided
	// damaged means that the copy may have lost changes.
	damaged
)

// judgeRestart decides whether a copy has lost changes in a restart. The copy's node must have
// answered the poll.
func (t *Tracker) judgeRestart(p *poll, key Key, chain vbmap.Chain) verdict {
	if t.isDamaged(p, key, chain) || t.isOvertaken(p, key, chain) {
		return damaged
	}
	// An engine with the same data as at its previous start was either idle, or had its files
	// restored from a backup. Only the other copies can tell which, so trust the copy if its chain
	// has no replica slots.
	if (p.restarts[key.Node] != unchanged && !p.before[key].Undecided) || len(chain) == 1 {
		return intact
	}
	others, result := lists.Exclude(chain, key.Node), intact
	if len(others) == 0 {
		return damaged
	}
	for _, name := range others {
		other := Key{key.VB, name}
		switch gap := p.before[other]; {
		case gap.Forgot && !gap.Undecided:
			return damaged
		case !p.hasAnswered(name):
			result = undecided
		case t.isDamaged(p, other, chain), p.copy(key.VB, name).HighSeqno > p.copy(key.VB, key.Node).HighSeqno:
			return damaged
		}
	}
	return result
}

// isDamaged reports whether a copy may have lost changes since the last poll, judging only by the
// answer of its own node.
func (t *Tracker) isDamaged(p *poll, key Key, chain vbmap.Chain) bool {
	now := p.copy(key.VB, key.Node)
	switch restart := p.restarts[key.Node]; {
	case now.State == mcbp.VBucketMissing:
		return true
	case restart == stillRefusing:
		return now.State != mcbp.VBucketActive
	case restart == fenced:
		return now.State != mcbp.VBucketDead
	case restart == unproved:
		// The node may have crashed. That is harmless if the copy has been waiting to be checked
		// since an earlier restart, because it has taken no writes meanwhile.
		//
		// An undecided copy that is its chain's only member gets no such exemption, because an
		// operator may have put it back into use since the last poll.
		loaded, unadmitted := t.unadmitted[key]
		waiting := (p.before[key].Undecided && len(chain.Members()) > 1) || (unadmitted && now.HighSeqno >= loaded)
		return !waiting
	default:
		return restart == killed
	}
}

// stopWaiting gives up waiting for the other copies to show that a restarted copy has lost nothing.
// The copy then counts as having lost writes until it has caught up. It is called when the chain
// changes, because the other copies may be leaving.
func (t *Tracker) stopWaiting(key Key) {
	if gap := t.gaps[key]; gap.Undecided {
		gap.Undecided = false
		t.setGap(key, gap)
	}
}
