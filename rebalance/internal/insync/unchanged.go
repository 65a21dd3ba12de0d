package insync

import (
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// After a clean stop, an engine may have the same data as at its previous start. Usually that means
// that nobody has written to it. But its files may also have been replaced with older ones, in
// which case the copies on other nodes have the later writes. Machines don't all boot at once, so
// the verdict waits until those copies have answered. Meanwhile the restarted copy counts as having
// forgotten writes, so that continuing without the other copies is reported as a possible loss.
//
// The other copies may be missing, or unable to prove their own clean stop. So a repair avoids the
// ambiguity where it can: after a start, it gives one active a new branch, which the files that the
// engine started from don't contain.

// NeedsBranch reports whether a node's actives still have the branches of its last clean stop.
func (t *Tracker) NeedsBranch(name string) bool {
	return t.node(name).stoppedCleanly && t.traces[name].Branched == 0 && t.wasNeverAdmitted(name) && !t.HasRefused(name)
}

// NoteBranch records a node's answer after a repair has given it a new branch. The new branch would
// otherwise look like the result of a crash.
func (t *Tracker) NoteBranch(name string, answer workercmd.Copies) {
	if t.isSameIncarnation(name, answer) {
		t.setTrace(name, t.traces[name].next(answer))
	}
}

// verdict says whether a restart has cost a copy any changes.
type verdict uint8

const (
	intact verdict = iota
	undecided
	damaged
)

// judgeRestart returns the verdict on a copy whose node has answered.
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

// isDamaged reports whether a copy may have lost changes since the last poll,
// regardless of other copies.
func (t *Tracker) isDamaged(p *poll, key Key, chain vbmap.Chain) bool {
	now := p.copy(key.VB, key.Node)
	switch restart := p.restarts[key.Node]; {
	case now.State == mcbp.VBucketMissing:
		return true
	case restart == stillRefusing:
		return now.State != mcbp.VBucketActive
	case restart == unproved:
		// A copy that has been waiting for the other copies since an earlier start has taken no
		// writes. The exception is an operator's promotion, which doesn't wait; it leaves a chain
		// with only one member.
		loaded, unadmitted := t.unadmitted[key]
		waiting := p.before[key].Undecided || (unadmitted && now.HighSeqno >= loaded)
		return !waiting || len(chain.Members()) == 1
	default:
		return restart == killed
	}
}

// stopWaiting makes an undecided gap final, because the copies that it waited for may be gone.
func (t *Tracker) stopWaiting(key Key) {
	if gap := t.gaps[key]; gap.Undecided {
		gap.Undecided = false
		t.setGap(key, gap)
	}
}
