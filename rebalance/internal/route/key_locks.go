package route

import (
	"slices"
	"time"
)

// This file keeps the writes to each key in the order that the package's documentation promises. A
// [call] requests a [keyLock], and each key has a queue of these requests. A lock is granted once
// it is first in the queue and a connection is available. The call may then send its writes.

// nodeWrites is the state of the client's writes to one node. The client's mutex guards it, and
// all its locks and lanes.
type nodeWrites struct {
	// lanes has a fixed-size pool of connections for each [Kind] of request, except that [Read] has
	// none.
	lanes [kinds][]*lane
	// keys has a queue for each key that is in use. A [keyLock] is in the queues of all its keys
	// from when it is requested until it is released.
	//
	// No queue is empty, and its first entry is never in the phase [awaitingKeys].
	keys map[string][]*keyLock
	// waiting has a queue for each [group], with the lock requests that still need a connection.
	waiting map[group][]*keyLock
}

// keyLock is a lock on the document keys that a call writes. It represents both a request that is
// still waiting and a lock that has been granted.
//
// Several calls to the same key may share a lock. They then all use the same connection, so the
// node executes them in order.
type keyLock struct {
	// call is the [call] that created the lock. Later calls with the same key and [Kind] may share
	// the lock, in order to pipeline their writes.
	*call
	// phase only moves forward.
	phase phase
	// lane is the connection that the holders of the lock must use. It is nil until one has been
	// assigned, and never changes after that.
	lane *lane
	// calls is the number of calls that share the lock, whether or not it has been granted. A call
	// that has returned, for example after a timeout, still counts until its writes are answered.
	// When the number drops to 0, the lock is released.
	calls int
	// callsInDoubt counts the holders of the lock that have given up waiting for a reply. The node
	// may still execute their writes, so newer writes to the key must not overtake them.
	callsInDoubt int
	// granted is closed when the phase becomes writing.
	granted chan struct{}
}

// phase says what a lock is waiting for. Nothing has been sent in any phase but writing.
type phase uint8

const (
	// awaitingKeys means that the lock request is queued behind another one for the same key. This
	// only happens with a single key, because [nodeWrites.enqueue] refuses a request for several
	// keys if any of them is busy.
	awaitingKeys phase = iota
	// awaitingLane means that the keys are available, but that no connection is free for the writes
	// yet.
	awaitingLane
	// overtaken means that a connection has been assigned, but the key is busy with non-durable
	// writes that jumped the queue in the meantime. To prevent starvation, no further writes may
	// jump ahead.
	overtaken
	// writing means that the lock is granted, so its holders may send their writes.
	writing
)

// isBusy reports whether any call holds key or waits for it.
func (n *nodeWrites) isBusy(key string) bool { return len(n.keys[key]) > 0 }

// isFirst reports whether a [keyLock] is at the front of the queues of its keys. That is always so
// for a lock on several keys, which is only created if all of them are free, and is never
// overtaken.
func (n *nodeWrites) isFirst(lock *keyLock) bool {
	return len(lock.keys) != 1 || n.keys[lock.keys[0]][0] == lock
}

// enqueue requests a lock on the keys of the call w, and returns the [keyLock] to wait for. The
// lock may be granted already, and may be shared with other calls: see [call.lockToShare].
//
// A call with several keys never waits for them. If any of them is busy, enqueue returns nil, and
// the caller splits its batch so that the other writes can go ahead.
func (n *nodeWrites) enqueue(w *call) *keyLock {
	at := 0
	if len(w.keys) == 1 {
		queue := n.keys[w.keys[0]]
		at = w.placeIn(queue)
		if shared := w.lockToShare(queue[:at]); shared != nil {
			shared.addCalls(1)
			return shared
		}
	} else if slices.ContainsFunc(w.keys, n.isBusy) {
		return nil
	}
	lock := &keyLock{call: w, calls: 1, granted: make(chan struct{})}
	for _, key := range w.keys {
		n.keys[key] = slices.Insert(n.keys[key], at, lock)
	}
	if at == 0 {
		n.advance(lock)
	}
	return lock
}

// placeIn returns the index at which a call joins the queue for its key. Normally that is the end,
// but [call.mayPassLockWithoutLane] and [call.mayPassCallback] let some calls jump ahead.
func (w *call) placeIn(queue []*keyLock) int {
	at := len(queue)
	for i, lock := range slices.Backward(queue) {
		switch {
		case w.mayPassLockWithoutLane(lock), w.mayPassCallback(lock):
			at = i
		case lock.phase == writing:
			return at
		}
	}
	return at
}

// mayPassLockWithoutLane reports whether w is a [PlainWrite] that may overtake another [Kind] of
// write, which is still waiting for a connection.
//
// A dead replica can keep the connections for those other kinds busy for a long time. A PlainWrite
// needs no replica and has separate connections, so it shouldn't have to wait too.
func (w *call) mayPassLockWithoutLane(lock *keyLock) bool {
	return w.kind == PlainWrite && lock.kind != PlainWrite && lock.phase == awaitingLane
}

// mayPassCallback reports whether a call may write a key without waiting for the [Callback] that
// has locked it. This is only allowed while the callback is still running: the two are then
// concurrent, so either order is correct.
func (w *call) mayPassCallback(lock *keyLock) bool {
	// A callback that has returned keeps its lock until its writes are answered. Those writes must
	// not be overtaken.
	isRunningCallback := lock.kind == Callback && lock.phase == writing && lock.callsInDoubt == 0
	// A single non-durable write need not wait. If the node refuses it because a durable write to
	// the key is pending, it is retried.
	isSinglePlainWrite := w.kind == PlainWrite && !w.isBatch
	// A call from inside the callback would deadlock if it waited. Not all nested calls can be
	// detected, so also let a call pass if the callback's connection has gone quiet, as it would in
	// such a deadlock.
	return isRunningCallback && (w.isNested || isSinglePlainWrite || lock.lane.isUnused())
}

// lockToShare returns a [keyLock] that the call can join instead of creating its own, or nil. It
// chooses among the given locks, which are ahead of the call in the queue for its key.
func (w *call) lockToShare(ahead []*keyLock) *keyLock {
	for _, lock := range slices.Backward(ahead) {
		if lock.canBeSharedBy(w, len(ahead) == 1) {
			return lock
		}
		if lock.phase != awaitingKeys {
			// Sharing an earlier lock would overtake this one, which is only allowed while this one
			// is still waiting for its key.
			break
		}
	}
	return nil
}

// canBeSharedBy reports whether a call with a single key may join the lock, and so pipeline its
// write on the same connection. A durable write never may, because it needs a connection to itself.
//
// isAlone says whether this lock is the only one ahead of the call in the queue.
func (lock *keyLock) canBeSharedBy(w *call, isAlone bool) bool {
	isCompatible := lock.kind == w.kind && lock.kind != DurableWrite && len(lock.keys) == 1
	if !isCompatible || lock.calls >= maxCalls {
		return false
	}
	if lock.lane == nil {
		return true
	}
	// Don't share the lock while other calls are queued for the key, or a steady stream of new
	// calls could starve them.
	return isAlone && lock.lane.takesMore()
}

// overtake moves a waiting call forward in the queue for its key, if [call.placeIn] now allows
// that. It returns the [keyLock] that the call must wait for from now on, which may be the same as
// before.
func (n *nodeWrites) overtake(w *call, lock *keyLock) *keyLock {
	if lock.phase != awaitingKeys {
		return lock
	}
	queue := n.keys[w.keys[0]]
	ahead := queue[:slices.Index(queue, lock)]
	if passesNone := w.placeIn(ahead) == len(ahead); passesNone {
		return lock
	}
	n.release(lock)
	return n.enqueue(w)
}

// addCalls adds count, which may be negative, to the calls of the lock and of its lane.
func (lock *keyLock) addCalls(count int) {
	lock.calls += count
	if lock.lane != nil {
		lock.lane.addCalls(count)
	}
}

// advance moves a lock to its next phase once no other lock is ahead of it on any of its keys. A
// lock without a connection begins to wait for one. A lock that already has its connection is
// granted. If the lock wasn't waiting for its keys, nothing changes.
func (n *nodeWrites) advance(lock *keyLock) {
	switch lock.phase {
	case awaitingKeys:
		lock.phase = awaitingLane
		n.waiting[lock.group] = append(n.waiting[lock.group], lock)
		n.assignLanes(lock.group)
	case overtaken:
		lock.grant()
	}
}

// grant marks the lock as held, and wakes the calls that are waiting for it.
func (lock *keyLock) grant() {
	lock.phase = writing
	close(lock.granted)
}

// assignLanes hands out connections (lanes) to the locks of one [group] that are waiting for one,
// in queue order. It stops at the first lock for which no lane is available.
func (n *nodeWrites) assignLanes(g group) {
	for len(n.waiting[g]) > 0 {
		lock := n.waiting[g][0]
		chosen := n.choose(lock.call)
		if chosen == nil {
			return
		}
		n.waiting[g] = n.waiting[g][1:]
		if n.maybeLost(chosen, lock.kind) {
			chosen.Reset()
		}
		chosen.group = g
		chosen.addCalls(lock.calls)
		lock.lane = chosen
		if n.isFirst(lock) {
			lock.grant()
		} else {
			lock.phase = overtaken
		}
	}
}

// release removes one [call] from those that hold or await a [keyLock]. After the last one, the
// keys and the connection become available to other calls.
func (n *nodeWrites) release(lock *keyLock) {
	lock.addCalls(-1)
	if lock.calls > 0 {
		return
	}
	isReleased := func(other *keyLock) bool { return other == lock }
	if lock.phase == awaitingLane {
		n.waiting[lock.group] = slices.DeleteFunc(n.waiting[lock.group], isReleased)
	}
	for _, key := range lock.keys {
		n.keys[key] = slices.DeleteFunc(n.keys[key], isReleased)
		if n.isBusy(key) {
			lock.passOverLateWrites(n.keys[key], awaitingKeys)
			n.advance(n.keys[key][0])
		} else {
			delete(n.keys, key)
		}
	}
	lock.passOverLateWrites(n.waiting[lock.group], awaitingLane)
	for g := range n.waiting {
		if g.kind == lock.kind {
			n.assignLanes(g)
		}
	}
}

// passOverLateWrites keeps a backlog of durable writes from all timing out. In a long
// first-come-first-served queue, each write would be sent just before its deadline, and nearly all
// would fail.
//
// So when a durable write releases its lock, the first write in the queue that can still meet its
// deadline moves to the front.
func (lock *keyLock) passOverLateWrites(queue []*keyLock, waiting phase) {
	if wasDurableWrite := lock.kind == DurableWrite && lock.phase == writing; !wasDurableWrite {
		return
	}
	// A write counts as late if its deadline is nearer than 1.25 times the last write's duration. A
	// larger factor would delay writes that could still succeed.
	needed := time.Now().Add(lock.lane.took + lock.lane.took/4)
	i := slices.IndexFunc(queue, func(other *keyLock) bool {
		isLate := other.kind == DurableWrite && !other.deadline.IsZero() && other.deadline.Before(needed)
		return !isLate || other.phase != waiting
	})
	// The waiting writes haven't been sent yet, so it is safe to reorder them.
	if i > 0 && queue[i].phase == waiting {
		next := queue[i]
		copy(queue[1:], queue[:i])
		queue[0] = next
	}
}
