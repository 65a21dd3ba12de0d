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
// sync if there is proof that it kept up until the active's last sign of life.
//
// The proof works as follows. The manager, or the replica's agent, notes the active's seqno at a
// certain time. Once the replica has reached that seqno, it is proved to have every change from
// before that time. This file calls the noted seqnos a [snapshot], which has nothing to do with a
// DCP snapshot.
//
// A replica has reached a seqno if it is complete up to that seqno in memory.
// bucketworker/snapshots.go explains how that is determined while the replica is in the middle of a
// DCP snapshot.

const (
	// WatchInterval is how often [Tracker.Watch] must get a poll.
	WatchInterval = 2 * time.Second
	// maxLag is how long a replica may trail an active that serves clients, and still be in sync.
	// It is longer than the time between two NOOPs on a working link, so an idle link doesn't look
	// as if it hung.
	maxLag = 3 * time.Second
	// maxProofAge decides whether a replica still counts as in sync once its active is lost. The
	// replica must be proved to have every change that was made more than maxProofAge before the
	// loss. The value is two poll intervals rather than one, because even a healthy replica may not
	// yet have reached the seqno that the active had at its last poll.
	//
	// The time of the loss is only known to within a second. Adding that second gives the guarantee
	// that a failover loses at most the last 5 s of non-durable writes.
	maxProofAge = 2 * WatchInterval
	// snapshotSpacing is the minimum time between two polls whose results are both kept as a
	// [snapshot]. It bounds the number of snapshots when polls follow each other closely.
	snapshotSpacing = 500 * time.Millisecond
)

// link is the replication from one node to another.
type link struct{ producer, consumer string }

// snapshot is the state of a node's copies at one point in time.
type snapshot struct {
	at     time.Time
	copies map[uint16]workercmd.Copy
}

// aheadOf reports whether the given replica still lacks changes that the active of vb had when s
// was recorded. It returns false if the copy of vb in s isn't active.
func (s snapshot) aheadOf(vb uint16, replica workercmd.Copy) bool {
	return s.copies[vb].State == mcbp.VBucketActive && replica.Complete < s.copies[vb].HighSeqno
}

// latest returns a node's newest snapshot, which is from the last poll at which the node admitted
// clients. It returns the zero value if there is none.
func (t *Tracker) latest(name string) snapshot {
	if snapshots := t.node(name).snapshots; len(snapshots) > 0 {
		return snapshots[len(snapshots)-1]
	}
	return snapshot{}
}

// takeSnapshots adds a snapshot for each node that admits clients. It keeps the node's earlier
// snapshots that are at most [maxProofAge] old. Of the snapshots that are older than that, it only
// keeps the newest.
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

// WasEmpty reports whether an active was still empty shortly before its last sign of life, that is,
// at most [maxProofAge] earlier. All its documents then stem from its last few seconds.
func (t *Tracker) WasEmpty(vb uint16, active string) bool {
	n := t.node(active)
	return slices.ContainsFunc(n.snapshots, func(s snapshot) bool {
		return n.serving.Sub(s.at) <= maxProofAge && s.copies[vb].State == mcbp.VBucketActive && s.copies[vb].HighSeqno == 0
	})
}

// Admitted records that a restarted node has begun to serve clients, at the time given by now.
func (t *Tracker) Admitted(name string, now time.Time) {
	// Replicas are checked for lag against the seqnos in their active's snapshots. Clients have
	// written nothing since the restart, so replace those snapshots with one that has no seqnos. No
	// replica counts as lagging behind it.
	t.node(name).snapshots = []snapshot{{at: now}}
	t.ForgetRefusal(name)
}

// LastHeard records when a node last sent something before it went down. The node may have served
// clients until then, so its replicas must have kept up until then. Pass the zero time if the time
// is unknown.
//
// LastHeard does nothing if clients were never let in since the node last loaded the bucket,
// because the node then took no writes.
func (t *Tracker) LastHeard(name string, at time.Time) {
	if n := t.node(name); !t.wasNeverAdmitted(name) {
		n.serving = later(n.serving, at)
	}
}

// MayServe is for a node that doesn't answer the manager, but may still be running. If nothing
// shows when that node last served clients, MayServe records that it may be serving them now.
//
// It does nothing if such a time is already recorded, or if the previous manager saw the node go
// down.
func (t *Tracker) MayServe(name string, now time.Time) {
	if n := t.node(name); n.serving.IsZero() && !n.goneAtHandover {
		t.LastHeard(name, now)
	}
}

// noteSignsOfLife records which nodes serve clients, and when each node last heard from the nodes
// that it replicates from.
func (t *Tracker) noteSignsOfLife(p *poll) {
	for name, answer := range p.Answers {
		if answer.Admits {
			t.node(name).serving = later(t.node(name).serving, p.At)
		}
		for producer := range answer.Heard {
			// A restarted producer talks to its replicas before it serves clients, so hearing from
			// it is no sign that it takes writes.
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

// noteSilence records which nodes are gone: they haven't answered, and no other node hears from
// them. It reports whether that has changed for any node.
func (t *Tracker) noteSilence(p *poll) (changed bool) {
	before := maps.Clone(t.silent)
	for name := range t.traces {
		t.silent[name] = !p.hasAnswered(name) && !slices.Contains(p.Heard, name)
	}
	return !maps.Equal(before, t.silent)
}

// silence returns how long the node that gave an answer has heard nothing from a producer. Agents
// of earlier releases only report that time in minutes, rounded up. For them, the result is the
// shortest time that fits their report.
func silence(answer workercmd.Copies, producer string) time.Duration {
	return max(answer.Silent[producer], answer.Heard[producer]-time.Minute)
}

// isLagging reports whether a replica may lack more than the last few seconds of its active's
// changes.
//
// While the active's node admits clients, a streaming replica lags if its link has been silent for
// longer than [maxLag], or if it hasn't reached a snapshot that is older than that. Once the active
// is lost, the replica lags if its latest proof is more than [maxProofAge] older than the loss.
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
		// Neither the replica nor its active has answered, so don't count the replica as lagging
		// yet. When it answers again, it may bring proof that it kept up. If the active serves
		// clients again before that, the check at the top of this function applies instead.
		return false
	case lastState == mcbp.VBucketDead:
		return false // a dead copy took no writes that the replica could have missed
	case replica.State == mcbp.VBucketActive, wasActive:
		// The map names this copy as a replica, but it is active, or was active before its node
		// restarted. So a move has already made it take over, and hasn't updated the map yet. A
		// takeover transfers every change, so the copy lacks nothing.
		return false
	case p.hasAnswered(c.active) && t.inSync(Key{c.VB, c.active}) && (!p.hasAnswered(c.Node) || active.HighSeqno <= replica.Complete):
		// The active has restarted, but is still in sync, so it has lost nothing. The replica
		// either has all the active's changes, or hasn't answered, so there is no sign that it
		// lags.
		return false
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
	if until.Equal(t.node(c.Node).storedUntil) {
		// This time was loaded from the store, so it was read from the previous manager's clock.
		// That clock may have been ahead of ours, so the time doesn't prove how recently the
		// replica was up to date.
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

// lostAt returns when the active of the replica c stopped serving clients.
//
// If this manager has never seen the active serve, it relies on when the agents of other nodes last
// heard from the active. At least one of those must be a third node. The replica's own report isn't
// enough, because its link may have hung while the active still served. Without a third node's
// report, lostAt assumes that the active has served until now.
//
// The second result is true if the caller needn't check whether the replica kept up, because the
// stored gaps already answer that question. That is so in two cases:
//   - The previous manager saw the active go down while the replica was answering, and nobody has
//     heard from the active since.
//   - The active's engine has refused the command to admit clients, and has served none since. In
//     addition, the replica's node must have answered the last poll, or been heard by other nodes.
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
