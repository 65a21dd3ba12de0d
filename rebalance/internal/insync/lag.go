package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// An open stream doesn't prove that a replica keeps up: its link may hang, or be too slow. And once
// an active is lost, nothing shows how much its replicas have missed. So a replica only stays in
// sync with proof that it kept up until the active's last sign of life. For this proof, the manager
// or the replica's agent takes a snapshot of the active's seqnos, and the replica must reach them.
// A replica has reached a seqno if it is complete up to that seqno in memory.
// bucketworker/snapshots.go explains how that is determined while the replica is receiving a DCP
// snapshot.

const (
	// WatchInterval is how often [Tracker.Watch] must get a poll.
	WatchInterval = 2 * time.Second
	// maxLag is how far a replica may be behind an active that serves clients. It is more than the
	// time between two NOOPs on a working link.
	maxLag = 3 * time.Second
	// maxProofAge is the maximum age of the proof when an active is lost. It allows for one
	// snapshot that the replica had not reached yet. The time of the loss is only known to the
	// second, so a failover may lose the plain writes of the last 5 s.
	maxProofAge = 2 * WatchInterval
	// snapshotSpacing bounds the number of snapshots when polls follow each other closely.
	snapshotSpacing = 500 * time.Millisecond
)

// link is the replication from one node to another.
type link struct{ producer, consumer string }

// snapshot is the state of a node's copies at one point in time.
type snapshot struct {
	at     time.Time
	copies map[uint16]workercmd.Copy
}

// aheadOf reports whether an active had changes that a replica still lacks.
func (s snapshot) aheadOf(vb uint16, replica workercmd.Copy) bool {
	return s.copies[vb].State == mcbp.VBucketActive && replica.Complete < s.copies[vb].HighSeqno
}

// latest returns a node's last snapshot, which is empty if there is none.
func (t *Tracker) latest(name string) snapshot {
	if snapshots := t.node(name).snapshots; len(snapshots) > 0 {
		return snapshots[len(snapshots)-1]
	}
	return snapshot{}
}

// takeSnapshots adds a snapshot for each node that serves clients. It keeps those within
// [maxProofAge], and one older one.
func (t *Tracker) takeSnapshots(p *poll) {
	for name, answer := range p.Answers {
		if !answer.Admits || p.At.Before(t.latest(name).at) {
			continue
		}
		kept := t.node(name).snapshots
		if n := len(kept); n > 1 && kept[n-1].at.Sub(kept[n-2].at) < snapshotSpacing {
			kept = kept[:n-1]
		}
		for len(kept) > 1 && p.At.Sub(kept[1].at) > maxProofAge {
			kept = kept[1:]
		}
		t.node(name).snapshots = append(slices.Clip(kept), snapshot{p.At, answer.Copies})
	}
}

// WasEmpty reports whether an active was seen empty at most [maxProofAge] before its last
// sign of life.
func (t *Tracker) WasEmpty(vb uint16, active string) bool {
	n := t.node(active)
	return slices.ContainsFunc(n.snapshots, func(s snapshot) bool {
		return n.serving.Sub(s.at) <= maxProofAge && s.copies[vb].State == mcbp.VBucketActive && s.copies[vb].HighSeqno == 0
	})
}

// Admitted records that a restarted node admits clients from now on.
func (t *Tracker) Admitted(name string, now time.Time) {
	t.node(name).snapshots = []snapshot{{at: now}} // clients have written nothing yet
	t.ForgetRefusal(name)
}

// LastHeard records when a node last sent something before it went down. The time may be zero.
func (t *Tracker) LastHeard(name string, at time.Time) {
	if n := t.node(name); !t.wasNeverAdmitted(name) {
		n.serving = later(n.serving, at)
	}
}

// MayServe records that an unresponsive node, which is not known to be down, may be serving clients
// now. It does nothing if an earlier time is already recorded.
func (t *Tracker) MayServe(name string, now time.Time) {
	if n := t.node(name); n.serving.IsZero() && !n.goneAtHandover {
		t.LastHeard(name, now)
	}
}

// noteSignsOfLife records which nodes serve clients, and when each was last heard by its replicas.
func (t *Tracker) noteSignsOfLife(p *poll) {
	for name, answer := range p.Answers {
		if answer.Admits {
			t.node(name).serving = later(t.node(name).serving, p.At)
		}
		for producer := range answer.Heard {
			// a restarted producer talks to its replicas before it serves clients
			restarted := p.hasAnswered(producer) && !p.Answers[producer].Admits
			if at := (link{producer, name}); t.heard[at].IsZero() || (producer != name && streamsFrom(answer, producer) && !restarted) {
				t.heard[at] = later(t.heard[at], p.At.Add(-silence(answer, producer)))
			}
		}
	}
}

func streamsFrom(answer workercmd.Copies, producer string) bool {
	for _, from := range answer.Streams {
		if from == producer {
			return true
		}
	}
	return false
}

// noteSilence records which nodes are gone, and reports whether that has changed.
func (t *Tracker) noteSilence(p *poll) (changed bool) {
	before := maps.Clone(t.silent)
	for name := range t.traces {
		t.silent[name] = !p.hasAnswered(name) && !slices.Contains(p.Heard, name)
	}
	return !maps.Equal(before, t.silent)
}

// silence returns how long a node has heard nothing from a producer. Agents of earlier releases
// only report minutes, rounded up.
func silence(answer workercmd.Copies, producer string) time.Duration {
	return max(answer.Silent[producer], answer.Heard[producer]-time.Minute)
}

// isLagging reports whether a replica can't be trusted to have all but the latest
// changes of its active.
func (t *Tracker) isLagging(p *poll, c member) bool {
	active, replica := p.copy(c.VB, c.active), p.copy(c.VB, c.Node)
	if p.Answers[c.active].Admits {
		overdue := func(s snapshot) bool {
			return p.At.Sub(s.at) > maxLag && s.copies[c.VB].UUID == active.UUID && s.aheadOf(c.VB, replica)
		}
		return p.isStreaming(c) &&
			(silence(p.Answers[c.Node], c.active) > maxLag || slices.ContainsFunc(t.node(c.active).snapshots, overdue))
	}
	// The active is unresponsive, or has been restarted.
	lastState := active.State
	if copies := t.latest(c.active).copies; copies != nil {
		lastState = copies[c.VB].State
	}
	_, wasActive := t.unadmitted[c.Key]
	switch {
	case !p.hasAnswered(c.Node) && !p.hasAnswered(c.active):
		return false // the replica may bring proof later, unless the active serves again by then
	case lastState == mcbp.VBucketDead:
		return false // it took no writes
	case replica.State == mcbp.VBucketActive, wasActive:
		return false // it has got every change in a takeover that the map doesn't show yet
	case p.hasAnswered(c.active) && t.inSync(Key{c.VB, c.active}) && (!p.hasAnswered(c.Node) || active.HighSeqno <= replica.Complete):
		return false // it has lost nothing in the restart
	}
	lost, judged := t.lostAt(p.At, c)
	return !judged && lost.Sub(t.provedUntil(p, c)) > maxProofAge
}

// provedUntil returns the latest time up to which a replica is known to have every
// change of its active.
func (t *Tracker) provedUntil(p *poll, c member) time.Time {
	latest := snapshot{p.At, p.Answers[c.Node].Copies}
	if latest.copies == nil {
		latest = t.latest(c.Node)
	}
	replica, until := latest.copies[c.VB], t.inSyncUntil(c.Node)
	if until.Equal(t.node(c.Node).storedUntil) { // this time is from the previous manager, whose clock may have been ahead
		until = time.Time{}
	}
	if replica.Lag > 0 {
		until = later(until, latest.at.Add(-replica.Lag))
	}
	for _, s := range t.node(c.active).snapshots {
		if !s.aheadOf(c.VB, replica) {
			until = later(until, s.at)
		}
	}
	return until
}

// lostAt returns when a replica's active stopped serving clients. If this manager has never seen
// the active serve, the time must come from a third node's agent, because the link to the replica
// may have hung earlier. Without such a witness, lostAt assumes that the active served until now.
//
// judged means that the stored gaps are complete: the previous manager saw the active go down while
// the replica was answering, and nobody has heard from the active since. The gaps are also complete
// if the active has refused admission.
func (t *Tracker) lostAt(now time.Time, c member) (at time.Time, judged bool) {
	if serving := t.node(c.active).serving; !serving.IsZero() {
		return earlier(serving, now), false
	}
	witnessed := false
	for l, heard := range t.heard {
		if l.producer == c.active && l.consumer != c.active {
			at, witnessed = later(at, heard), witnessed || l.consumer != c.Node
		}
	}
	judged = t.node(c.active).goneAtHandover && !t.node(c.Node).goneAtHandover && at.Sub(t.handover) <= maxLag
	judged = judged || (t.isShutSinceRefusal(c.active) && !t.silent[c.Node])
	if !witnessed {
		at = now
	}
	return at, judged
}
