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
	// Callback is a caller's function that gets the connection. The function may send any requests,
	// and may change the connection's features. Even if it reports success, some of its requests
	// may still be unanswered.
	Callback
	kinds
)

// maxLanes is the number of lanes to a node for each kind of writes. The client promises to open at
// most 100 connections to a node, and also needs some for reads and for [Client.nodeList].
var maxLanes = [kinds]int{PlainWrite: 12, DurableWrite: 48, Callback: 36}

const (
	// maxCalls is the number of calls at which a lock or a lane is full, and accepts no further
	// calls.
	//
	// A lane can still end up with almost twice as many: when it is just below the limit, it may be
	// given a full lock. The callers of all those calls may give up waiting, and package kv closes
	// a connection that has too many such abandoned calls. So twice maxCalls must stay below that
	// limit of package kv.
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
	// stallTimeout is how long the lane may be busy without an answer before new plain writes use
	// the next lane of the pool instead.
	//
	// The first lane has baseStallTimeout, and each of the next five lanes has twice the timeout of
	// the lane before it. That keeps the client from opening many lanes on a slow link, where they
	// would all look stalled, and would only slow each other down.
	stallTimeout time.Duration
	// The field group is the [group] of the calls that are using the lane. They all have the same
	// group. The field has no meaning while the lane is idle.
	group group
	// calls is the number of calls in all locks that use this lane. It includes calls that have
	// returned with unanswered writes. The lane is idle if the number is 0, and busy otherwise.
	//
	// The client never disconnects a busy lane before doubtTimeout has expired. Closing the
	// connection would release the locks of the unanswered writes, although the node may still
	// execute those writes.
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

// isSilent reports whether the lane has been busy for the given period without getting any answer
// from the node.
//
// A lane that is still connecting or logging in doesn't count as silent, because a write would gain
// nothing by moving to another lane, whose login would be no faster. The exception is a lane that
// still has unanswered writes from its previous connection.
func (l *lane) isSilent(period time.Duration) bool {
	if time.Since(l.since) < period {
		return false
	}
	if checked := l.checked.Load(); checked != nil && checked.conn.Err() == nil {
		return time.Since(checked.conn.LastAnswer()) >= period
	}
	return l.keysInDoubt > 0
}

// isUnused reports whether the callbacks on this lane have stopped using its connection. That is so
// if none of their requests is waiting for an answer, and no answer has arrived for
// baseStallTimeout.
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
	// A lane for callbacks may get no answers simply because the callbacks are sending no requests.
	// So its silence only counts as a stall if a call has also returned with unanswered writes.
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

// choose returns the [lane] on which a call is to be sent, or nil if the call has to wait for one.
//
// A single plain write takes the first lane that is idle or accepts another call (see
// [lane.takesMore]), so that one connection is usually enough. Other calls prefer an idle lane. If
// they can't have one, they share a lane with calls of the same [group]. Of those lanes that accept
// another call, they take the one with the lowest [lane.load].
func (n *nodeWrites) choose(w *call) *lane {
	pool := n.lanes[w.kind]
	if w.kind == PlainWrite && w.isBatch {
		// A batch may be large, so it leaves the first lane free for single writes.
		pool = pool[1:]
	}
	var idle, shortest *lane
	// spare is the number of idle lanes, minus the number of busy lanes whose calls are in the same
	// group as w.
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
	// A group of calls only gets an idle lane while there are more idle lanes than the group is
	// already using. So if a group's writes hang, for example because their replica is dead, the
	// group takes only about half of the available lanes, and leaves the rest to other groups.
	if spare > 0 {
		return idle
	}
	return shortest
}

// maybeLost reports whether the idle lane l should reconnect before it is used, because its
// connection may be dead.
//
// The sign of that is another lane whose request has gone unanswered for suspiciously long. A
// firewall may have silently dropped that lane's connection. It may then have dropped l's too,
// unless l has been used since the other lane became busy. When in doubt it is better to reconnect,
// because a needless login costs less than a write whose outcome is unknown.
func (n *nodeWrites) maybeLost(l *lane, kind Kind) bool {
	if l.calls > 0 {
		return false
	}
	usual := n.usualWait(kind)
	return slices.ContainsFunc(n.lanes[kind], func(other *lane) bool {
		return other.calls > 0 && other.since.After(l.since) && other.isOverdue(usual)
	})
}

// usualWait estimates how long a write of the given kind may take on a healthy connection. For a
// plain write the result is 0, because it waits neither for replicas nor for disks. A durable write
// does wait for them, and so may a callback. For these kinds, the result is the longest time for
// which one of their lanes has recently been busy.
//
// A busy period only counts as recent for a few times its own length. Otherwise one long stall
// would raise the estimate for good, and the client would be slow to notice lost connections.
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
