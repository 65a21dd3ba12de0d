package insync

import (
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// After a clean stop, an engine may have exactly the data that it had at its previous start.
// Usually that means that nobody has written to it in between. But it may also have been given
// those earlier files again, for example from a snapshot of its disk. In that case the copies on
// other nodes have later writes.
//
// So only the other copies can tell the two cases apart. Machines don't all boot at once, and the
// tracker may have to wait for those copies to answer. Meanwhile it assumes that the restarted copy
// has lost writes, and gives it a [Gap] with Forgot and Undecided set. So if the manager continues
// without the other copies, it reports a possible loss.
//
// The other copies may never answer, or may be unable to prove their own clean stop. So a repair
// avoids the ambiguity where it can: after a start, it adds an entry to the failover log of one of
// the node's actives. The files that the engine started from lack that entry, so the next start
// shows whether they have been put back.

// NeedsBranch reports whether a repair should add a failover log entry to one of a node's actives.
// The entry serves as a marker: if it is missing after the next restart, the node's files have been
// rolled back, for example to a disk snapshot.
//
// A marker is needed if the node has restarted after a clean stop, hasn't been opened to clients
// yet, and has had no new failover log entry since it started.
func (t *Tracker) NeedsBranch(name string) bool {
	return t.node(name).stoppedCleanly && t.traces[name].Branched == 0 && t.wasNeverAdmitted(name) && !t.HasRefused(name)
}

// NoteBranch records a node's answer after a repair has given one of its actives a new branch.
// Otherwise, after the node's next restart, the new branch would look like the result of a crash.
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
//
// The hard case is an engine that starts with exactly the same data as last time. Either nothing
// was written in between, or its files were rolled back, and only the chain's other copies can tell
// which. The copy then counts as intact if all of them have answered, have lost nothing themselves,
// and have no higher seqno. A chain without replica slots has nothing to compare with, so its copy
// is trusted.
func (t *Tracker) judgeRestart(p *poll, key Key, chain vbmap.Chain) verdict {
	if t.isDamaged(p, key, chain) || t.isOvertaken(p, key, chain) {
		return damaged
	}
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
	case restart == unproved:
		// The node may have crashed, so the copy may have lost writes. The exception is a copy that
		// has been out of service since an earlier restart, waiting to be compared with the other
		// copies. It has taken no writes, so it had none to lose.
		//
		// But an operator can promote such a copy without waiting for the comparison. That leaves
		// the copy alone in its chain, so make no exception for chains with one member.
		loaded, unadmitted := t.unadmitted[key]
		waiting := p.before[key].Undecided || (unadmitted && now.HighSeqno >= loaded)
		return !waiting || len(chain.Members()) == 1
	default:
		return restart == killed
	}
}

// stopWaiting gives up waiting for the other copies to show that a restarted copy has lost nothing.
// It clears [Gap].Undecided, so the copy is assumed to have lost writes until it has caught up. It
// is called when the chain changes, because the copies that could have given that proof may be
// leaving.
func (t *Tracker) stopWaiting(key Key) {
	if gap := t.gaps[key]; gap.Undecided {
		gap.Undecided = false
		t.setGap(key, gap)
	}
}
