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

// Kind classifies requests by how they can block a connection. Each kind has separate connections,
// so that slow requests don't hold up fast ones.
type Kind uint8

const (
	// Read changes nothing, so it is safe to repeat if it gets no answer.
	Read Kind = iota
	// PlainWrite asks for no durability. Many such writes are pipelined on one connection.
	PlainWrite
	// DurableWrite is a single request that may wait inside the engine, usually for replicas. It
	// has a connection to itself.
	DurableWrite
	// Callback is the kind for an operation that lends a connection to a function of the caller.
	// That function may send any requests, and may change the connection's features. It may also
	// report success before all of its requests are answered.
	Callback
	kinds
)

// maxLanes is how many connections the client may open to one node for each [Kind] other than
// [Read]. Package kvclient documents a limit of 100 connections per node, and the total leaves room
// for reads and for [Client.nodeList].
var maxLanes = [kinds]int{PlainWrite: 12, DurableWrite: 48, Callback: 36}

const (
	// maxCalls limits how many calls may share one [keyLock] or one connection ([lane]).
	//
	// A nearly full connection can still take all the calls of a full keyLock. So package kv must
	// tolerate twice this many timed-out requests without closing the connection.
	maxCalls = 2000
	// baseStallTimeout is how long a busy lane may go without an answer before it counts as
	// stalled, so that new writes avoid it.
	baseStallTimeout = 250 * time.Millisecond
	// idleTimeout is how long an unused lane stays connected.
	idleTimeout = time.Minute
)

// group classifies calls by what they may have to wait for. For example, durable writes that need
// the same replicas are in one group. Writes only share a connection within their group, so a dead
// replica doesn't hold up the writes that don't need it.
type group struct {
	kind Kind
	// waitsFor has the addresses of the nodes that a write may have to wait for. These are the
	// vbucket's first two replicas or, for a write that is forwarded during a move, the move's
	// destination. It is empty for a [PlainWrite].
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
	// The group field is the [group] of the calls that are using this connection. Keeping groups
	// apart stops a dead replica from delaying unrelated writes. The value has no meaning while the
	// connection is idle.
	group group
	// calls is the number of calls that are using this connection, or 0 if it is idle. A [call]
	// that has timed out counts until its writes are answered, or until [doubtTimeout] ends the
	// wait.
	calls int
	// keysInDoubt counts the keys with unanswered writes on this connection whose callers have
	// stopped waiting.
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
// from the node. New writes avoid such a connection.
func (l *lane) isSilent(period time.Duration) bool {
	if time.Since(l.since) < period {
		return false
	}
	if checked := l.checked.Load(); checked != nil && checked.conn.Err() == nil {
		return time.Since(checked.conn.LastAnswer()) >= period
	}
	// The connection is either broken or still being set up. Report it as silent only if earlier
	// writes are unanswered. A slow login is no reason to avoid it, because another connection
	// would be no faster.
	return l.keysInDoubt > 0
}

// isUnused reports whether a connection that is lent to a [Callback] has gone quiet: no request is
// pending, and no answer has arrived for baseStallTimeout.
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

// takesMore reports whether a connection that is already in use can take another [call].
func (l *lane) takesMore() bool {
	switch {
	case l.group.kind == DurableWrite, l.calls >= maxCalls:
		return false
	// A caller that has borrowed the connection may simply be sending nothing. So silence only
	// indicates a stall if some writes are known to be unanswered.
	case l.group.kind == Callback:
		return l.keysInDoubt == 0 || !l.isSilent(baseStallTimeout)
	}
	return !l.isSilent(l.stallTimeout)
}

// load ranks the busy connections for [nodeWrites.choose], which prefers the lowest value. A
// connection that has stopped getting replies ranks last, because it may be blocked by a write that
// waits for a dead replica.
func (l *lane) load() int {
	if l.isSilent(baseStallTimeout) {
		return maxCalls + l.calls
	}
	return l.calls
}

// choose returns the connection on which to send a [call], or nil if the call has to wait for one.
//
// Non-durable writes outside a batch take the first connection with room, so they usually share a
// single connection. All other calls prefer an idle one.
func (n *nodeWrites) choose(w *call) *lane {
	pool := n.lanes[w.kind]
	if w.kind == PlainWrite && w.isBatch {
		// A batch may be large, so it leaves the first lane free for single writes.
		pool = pool[1:]
	}
	var idle, shortest *lane
	// spare is the number of idle connections, minus the number that w's [group] is using.
	// Requiring it to be positive keeps one group from taking the whole pool.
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
	// Give each [group] of calls at most about half of the available connections. If its writes
	// hang, for example on a dead replica, other writes can use the rest.
	if spare > 0 {
		return idle
	}
	return shortest
}

// maybeLost reports whether an idle connection may be dead, and should be replaced before it is
// used.
//
// That is suspected if another connection in the same pool has waited unusually long for a reply. A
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

// usualWait estimates how long a request of the given [Kind] may block inside a healthy node. A
// connection stays busy while a request blocks, so the estimate is the longest recent busy period
// of any connection for that kind.
func (n *nodeWrites) usualWait(kind Kind) (longest time.Duration) {
	if kind == PlainWrite {
		return 0
	}
	for _, l := range n.lanes[kind] {
		// Let measurements expire. Otherwise one long stall would raise the estimate for good, and
		// the client would be slow to notice lost connections.
		if time.Since(l.finished) < 4*l.took {
			longest = max(longest, l.took)
		}
	}
	return longest
}

// closeIdle closes the connections that have been idle for at least the given period. It skips the
// first few connections of each pool, as many as the caller asks to keep.
func (n *nodeWrites) closeIdle(period time.Duration, keep int) {
	for _, pool := range n.lanes[PlainWrite:] {
		for _, l := range pool[keep:] {
			if l.calls == 0 && time.Since(l.since) >= period {
				l.Reset()
			}
		}
	}
}
