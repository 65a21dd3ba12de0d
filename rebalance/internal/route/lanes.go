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
	// PlainWrite asks for no durability, and is pipelined.
	PlainWrite
	// DurableWrite is one request that may wait inside the engine. It has its lane to itself.
	DurableWrite
	// Callback is a callback. It may send anything, need not report its errors, and may change its
	// connection's features.
	Callback
	kinds
)

// Write is the former name of [Callback]. Only a test of package backup still uses it.
const Write = Callback

// maxLanes leaves room within 100 connections for the reads' one, and for [Client.nodeList].
var maxLanes = [kinds]int{PlainWrite: 12, DurableWrite: 48, Callback: 36}

const (
	// maxCalls limits a lane, and a turn. Together they stay below the number of abandoned calls at
	// which package kv disconnects.
	maxCalls = 2000
	// baseStallTimeout is how long a busy lane may go without an answer before writes avoid it.
	baseStallTimeout = 250 * time.Millisecond
	// idleTimeout is how long an unused lane stays connected.
	idleTimeout = time.Minute
)

// group is shared by the calls that one fault may hold up together.
type group struct {
	kind Kind
	// waitsFor are the nodes that a call may have to wait for. Plain writes have none.
	waitsFor [2]string
}

// lane is a connection for writes.
type lane struct {
	*session
	// stallTimeout replaces baseStallTimeout for plain writes. It doubles from lane to lane, because on
	// a slow link they only slow each other.
	stallTimeout time.Duration
	group        group
	// calls includes those that have returned unanswered, and doubts counts their keys.
	calls       int
	keysInDoubt int
	// since is when the lane became busy or idle.
	since time.Time
	// took is how long the lane was busy before it last became idle.
	took time.Duration
}

func (l *lane) addCalls(count int) {
	if l.calls+count == 0 {
		l.took = time.Since(l.since)
	}
	if l.calls == 0 || l.calls+count == 0 {
		l.since = time.Now()
	}
	l.calls += count
}

// isSilent reports whether the node has answered nothing for the given time. A login doesn't count
// as silence, because another would be no faster.
func (l *lane) isSilent(period time.Duration) bool {
	if time.Since(l.since) < period {
		return false
	}
	if checked := l.checked.Load(); checked != nil && checked.conn.Err() == nil {
		return time.Since(checked.conn.LastAnswer()) >= period
	}
	return l.keysInDoubt > 0
}

// isUnused reports whether a lane's callbacks have been busy with something else for a while.
func (l *lane) isUnused() bool {
	checked := l.checked.Load()
	return checked != nil && l.isSilent(baseStallTimeout) && checked.conn.WaitingSince().IsZero()
}

// isOverdue reports whether an answer is taking much longer than the link explains, and much longer
// than usual.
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
	case l.group.kind == Callback: // its callbacks may be busy with something else
		return l.keysInDoubt == 0 || !l.isSilent(baseStallTimeout)
	}
	return !l.isSilent(l.stallTimeout)
}

// load ranks silent lanes last. A callback in such a lane may be waiting for a dead replica.
func (l *lane) load() int {
	if l.isSilent(baseStallTimeout) {
		return maxCalls + l.calls
	}
	return l.calls
}

// choose returns the lane for a call, or nil if it has to wait.
func (n *nodeWrites) choose(w *call) *lane {
	pool := n.lanes[w.kind]
	if w.kind == PlainWrite && w.isBatch {
		pool = pool[1:] // a batch may be large, so it leaves the first lane to single writes
	}
	var idle, shortest *lane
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
	if spare > 0 { // a group leaves as many lanes idle as it has, so a dead replica can't take them all
		return idle
	}
	return shortest
}

// maybeLost reports whether l has been idle since before another lane fell silent. A firewall may
// have dropped both, and a login costs less than a write in doubt.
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
func (n *nodeWrites) usualWait(kind Kind) (longest time.Duration) {
	if kind == PlainWrite {
		return 0
	}
	recently := time.Now().Add(-idleTimeout)
	for _, l := range n.lanes[kind] {
		if l.since.After(recently) {
			longest = max(longest, l.took)
		}
	}
	return longest
}

// closeIdle disconnects the lanes that have been idle for period, except for the first keep of each
// kind.
func (n *nodeWrites) closeIdle(period time.Duration, keep int) {
	for _, pool := range n.lanes[PlainWrite:] {
		for _, l := range pool[keep:] {
			if l.calls == 0 && time.Since(l.since) >= period {
				l.Reset()
			}
		}
	}
}
