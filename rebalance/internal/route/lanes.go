package route

import (
	"cmp"
	"slices"
	"time"
)

// This file decides which connection a write takes.
//
// An engine executes a connection's requests in order, so a write that waits for a replica or a
// takeover holds up everything behind it. The engine's unordered execution would not be enough: it
// stops at 32 waiting requests, and would reorder batches. So reads share one connection, and each
// kind of writes has others, called lanes.

// Kind says which connections a request uses.
type Kind uint8

const (
	// Read changes nothing, so it is repeated if it gets no answer.
	Read Kind = iota
	// PlainWrite asks for no durability, although the bucket's minimum may add it.
	PlainWrite
	// Write may be any request, from a callback that need not report its errors.
	Write
	// DurableWrite waits for a lane of its own.
	DurableWrite
	// forwarded goes to the node that a vbucket is moving to, and waits there during the takeover.
	forwarded
	// plainBatch and durableBatch are for [Client.Batch].
	plainBatch
	durableBatch
	kinds
)

// widths says how many lanes to a node each kind keeps busy before its calls share them.
var widths = [kinds]int{
	PlainWrite: 1, Write: parallelWrites, DurableWrite: parallelWrites, forwarded: parallelWrites,
	plainBatch: parallelWrites, durableBatch: 4 * parallelWrites,
}

const (
	parallelWrites = 16
	// spareLanes is how many lanes each kind may add to its width, in place of stalled ones. The
	// doubts for one replica only get sparesPerReplica, or a dead one would stop all durable
	// writes.
	spareLanes       = 80
	sparesPerReplica = 48
	// maxLoad keeps a lane below the number of abandoned calls at which package kv disconnects.
	maxLoad = 3000
	// stalledAfter is how long a busy lane may go without an answer before writes avoid it.
	stalledAfter = 250 * time.Millisecond
)

// lane is a connection for writes. The client's mutex guards its fields.
type lane struct {
	*session
	addr string
	kind Kind
	// calls counts the callers that are waiting. doubts has the keys of each call that has returned
	// unanswered, oldest first. While there are any, exactly one [Client.probe] runs.
	calls  int
	doubts [][]string
	// progress is when the lane became busy, or a later time at which the node answered.
	progress time.Time
	// replica is that of the latest call.
	replica string
}

func (l *lane) load() int { return l.calls + len(l.doubts) }

// isSilent reports whether the node has answered nothing for the given time. A login doesn't count
// as silence, because another would be no faster.
func (l *lane) isSilent(now time.Time, period time.Duration) bool {
	if now.Sub(l.progress) < period {
		return false
	}
	checked := l.checked.Load()
	if checked == nil || checked.node.Err() != nil {
		return len(l.doubts) > 0
	}
	if last := checked.node.LastAnswer(); last.After(l.progress) {
		l.progress = last
	}
	return now.Sub(l.progress) >= period
}

// lanes are those of one node. They are guarded by the client's mutex.
type lanes struct {
	pools [kinds][]*lane
	// durable has an element for each durable write that has taken a lane of its own.
	durable chan struct{}
}

// choose returns the lane for a call, or nil if it has to wait. A new lane has no session yet.
func (n *lanes) choose(kind Kind, replica string, now time.Time) *lane {
	pool, width := n.pools[kind], widths[kind]
	inDoubt := n.countInDoubt(kind, replica)
	if inDoubt >= width+sparesPerReplica {
		return nil
	}
	var shortest, lastResort *lane
	answering, period := 0, stalledAfter
	for _, l := range pool {
		switch {
		case l.load() == 0:
			if n.isSuspect(l, now, attemptLimit) || (inDoubt >= parallelWrites && n.isSuspect(l, now, stalledAfter)) {
				l.Reset()
			}
			l.progress = now
			return l
		case l.load() >= maxLoad:
		case kind != DurableWrite && !l.isSilent(now, period):
			shortest = shorter(shortest, l)
			if answering++; answering == width {
				return shortest
			}
		case len(l.doubts) == 0:
			lastResort = shorter(lastResort, l)
			if kind == PlainWrite { // the link may just be slow, and each further lane would slow the others
				period = min(2*period, attemptLimit)
			}
		}
	}
	if len(pool) == width+spareLanes {
		return cmp.Or(shortest, lastResort)
	}
	n.pools[kind] = append(pool, &lane{kind: kind})
	return n.pools[kind][len(pool)]
}

func (n *lanes) countInDoubt(kind Kind, replica string) (count int) {
	for _, l := range n.pools[kind] {
		if len(l.doubts) > 0 && l.replica == replica {
			count++
		}
	}
	return count
}

// shorter returns the lane with the lower load. a may be nil.
func shorter(a, b *lane) *lane {
	if a == nil || b.load() < a.load() {
		return b
	}
	return a
}

// isSuspect reports whether an idle lane may have been lost along with a busy one, as happens when
// a firewall drops its state.
func (n *lanes) isSuspect(idle *lane, now time.Time, period time.Duration) bool {
	return idle.isSilent(now, period) && slices.ContainsFunc(slices.Concat(n.pools[:]...), func(l *lane) bool {
		return l.load() > 0 && l.isSilent(now, period)
	})
}

// resetIdle closes the idle lanes after another has broken. Nothing else would notice if they are
// broken too, and each would cost another write.
func (n *lanes) resetIdle() {
	for _, l := range slices.Concat(n.pools[:]...) {
		if l.load() == 0 {
			l.Reset()
		}
	}
}
