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
// To get that proof, the manager or the replica's agent notes the active's seqno from time to time.
// For example, if the active was at seqno 100 at noon, a replica that has reached 100 has every
// change made before noon. This file calls the noted seqnos a [snapshot], which has nothing to do
// with a DCP snapshot.
//
// A replica has reached a seqno if it has all changes up to that seqno, at least in memory.
// bucketworker/snapshots.go explains how that is determined while the replica is in the middle of a
// DCP snapshot.

const (
	// WatchInterval is how often [Tracker.Watch] must get a poll.
	WatchInterval = 2 * time.Second
	// maxLag is how long a replica may trail an active that serves clients, and still be in sync.
	// It is longer than the time between two NOOPs on a working link, so an idle link doesn't look
	// as if it hung.
	maxLag = 3 * time.Second
	// maxProofAge is how long a replica may have trailed its active when the active is lost, and
	// still count as in sync. Progress is only sampled by polls, and a healthy replica may be one
	// sample behind, so the limit is two poll intervals.
	//
	// The time of the loss is only known to within a second, so a failover loses at most
	// maxProofAge + 1 s = 5 s of non-durable writes.
	maxProofAge = 2 * WatchInterval
	// snapshotSpacing is the minimum interval between the older poll results that the tracker
	// retains for a node. It limits their number when polls follow each other closely. The newest
	// result is always retained.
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

// latest returns the state of a node's copies from the last poll that found the node serving
// clients. It returns the zero value if there is no such poll.
func (t *Tracker) latest(name string) snapshot {
	if snapshots := t.node(name).snapshots; len(snapshots) > 0 {
		return snapshots[len(snapshots)-1]
	}
	return snapshot{}
}

// takeSnapshots saves the polled seqnos of each node that is open to clients, so that replicas can
// later be checked for lag against them. It also thins out the node's earlier [snapshot] values,
// and keeps at most one that is older than [maxProofAge].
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

// WasEmpty reports whether an active copy was still empty shortly before it last served clients. If
// so, it can only hold a few seconds of writes: see [maxProofAge].
func (t *Tracker) WasEmpty(vb uint16, active string) bool {
	n := t.node(active)
	return slices.ContainsFunc(n.snapshots, func(s snapshot) bool {
		return n.serving.Sub(s.at) <= maxProofAge && s.copies[vb].State == mcbp.VBucketActive && s.copies[vb].HighSeqno == 0
	})
}

// Admitted records that a restarted node has begun to serve clients, at the time given by now.
func (t *Tracker) Admitted(name string, now time.Time) {
	// Discard the seqnos from before the node restarted, so that its replicas aren't judged by
	// them. Clients have written nothing since the restart, so no replica can lag yet.
	t.node(name).snapshots = []snapshot{{at: now}}
	t.ForgetRefusal(name)
}

// LastHeard tells the tracker when a node last showed a sign of life before it went down. Pass the
// zero time if that is unknown.
//
// The node may have accepted writes until that time. So a replica that streamed from the node must
// have kept up until then to count as in sync.
func (t *Tracker) LastHeard(name string, at time.Time) {
	// A node has accepted no writes if client traffic has been disabled since it loaded the bucket.
	if n := t.node(name); !t.wasNeverAdmitted(name) {
		n.serving = later(n.serving, at)
	}
}

// MayServe records that a node may be serving clients right now, although it doesn't answer the
// manager.
//
// This is only a fallback for when nothing better is known. MayServe does nothing if the tracker
// already knows when the node last served clients, or if the previous manager saw the node go down.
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
			// Traffic from a producer normally shows that it may still be accepting writes. That
			// doesn't hold just after a restart, when it talks to its replicas before it is opened
			// to clients.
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

// silence returns how long a node has heard nothing from a producer, according to the node's reply
// to a poll.
func silence(answer workercmd.Copies, producer string) time.Duration {
	// The silence in Heard is rounded up to whole minutes. Subtract a minute to get a lower bound.
	return max(answer.Silent[producer], answer.Heard[producer]-time.Minute)
}

// isLagging reports whether a replica may lack more than the last few seconds of its active's
// changes.
//
// While the active's node is open to clients, a replica with a stream lags in two cases:
//   - It has heard nothing from the active for longer than [maxLag].
//   - It hasn't reached a seqno that the active had more than maxLag ago.
//
// Once the active is lost, the replica lags unless it is known to have had every change up to
// [maxProofAge] before the loss.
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
		// Neither the replica nor its active has answered. Don't mark the replica as lagging yet,
		// because a later poll may show that it has kept up.
		return false
	case lastState == mcbp.VBucketDead:
		return false // a dead copy took no writes that the replica could have missed
	case replica.State == mcbp.VBucketActive, wasActive:
		// The map names this copy as a replica, but it is active, or was active before its node
		// restarted. So a move has already made it take over, and hasn't updated the map yet. A
		// takeover transfers every change, so the copy lacks nothing.
		return false
	case p.hasAnswered(c.active) && t.inSync(Key{c.VB, c.active}) && (!p.hasAnswered(c.Node) || active.HighSeqno <= replica.Complete):
		// The active has restarted without losing anything, so the replica can be compared with it
		// directly. The replica has either caught up, or hasn't answered and is left to a later
		// poll.
		return false
	}
	lost, judged := t.lostAt(p.At, c)
	return !judged && lost.Sub(t.provedUntil(p, c)) > maxProofAge
}

// provedUntil returns how up to date a replica is known to be: it has every change that its active
// made before the returned time.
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

// lostAt returns when a replica's active stopped serving clients, so that the caller can check how
// far behind the replica was at that time. The second result is true if that check is unnecessary.
func (t *Tracker) lostAt(now time.Time, c member) (at time.Time, judged bool) {
	if serving := t.node(c.active).serving; !serving.IsZero() {
		return earlier(serving, now), false
	}
	// This manager has never seen the active serve, so use the last time that another node heard
	// from it. The replica's word alone isn't enough, because its link may have hung while the
	// active kept serving.
	witnessed := false
	for l, heard := range t.heard {
		if l.producer == c.active && l.consumer != c.active {
			at, witnessed = later(at, heard), witnessed || l.consumer != c.Node
		}
	}
	// If the active went down under the previous manager while the replica was up, that manager
	// will have recorded any lag, so don't check again.
	judged = t.node(c.active).goneAtHandover && !t.node(c.Node).goneAtHandover && at.Sub(t.handover) <= maxLag
	// That relies on the previous manager's clock. Agents measure without it, so believe them if
	// they have heard the active long after the replica last kept up.
	if latest := t.latest(c.Node); latest.copies[c.VB].Lag > 0 {
		judged = judged && at.Sub(latest.at.Add(-latest.copies[c.VB].Lag)) <= maxProofAge
	}
	// An active that has refused to enable client traffic has taken no writes since, so a
	// responsive replica can't have fallen behind.
	judged = judged || (t.isShutSinceRefusal(c.active) && !t.silent[c.Node])
	if !witnessed {
		at = now
	}
	return at, judged
}
