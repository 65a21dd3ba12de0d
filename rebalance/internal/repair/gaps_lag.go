package repair

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A stream that is up proves nothing: its link may hang, or its consumer may take no data. And once an active is lost, nothing shows how much
// its replicas have missed. So a replica only stays in sync with proof that it kept up for as long as the active served clients.

// maxLag is how far a replica may be behind its active. It is more than the time between two NOOPs on a working link. Because an active's end
// is only known to the second, a failover may give up plain writes of a slightly longer time.
const maxLag = 3 * time.Second

// proofLasts is how long after a poll its seqnos still count as what the active had. It allows for one poll that a replica had not caught up
// with when the active was lost.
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
	// working is the last time at which each link is known to have worked.
	working map[link]time.Time
	// serving is the last time at which each node is known to have let clients in.
	serving map[string]time.Time
	// marks has what each node had at the last polls, oldest first. The slices are never changed in place.
	marks map[string][]mark
	// unwatched is when the last manager last stored the gaps, zero if there was none.
	unwatched time.Time
	// gone has the nodes that were already silent for that manager.
	gone map[string]bool
}

func newLags() lags {
	return lags{working: map[link]time.Time{}, serving: map[string]time.Time{}, marks: map[string][]mark{}}
}

func (l lags) clone() lags {
	return lags{maps.Clone(l.working), maps.Clone(l.serving), maps.Clone(l.marks), l.unwatched, l.gone}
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

// listen updates working and serving from the answers to a query.
func (l lags) listen(now time.Time, answers map[string]workercmd.Copies) {
	for node, answer := range answers {
		if answer.Admits {
			l.serving[node] = later(l.serving[node], now)
		}
		for _, producer := range answer.Streams {
			if _, timed := answer.Heard[producer]; !timed { // the agent reports no time, so a live stream has to do
				l.working[link{producer, node}] = later(l.working[link{producer, node}], now)
			}
		}
		for producer, minutes := range answer.Heard {
			silence := max(answer.Silent[producer], minutes-time.Minute) // agents of the last release only have minutes, rounded up
			l.working[link{producer, node}] = later(l.working[link{producer, node}], now.Add(-silence))
		}
	}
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

// behind reports whether a replica lacks changes that its active had more than maxLag ago. If the active is lost or was restarted, it may have
// taken any number of writes since its last mark, so the replica must have reached a mark from the active's last moments.
func (l *gapLook) behind(vb uint16, node, source string) bool {
	marks, has := l.last.lags.marks[source], l.answers[node].Copies[vb].Complete
	lacks := func(m mark) bool { return m.copies[vb].State == mcbp.VBucketActive && has < m.copies[vb].HighSeqno }
	if is := l.answers[source]; is.Admits {
		return slices.ContainsFunc(marks, func(m mark) bool {
			return l.now.Sub(m.at) > maxLag && m.copies[vb].UUID == is.Copies[vb].UUID && lacks(m)
		})
	}
	if len(marks) == 0 || marks[len(marks)-1].copies[vb].State == mcbp.VBucketDead {
		return false // this manager has never seen it serve, so that only [gapLook.cutOff] can tell
	}
	if is, back := l.answers[source]; back && is.Copies[vb].HighSeqno <= has && !l.last.forgetful(vb, source, l.restarts) {
		return false // it still has everything, and so has the replica
	}
	end := earlier(l.last.lags.serving[source], l.now)
	return !slices.ContainsFunc(marks, func(m mark) bool { return end.Sub(m.at) <= proofLasts && !lacks(m) })
}

// forgetful reports whether a copy may have lost changes in a restart.
func (g *Gaps) forgetful(vb uint16, node string, restarts map[string]restart) bool {
	return restarts[node] != 0 || g.of.state(copyKey{vb, node}) != inSync
}

// dead reports whether a copy was dead at the last two polls. At a single one, a takeover may have been under way.
func (l lags) dead(vb uint16, node string) bool {
	marks := l.marks[node]
	n := len(marks)
	return n > 1 && marks[n-1].copies[vb].State == mcbp.VBucketDead && marks[n-2].copies[vb].State == mcbp.VBucketDead
}

// last returns what a node had at the last poll.
func (l lags) last(node string) map[uint16]workercmd.Copy {
	if marks := l.marks[node]; len(marks) > 0 {
		return marks[len(marks)-1].copies
	}
	return nil
}

// cutOff reports whether an active has served clients for more than maxLag after its link to a replica last worked, which was at the time
// since.
func (l *gapLook) cutOff(vb uint16, node, source string) (since time.Time, cut bool) {
	is, answered := l.answers[source]
	if answered && is.Copies[vb].State == mcbp.VBucketDead || l.last.answers[source].Copies[vb].State == mcbp.VBucketDead && !answered {
		return since, false
	}
	since, known := l.last.lags.working[link{source, node}]
	if !known {
		since = l.last.noted
		if _, queried := l.last.answers[source]; !queried && !l.last.lags.unwatched.IsZero() {
			since = l.last.lags.unwatched // this manager's own looks say nothing about the link
		}
	}
	end, seen := l.last.lags.serving[source]
	if !seen {
		intact := answered && !l.restarts[source].forgets(is.Copies[vb].State)
		if intact || l.last.lags.gone[source] || l.last.noted.IsZero() {
			return since, false // the active still has everything, or the last manager has seen it go
		}
		end = l.endOf(source, node)
	}
	return since, end.Sub(since) > maxLag
}

// endOf returns when a node was lost that this manager has never seen. Only the agents of third nodes can tell, because the link to
// replica may have hung before that. Without them it may have been just now.
func (l *gapLook) endOf(source, replica string) (end time.Time) {
	for at, worked := range l.last.lags.working {
		if at.producer == source && at.consumer != source && at.consumer != replica {
			end = later(end, worked)
		}
	}
	if end.IsZero() {
		return l.now
	}
	return end
}
