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

// maxLanes is how many connections the client may open to one node for each kind of write. They add
// up to a little less than the promised limit of 100 connections per node, which leaves room for
// reads and for [Client.nodeList].
var maxLanes = [kinds]int{PlainWrite: 12, DurableWrite: 48, Callback: 36}

const (
	// maxCalls limits how many calls may share one lock, or one connection (lane).
	//
	// A lane can still end up with almost twice as many, if it is just below the limit when a full
	// lock is assigned to it. All those calls may time out, and package kv closes a connection with
	// too many abandoned requests. So package kv's limit for that must be more than twice maxCalls.
	maxCalls = 2000
	// baseStallTimeout is how long a busy lane may go without an answer before it counts as
	// stalled, so that new writes avoid it.
	baseStallTimeout = 250 * time.Millisecond
	// idleTimeout is how long an unused lane stays connected.
	idleTimeout = time.Minute
)

// group classifies calls by what they may have to wait for. For example, durable writes that need
// the same replicas are in one group. Only calls of the same group share a connection, so a dead
// replica doesn't hold up the calls that don't need it.
type group struct {
	kind Kind
	// waitsFor has the addresses of the other nodes that could delay the call. Usually these are
	// the vbucket's first two replicas. For a write that is sent to the destination of a move, it
	// is the node that is taking the vbucket over. The array is empty for non-durable writes.
	waitsFor [2]string
}

// lane is a connection for writes. It connects when it is first used, and again after a reset. The
// client's mutex guards its fields.
type lane struct {
	*session
	// stallTimeout is how long this connection may go without a reply before new non-durable writes
	// avoid it, and use the next one in the pool.
	//
	// The timeout is baseStallTimeout for the pool's first connection, and doubles for each of the
	// next five. On a slow link, all connections would otherwise look stalled, so the client would
	// open many, and they would only slow each other down.
	stallTimeout time.Duration
	// The field group says which [group] of calls is using this connection. Calls of different
	// groups never use it at the same time. The value has no meaning while the connection is idle.
	group group
	// calls is the number of calls that are using this connection, including those that have
	// returned with unanswered writes. The lane is idle if the number is 0, and busy otherwise.
	//
	// The client only closes a busy connection after doubtTimeout. Closing it unlocks the keys of
	// its unanswered writes, although the node may still execute them.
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

// isSilent reports whether the connection has been in use for the given period without any reply
// from the node.
//
// The result is false while it is still connecting or logging in. Moving writes to another
// connection wouldn't help then, because that one would log in no faster. But it is true if the
// connection has broken, and writes from before the break still count as unanswered.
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

// isOverdue reports whether a request on this connection has waited suspiciously long for its
// reply. That means much longer than both a round trip and the given estimate of a normal wait.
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
	// Callbacks may hold a connection without sending anything, so a lack of replies proves
	// nothing. The connection only counts as stalled if a callback has also returned with
	// unanswered writes.
	case l.group.kind == Callback:
		return l.keysInDoubt == 0 || !l.isSilent(baseStallTimeout)
	}
	return !l.isSilent(l.stallTimeout)
}

// load ranks the busy connections for [nodeWrites.choose], which prefers the lowest value. It is
// the number of calls on the connection. One that has stopped getting replies ranks last, because a
// callback on it may be waiting for a dead replica.
func (l *lane) load() int {
	if l.isSilent(baseStallTimeout) {
		return maxCalls + l.calls
	}
	return l.calls
}

// choose returns the connection (the [lane]) on which to send a call, or nil if the call has to
// wait for one.
//
// A single non-durable write takes the first lane that is idle or has room (see [lane.takesMore]),
// so one connection is usually enough for such writes. Any other call prefers an idle lane. Failing
// that, it takes the least loaded lane that has room, and that is serving the call's own [group].
func (n *nodeWrites) choose(w *call) *lane {
	pool := n.lanes[w.kind]
	if w.kind == PlainWrite && w.isBatch {
		// A batch may be large, so it leaves the first lane free for single writes.
		pool = pool[1:]
	}
	var idle, shortest *lane
	// spare is the number of idle lanes, minus the number of lanes that w's group is already using.
	// The group may only take another lane if this is positive: see below.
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
	// A group only gets another lane while it uses fewer lanes than are idle. So a group whose
	// writes hang, for example on a dead replica, takes only about half of the available lanes, and
	// leaves the rest to the others.
	if spare > 0 {
		return idle
	}
	return shortest
}

// maybeLost reports whether an idle connection may be dead, and should be replaced before it is
// used.
//
// That is suspected if another connection to the node has waited unusually long for a reply. A
// firewall may have silently dropped both. The suspicion doesn't apply if the idle connection has
// been used since the other one began to wait. When in doubt it is better to reconnect, because a
// needless login costs less than a write with an unknown outcome.
func (n *nodeWrites) maybeLost(l *lane, kind Kind) bool {
	if l.calls > 0 {
		return false
	}
	usual := n.usualWait(kind)
	return slices.ContainsFunc(n.lanes[kind], func(other *lane) bool {
		return other.calls > 0 && other.since.After(l.since) && other.isOverdue(usual)
	})
}

// usualWait estimates how long a write of the given kind may block inside a healthy node. The
// result is 0 for non-durable writes, which wait for neither replicas nor disks. For durable writes
// and callbacks, it is the longest time for which one of their connections has recently been busy
// without a break.
//
// Such a measurement expires after four times its own length. Otherwise one long stall would raise
// the estimate for good, and the client would be slow to notice lost connections.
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

// closeIdle closes the connections that have been idle for at least the given period. In each pool,
// it spares the given number of connections at the start.
func (n *nodeWrites) closeIdle(period time.Duration, keep int) {
	for _, pool := range n.lanes[PlainWrite:] {
		for _, l := range pool[keep:] {
			if l.calls == 0 && time.Since(l.since) >= period {
				l.Reset()
			}
		}
	}
}
