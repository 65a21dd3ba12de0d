package route

import (
	"cmp"
	"slices"
	"time"
)

// This file decides which connection a write uses.
//
// An engine executes a connection's requests in order, so a write that waits for a replica or for a
// takeover holds up everything behind it. The client therefore has several connections to each
// node: one for all reads, and a pool for each kind of writes. The connections in those pools are
// called lanes.
//
// Engines also offer unordered execution, but that would not be enough. It stops at 32 waiting
// requests, and it would reorder the requests of a batch.

// Kind says what a request may do, and so which connections it uses.
type Kind uint8

const (
	// Read changes nothing, so it is safe to repeat if it gets no answer.
	Read Kind = iota
	// PlainWrite asks for no durability. Many of them are pipelined on one lane.
	PlainWrite
	// DurableWrite is a single request that may wait inside the engine, usually for replicas. It
	// has its lane to itself.
	DurableWrite
	// Callback is a caller's function that gets the connection. It may send any requests, and may
	// change the connection's features. Its result doesn't prove that they were all answered.
	Callback
	kinds
)

// maxLanes is the number of lanes to a node for each kind of writes. The client promises to open at
// most 100 connections to a node, and also needs some for reads and for [Client.nodeList].
var maxLanes = [kinds]int{PlainWrite: 12, DurableWrite: 48, Callback: 36}

const (
	// maxCalls is the number of calls at which a lock or a lane accepts no further calls. A lane
	// that is just below this limit may still be given a lock that has reached it, so a lane can
	// have almost twice as many calls. Twice maxCalls therefore has to stay below the number of
	// abandoned calls at which package kv closes a connection.
	maxCalls = 2000
	// baseStallTimeout is how long a busy lane may go without an answer before it counts as
	// stalled, so that new writes avoid it.
	baseStallTimeout = 250 * time.Millisecond
	// idleTimeout is how long an unused lane stays connected.
	idleTimeout = time.Minute
)

// group identifies the calls that the same fault would hold up, such as the durable writes that
// need the same replicas. Calls only share a lane within their group, so that the fault doesn't
// spread to other calls.
type group struct {
	kind Kind
	// waitsFor has the addresses of the other nodes that a call may have to wait for: its vbucket's
	// first two replicas, or the node that is taking the vbucket over. It is empty for plain
	// writes.
	waitsFor [2]string
}

// lane is a connection for writes. It connects when it is first used, and again after a reset. The
// client's mutex guards its fields.
type lane struct {
	*session
	// stallTimeout is how long the lane may be silent before plain writes move on to the next lane.
	// It starts at baseStallTimeout, and doubles with each of the next five lanes. On a slow link
	// all lanes look stalled, and more of them would only slow each other down.
	stallTimeout time.Duration
	// group is the group to which all the lane's current calls belong. It has no meaning while the
	// lane is idle.
	group group
	// calls is the sum of the calls of all locks that have this lane, including calls in doubt. The
	// lane is idle if calls is 0, and busy otherwise. Ending a connection releases the keys that
	// are in doubt on it, so a busy lane is never disconnected before doubtTimeout.
	calls int
	// keysInDoubt is the total number of keys of the lane's calls that are in doubt.
	keysInDoubt int
	// since is when the lane last changed from idle to busy, or from busy to idle.
	since time.Time
	// finished is when the lane last became idle, and took is how long it had been busy until then.
	finished time.Time
	took     time.Duration
}

// addCalls adds count, which may be negative, to the lane's calls.
func (l *lane) addCalls(count int) {
	if l.calls+count == 0 {
		l.finished, l.took = time.Now(), time.Since(l.since)
	}
	if l.calls == 0 || l.calls+count == 0 {
		l.since = time.Now()
	}
	l.calls += count
}

// isSilent reports whether the lane has been busy for period without getting any answer. Time that
// is spent on logging in doesn't count, because another lane's login would be no faster. A lane
// without a working connection is therefore only silent if it still has writes in doubt.
func (l *lane) isSilent(period time.Duration) bool {
	if time.Since(l.since) < period {
		return false
	}
	if checked := l.checked.Load(); checked != nil && checked.conn.Err() == nil {
		return time.Since(checked.conn.LastAnswer()) >= period
	}
	return l.keysInDoubt > 0
}

// isUnused reports whether the lane's callbacks have left the connection unused for a while: they
// wait for no answer, and have had none recently.
func (l *lane) isUnused() bool {
	checked := l.checked.Load()
	return checked != nil && l.isSilent(baseStallTimeout) && checked.conn.WaitingSince().IsZero()
}

// isOverdue reports whether a request on the lane has waited suspiciously long: much longer than a
// round trip, and much longer than the usual wait for such a request.
func (l *lane) isOverdue(usual time.Duration) bool {
	checked := l.checked.Load()
	if checked == nil {
		return false
	}
	since := checked.conn.WaitingSince()
	return !since.IsZero() && time.Since(since) >= max(baseStallTimeout, 4*checked.roundTrip, 4*usual)
}

// takesMore reports whether a busy lane may get another call.
func (l *lane) takesMore() bool {
	switch {
	case l.group.kind == DurableWrite, l.calls >= maxCalls:
		return false
	// A callback's lane may be silent just because the callback is doing something else. It only
	// counts as stalled if it also has writes in doubt.
	case l.group.kind == Callback:
		return l.keysInDoubt == 0 || !l.isSilent(baseStallTimeout)
	}
	return !l.isSilent(l.stallTimeout)
}

// load is the number by which [nodeWrites.choose] compares busy lanes; lower is better. A silent
// lane ranks behind all others, because a callback in it may be waiting for a dead replica.
func (l *lane) load() int {
	if l.isSilent(baseStallTimeout) {
		return maxCalls + l.calls
	}
	return l.calls
}

// choose returns the lane for a call, or nil if the call has to wait for one.
//
// A single plain write takes the first lane that is neither stalled nor full, so that one
// connection is usually enough. Other calls prefer an idle lane. Otherwise they share the least
// loaded lane of their group, if one takes more calls.
func (n *nodeWrites) choose(w *call) *lane {
	pool := n.lanes[w.kind]
	if w.kind == PlainWrite && w.isBatch {
		// A batch may be large, so it leaves the first lane free for single writes.
		pool = pool[1:]
	}
	var idle, shortest *lane
	// spare is the number of idle lanes, minus the number that w's group is using.
	spare := 0
	for _, l := range pool {
		switch {
		case w.kind == PlainWrite && (l.calls == 0 || (!w.isBatch && l.takesMore())):
			return l
		case l.calls == 0:
			idle, spare = cmp.Or(idle, l), spare+1
		case l.group == w.group:
			if spare--; l.takesMore() && (shortest == nil || l.load() < shortest.load()) {
				shortest = l
			}
		}
	}
	// A group only gets another lane while the number of idle lanes exceeds the number of lanes
	// that the group is already using. So a group that waits for a dead replica leaves about half
	// of the free lanes to other groups.
	if spare > 0 {
		return idle
	}
	return shortest
}

// maybeLost reports whether the idle lane l should reconnect before it is used. That is the case if
// a request on another lane is overdue, and l hasn't been used since that other lane became busy. A
// firewall may have dropped both connections silently, and a needless login costs less than a write
// whose outcome is unknown.
func (n *nodeWrites) maybeLost(l *lane, kind Kind) bool {
	if l.calls > 0 {
		return false
	}
	usual := n.usualWait(kind)
	return slices.ContainsFunc(n.lanes[kind], func(other *lane) bool {
		return other.calls > 0 && other.since.After(l.since) && other.isOverdue(usual)
	})
}

// usualWait returns how long a write of this kind may take on a healthy connection, judging by the
// lanes that were used recently. A durable write waits for replicas and disks, and so may a
// callback. A plain write waits for neither.
//
// A slow write is forgotten after a few times its own duration. Otherwise one stall would keep the
// client from noticing lost connections for long afterwards.
func (n *nodeWrites) usualWait(kind Kind) (longest time.Duration) {
	if kind == PlainWrite {
		return 0
	}
	for _, l := range n.lanes[kind] {
		if time.Since(l.finished) < 4*l.took {
			longest = max(longest, l.took)
		}
	}
	return longest
}

// closeIdle disconnects the lanes that have been idle for at least period. It spares the first keep
// lanes of each kind.
func (n *nodeWrites) closeIdle(period time.Duration, keep int) {
	for _, pool := range n.lanes[PlainWrite:] {
		for _, l := range pool[keep:] {
			if l.calls == 0 && time.Since(l.since) >= period {
				l.Reset()
			}
		}
	}
}
