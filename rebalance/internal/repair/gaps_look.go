package repair

import (
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Each look at a bucket finds one event for each copy. The event decides whether the copy is in sync:
//
//	state \ event   noNews   fellBehind   lostData   caughtUp
//	inSync          inSync   behind       forgot     inSync
//	behind          behind   behind       forgot     inSync
//	forgot          forgot   forgot       forgot     inSync
//
// Between looks, a copy that joins a chain or is rolled back goes to forgot. A copy that a move has built goes to inSync, and so does one that
// is made the active: whatever it lacks is recorded as a loss.

// syncState is what a copy is known to have.
type syncState uint8

const (
	// inSync has every acknowledged change, except those of the last [maxLag].
	inSync syncState = iota
	// behind has every change that it has confirmed, but may lack others.
	behind
	// forgot may even lack changes that it has confirmed.
	forgot
)

// syncEvent is what a look shows about a copy.
type syncEvent uint8

const (
	// noNews means no change: the copy keeps up with its active, or neither can have changed.
	noNews syncEvent = iota
	// fellBehind means that its active has served clients without proof that the copy kept up.
	fellBehind
	// lostData means that its engine was killed, or may have been given older files or none.
	lostData
	// caughtUp means that it streams from an active that is in sync, and has all that the active had at this look or the last one.
	caughtUp
)

// after is the table above.
func (s syncState) after(e syncEvent) syncState {
	return [...][4]syncState{
		inSync: {noNews: inSync, fellBehind: behind, lostData: forgot, caughtUp: inSync},
		behind: {noNews: behind, fellBehind: behind, lostData: forgot, caughtUp: inSync},
		forgot: {noNews: forgot, fellBehind: forgot, lostData: forgot, caughtUp: inSync},
	}[s][e]
}

func (g copyGaps) state(key copyKey) syncState {
	switch gap, has := g[key]; {
	case !has:
		return inSync
	case gap.Forgot:
		return forgot
	}
	return behind
}

// gapLook is one look at all copies.
type gapLook struct {
	last     *Gaps
	now      time.Time
	answers  map[string]workercmd.Copies
	restarts map[string]restart

	// gaps and goals replace those of the last look.
	gaps  copyGaps
	goals map[copyKey]uint64
	disks map[string]*disk
}

func (l *gapLook) vbucket(vb uint16, chain vbmap.Chain) {
	source := chain.Active()
	active := l.answers[source].Copies[vb]
	serving := l.answers[source].Admits && active.State == mcbp.VBucketActive
	for _, node := range chain {
		if node == vbmap.Undefined {
			continue
		}
		answer, answered := l.answers[node]
		fed := serving && answer.Streams[vb] == source
		if l.update(seenCopy{copyKey{vb, node}, chain, serving, fed}) != inSync || !answered {
			continue
		}
		want := answer.Copies[vb].HighSeqno
		if fed {
			want = active.HighSeqno
		}
		l.save(vb, node, want)
		if node != source && !serving { // the copy may never have got its active's last changes
			l.disk(node).late = true
		}
	}
}

// seenCopy is a copy at one look. serving means that clients can write to the chain's active, and fed that the copy streams from it.
type seenCopy struct {
	copyKey
	chain        vbmap.Chain
	serving, fed bool
}

func (c seenCopy) active() copyKey { return copyKey{c.vb, c.chain.Active()} }

// update applies the event of this look to a copy, and records its gap.
func (l *gapLook) update(c seenCopy) syncState {
	before := l.last.of.state(c.copyKey)
	event, since := l.event(c)
	state := before.after(event)
	if state == inSync {
		return state
	}
	gap := Gap{Since: since}
	if before != inSync {
		gap = l.last.of[c.copyKey]
		gap.Fenced = gap.Fenced && l.fenceHolds(c)
		if event == lostData {
			gap.Since = earlier(gap.Since, since)
		}
	}
	gap.Forgot = state == forgot
	l.gaps[c.copyKey] = gap
	if c.serving && c.copyKey != c.active() {
		l.goals[c.copyKey] = l.answers[c.chain.Active()].Copies[c.vb].HighSeqno
	}
	return state
}

// event returns what has happened to a copy, and when the first change may have been made that it lacks because of that.
func (l *gapLook) event(c seenCopy) (event syncEvent, since time.Time) {
	answer, answered := l.answers[c.node]
	is, replica := answer.Copies[c.vb], c.node != c.chain.Active()
	since = l.last.inSyncUntil(c.node)
	lagging := replica && l.lagging(c)
	switch {
	case c.fed && l.reached(c) && !lagging && l.last.of.state(c.active()) == inSync:
		return caughtUp, since
	case answered && is.State == mcbp.VBucketMissing:
		return lostData, time.Time{}
	case answered && l.forgot(c.vb, c.node, c.chain):
		return lostData, since
	case lagging, replica && c.serving && !c.fed:
		return fellBehind, since
	}
	return noNews, since
}

// reached reports whether a replica has all that its active had at this look or the last one.
func (l *gapLook) reached(c seenCopy) bool {
	has := l.answers[c.node].Copies[c.vb].Complete
	goal, hasGoal := l.last.goals[c.copyKey]
	return has >= l.answers[c.chain.Active()].Copies[c.vb].HighSeqno || hasGoal && has >= goal
}
