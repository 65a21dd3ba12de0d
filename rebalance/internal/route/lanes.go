package route

import (
	"cmp"
	"slices"
	"time"
)

// This file decides which connection a write takes.
//
// An engine executes a connection's requests in order, so a durable write that waits for a replica
// holds up everything behind it. The engine's unordered execution would not be enough: it stops at
// 32 waiting requests, and would reorder batches. So reads share one connection, and each kind of
// writes has others, called lanes.
//
// Nothing orders the requests of different connections. So a key stays in its lane until the node
// has answered all its writes, even those whose callers have given up. A write that doesn't belong
// in that lane waits in the key's queue until then, and later writes to the key wait behind it.

// Kind says which connections a request uses.
type Kind uint8

const (
	// Read is for requests that never wait for a replica, and are safe to repeat.
	Read Kind = iota
	// PlainWrite asks for no durability. Such writes are pipelined in one lane.
	PlainWrite
	// Write may be any request. It only shares a lane if many are busy.
	Write
	// DurableWrite only shares a lane with writes to the same key.
	DurableWrite
	// plainBatch is a batch without durable requests. Batches may be large, so they are spread over
	// lanes like those of kind Write.
	plainBatch
	// durableBatch is a group from [Map.spread]. One batch may stall many lanes, so these have
	// their own, and only share one if all are taken.
	durableBatch
	kinds
)

// mayWait reports whether such requests may wait for a replica.
func (k Kind) mayWait() bool { return k == Write || k == DurableWrite || k == durableBatch }

const (
	// parallelWrites is how many lanes to a node one kind of writes keeps busy. maxLanes leaves
	// room for those that are stalled, or whose callers have given up.
	parallelWrites = 16
	maxLanes       = 64
	// stalledAfter is how long a busy lane may go without an answer before new keys avoid it.
	stalledAfter = 250 * time.Millisecond
	// evictAfter is how long an abandoned write keeps its lane if there is no other. By then it has
	// reached the engine, which refuses further writes to its key, or it is discarded with the
	// socket.
	evictAfter = time.Second
)

// lane is a connection for writes.
type lane struct {
	*session
	kind Kind
	// load counts the lane's tickets.
	load int
	// progress is when the node last answered, or the lane became busy.
	progress time.Time
	// abandoned are the tickets whose callers have left before the answer, the oldest first.
	// drained is closed when some of them are released.
	abandoned []*ticket
	drained   chan struct{}
}

// ticket is one call's place in a lane.
type ticket struct {
	lane *lane
	keys []string
}

// pin counts the tickets that keep a key in a lane.
type pin struct {
	lane               *lane
	tickets, abandoned int
}

// queue has the calls that wait to write one key.
type queue struct {
	length int
	// head is a semaphore that the first call holds. released wakes that call when one of the key's
	// tickets is released.
	head, released chan struct{}
}

// lanes are those of one node. They are guarded by the client's mutex.
type lanes struct {
	pools  [kinds][]*lane
	pins   map[string]pin
	queues map[string]*queue
	// durable has an element for each durable write that has a lane to itself and a waiting caller.
	durable chan struct{}
}

// admits reports whether a write may follow the earlier ones to its key without waiting for their
// answers.
func (p pin) admits(kind Kind) bool {
	switch {
	case p.lane == nil:
		return true
	case !p.lane.kind.mayWait(): // a durable write would hold up the lane's other keys
		return !kind.mayWait() && !p.lane.outlastsMinimum.Load()
	case p.abandoned > 0: // the connection may be about to be reset
		return false
	}
	// In a lane of kind Write, the caller may be a callback that would wait for itself.
	return p.lane.kind == kind || p.lane.kind == Write
}

// mayWait reports whether an earlier write to the key may be waiting for a replica.
func (p pin) mayWait() bool { return p.lane != nil && p.lane.kind.mayWait() }

// choose returns the lane for keys that have none, or nil if all are taken. A new lane has no
// session yet.
func (n *lanes) choose(kind Kind, now time.Time) *lane {
	pool := n.pools[kind]
	var shortest *lane
	for _, l := range pool {
		if l.load == 0 || (kind == PlainWrite && !l.outlastsMinimum.Load()) {
			return l
		}
		if now.Sub(l.progress) < stalledAfter && (shortest == nil || l.load < shortest.load) {
			shortest = l
		}
	}
	switch {
	case kind != DurableWrite && kind != durableBatch && len(pool) >= parallelWrites && shortest != nil:
		return shortest
	case len(pool) < maxLanes:
		n.pools[kind] = append(pool, &lane{kind: kind})
		return n.pools[kind][len(pool)]
	}
	return nil
}

// evictable returns a lane that only waits for an old abandoned write, or nil.
func (n *lanes) evictable(kind Kind, now time.Time) *lane {
	for _, l := range n.pools[kind] {
		if l.load == 1 && len(l.abandoned) == 1 && now.Sub(l.progress) >= evictAfter {
			return l
		}
	}
	return nil
}

// shortest returns the lane with the fewest tickets.
func (n *lanes) shortest(kind Kind) *lane {
	return slices.MinFunc(n.pools[kind], func(a, b *lane) int { return cmp.Compare(a.load, b.load) })
}

// issue adds a ticket to its lane. None of its keys may be in another.
func (n *lanes) issue(t *ticket, now time.Time) {
	if t.lane.load == 0 {
		t.lane.progress = now
		t.lane.assumesPlain.Store(false)
		t.lane.outlastsMinimum.Store(false)
	}
	n.count(t, 1, 0)
}

// release removes a ticket whose requests have been answered, or were never sent.
func (n *lanes) release(t *ticket, lastAnswer time.Time) {
	if lastAnswer.After(t.lane.progress) {
		t.lane.progress = lastAnswer
	}
	n.count(t, -1, 0)
}

// abandon keeps a ticket in its lane until [lanes.releaseAbandoned].
func (n *lanes) abandon(t *ticket) {
	t.lane.abandoned = append(t.lane.abandoned, t)
	n.count(t, 0, 1)
}

// releaseAbandoned releases the oldest abandoned tickets of a lane.
func (n *lanes) releaseAbandoned(l *lane, count int, now time.Time) {
	for _, t := range l.abandoned[:count] {
		n.count(t, -1, -1)
	}
	l.abandoned = slices.Delete(l.abandoned, 0, count)
	l.progress = now
}

func (n *lanes) count(t *ticket, tickets, abandoned int) {
	t.lane.load += tickets
	for _, key := range t.keys {
		if p := n.pins[key]; p.tickets+tickets > 0 {
			n.pins[key] = pin{t.lane, p.tickets + tickets, p.abandoned + abandoned}
		} else {
			delete(n.pins, key)
		}
		if q := n.queues[key]; q != nil && tickets < 0 && len(q.released) == 0 {
			q.released <- struct{}{}
		}
	}
}
