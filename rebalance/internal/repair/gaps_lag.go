package repair

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A stream that is up proves nothing: its link may hang, or be too slow. And once an active is lost, nothing shows how much its replicas have
// missed. So a replica only stays in sync with proof that it kept up until the active's last sign of life. The proof is a poll of the active's
// seqnos, by this manager or by the replica's agent, that the replica has reached.

// maxLag is how far a replica may be behind an active that serves clients. It is more than the time between two NOOPs on a working link.
const maxLag = 3 * time.Second

// proofLasts is how long before the end of an active the proof may date from. It allows for one poll that the replica had not caught up with.
// The end is only known to the second, so a failover may give up the plain writes of the last 5 s.
const proofLasts = 2 * WatchInterval

// link is the replication from one node to another.
type link struct{ producer, consumer string }

// mark is a snapshot of a node's copies.
type mark struct {
	at     time.Time
	copies map[uint16]workercmd.Copy
}

// lags has the evidence. It is not stored: for the next manager it would be out of date.
type lags struct {
	// heard is when the consumer of each link last heard from its producer.
	heard map[link]time.Time
	// serving is the last time at which each node is known to have let clients in.
	serving map[string]time.Time
	// marks has what each node had at the last polls, oldest first. The slices are never changed in place.
	marks map[string][]mark
	// gone has the nodes that the previous manager saw go down, and handover is when that manager last stored the gaps.
	gone     map[string]bool
	handover time.Time
	// missed are the nodes that didn't answer the last poll in time, which began at polled.
	missed []string
	polled time.Time
}

func newLags() lags {
	return lags{heard: map[link]time.Time{}, serving: map[string]time.Time{}, marks: map[string][]mark{}}
}

func (l lags) clone() lags {
	return lags{maps.Clone(l.heard), maps.Clone(l.serving), maps.Clone(l.marks), l.gone, l.handover, l.missed, l.polled}
}

// lastHeard records when a node last sent something before it went down.
func (g *Gaps) lastHeard(node string, at time.Time) {
	if !at.IsZero() && !g.shut[node] {
		g.lags.serving[node] = later(g.lags.serving[node], at)
	}
}

// mayServe is for a node that is not known to be gone. If nothing at all is known about it, it may be serving clients now.
func (g *Gaps) mayServe(node string, now time.Time) {
	if _, seen := g.lags.serving[node]; !seen && !g.lags.gone[node] {
		g.lastHeard(node, now)
	}
}

// listen records the signs of life in the answers to a query.
func (l lags) listen(now time.Time, answers map[string]workercmd.Copies) {
	for node, answer := range answers {
		if answer.Admits {
			l.serving[node] = later(l.serving[node], now)
		}
		streaming := map[string]bool{}
		for _, producer := range answer.Streams {
			streaming[producer] = true
		}
		for producer := range answer.Heard {
			// An engine that was restarted talks to its replicas before it serves clients again.
			is, back := answers[producer]
			if at := (link{producer, node}); l.heard[at].IsZero() || streaming[producer] && (!back || is.Admits) {
				l.heard[at] = later(l.heard[at], now.Add(-silence(answer, producer)))
			}
		}
	}
}

// silence returns how long a node has heard nothing from a producer. Agents of earlier releases only report minutes, rounded up.
func silence(answer workercmd.Copies, producer string) time.Duration {
	return max(answer.Silent[producer], answer.Heard[producer]-time.Minute)
}

// markSpacing bounds the number of marks when polls follow each other closely.
const markSpacing = 500 * time.Millisecond

// remark adds a mark for each node that serves clients. It keeps the marks that are still proof, and one more.
func (l lags) remark(now time.Time, answers map[string]workercmd.Copies) {
	for node, answer := range answers {
		marks := l.marks[node]
		n := len(marks)
		if !answer.Admits || n > 0 && now.Before(marks[n-1].at) {
			continue
		}
		if n > 1 && marks[n-1].at.Sub(marks[n-2].at) < markSpacing {
			marks = marks[:n-1]
		}
		for len(marks) > 1 && now.Sub(marks[1].at) > proofLasts {
			marks = marks[1:]
		}
		l.marks[node] = append(slices.Clip(marks), mark{now, answer.Copies})
	}
}

// lagging reports whether a replica can't be trusted to have all but the latest changes of its active.
func (l *gapLook) lagging(c seenCopy) bool {
	source := c.chain.Active()
	active, back := l.answers[source]
	replica, answered := l.answers[c.node]
	switch {
	case active.Admits:
		return c.fed && (silence(replica, source) > maxLag || slices.ContainsFunc(l.last.lags.marks[source], func(m mark) bool {
			return l.now.Sub(m.at) > maxLag && m.copies[c.vb].UUID == active.Copies[c.vb].UUID && m.beyond(c.vb, replica.Copies[c.vb])
		}))
	case !answered && !back:
		return false // the replica may bring proof later, unless the active serves again by then
	case l.wasDead(c.vb, source):
		return false
	case back && l.gaps.state(c.active()) == inSync && (!answered || active.Copies[c.vb].HighSeqno <= replica.Copies[c.vb].Complete):
		return false // the active was restarted, and has lost nothing
	}
	end, judged := l.endOf(source, c.node)
	return !judged && end.Sub(l.provenUntil(c)) > proofLasts
}

// beyond reports whether an active had changes at a poll that a replica still lacks.
func (m mark) beyond(vb uint16, replica workercmd.Copy) bool {
	return m.copies[vb].State == mcbp.VBucketActive && replica.Complete < m.copies[vb].HighSeqno
}

// wasDead reports whether a copy that doesn't serve clients now took no writes before that either.
func (l *gapLook) wasDead(vb uint16, node string) bool {
	if last := l.last.lags.last(node); last != nil {
		return last[vb].State == mcbp.VBucketDead
	}
	return l.answers[node].Copies[vb].State == mcbp.VBucketDead
}

// provenUntil returns the latest time up to which a replica is known to have every change of its active.
func (l *gapLook) provenUntil(c seenCopy) time.Time {
	latest := mark{l.now, l.answers[c.node].Copies}
	if marks := l.last.lags.marks[c.node]; latest.copies == nil && len(marks) > 0 {
		latest = marks[len(marks)-1]
	}
	replica, until := latest.copies[c.vb], l.last.inSyncUntil(c.node)
	if replica.Lag > 0 {
		until = later(until, latest.at.Add(-replica.Lag))
	}
	for _, m := range l.last.lags.marks[c.chain.Active()] {
		if !m.beyond(c.vb, replica) {
			until = later(until, m.at)
		}
	}
	return until
}

// endOf returns when a node stopped serving clients. If this manager has never seen it serve, only the agent of a third node can tell, because
// the link to replica may have hung before that. Without one, it may have been just now. judged means that the previous manager saw the node
// go while the replica answered, and that nobody has heard from it since: the stored gaps are then complete.
func (l *gapLook) endOf(source, replica string) (end time.Time, judged bool) {
	lags := l.last.lags
	if end, seen := lags.serving[source]; seen {
		return earlier(end, l.now), false
	}
	witnessed := false
	for at, heard := range lags.heard {
		if at.producer == source && at.consumer != source {
			end, witnessed = later(end, heard), witnessed || at.consumer != replica
		}
	}
	judged = lags.gone[source] && !lags.gone[replica] && end.Sub(lags.handover) <= maxLag
	if !witnessed {
		end = l.now
	}
	return end, judged
}

// dead reports whether the copy that should be active serves no clients. A dead copy must have been seen twice, because a takeover may have
// been under way.
func (g *Gaps) dead(vb uint16, node string) bool {
	marks := g.lags.marks[node]
	n := len(marks)
	watched, named := g.actives[copyKey{vb, node}] // if not, the map is newer than the poll
	switch {
	case !watched.shut.IsZero():
		return n == 0 || marks[n-1].at.Before(watched.shut)
	case n == 0 || marks[n-1].copies == nil:
		return false
	}
	state := marks[n-1].copies[vb].State
	if state == mcbp.VBucketDead {
		return n > 1 && marks[n-2].copies[vb].State == mcbp.VBucketDead
	}
	return state != mcbp.VBucketActive && named && watched.state == state
}

// missedPoll reports whether a node has answered neither the last poll nor a later query.
func (l lags) missedPoll(node string) bool {
	return slices.Contains(l.missed, node) && !slices.ContainsFunc(l.marks[node], func(m mark) bool { return m.at.After(l.polled) })
}

// slowLink reports whether the proof of a replica's agent is overdue. Its polls take the same route as the stream, so this shows even if nobody
// writes. If either copy has just changed its state, the agent may not have polled the new active yet.
func (l lags) slowLink(vb uint16, active, replica string) bool {
	steady := func(node string, state mcbp.VBucketState) bool {
		return !slices.ContainsFunc(l.marks[node], func(m mark) bool { return m.copies[vb].State != state })
	}
	return l.last(replica)[vb].Lag > maxLag && steady(active, mcbp.VBucketActive) && steady(replica, mcbp.VBucketReplica)
}

// last returns what a node had at the last poll.
func (l lags) last(node string) map[uint16]workercmd.Copy {
	if marks := l.marks[node]; len(marks) > 0 {
		return marks[len(marks)-1].copies
	}
	return nil
}
