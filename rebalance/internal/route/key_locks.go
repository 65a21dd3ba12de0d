package route

import (
	"slices"
	"time"
)

// This file decides when a call may write its keys, and so keeps writes in the order that the
// package's documentation promises. Each key has a queue of locks. A lock waits until it is first
// in that queue, and then for a lane. Only then are its calls sent.

// nodeWrites is the state of the client's writes to one node. The client's mutex guards it, and
// all its locks and lanes.
type nodeWrites struct {
	// lanes has the connections for writes: a pool of fixed size for each [Kind] of write. The
	// entry for reads is empty.
	lanes [kinds][]*lane
	// keys has the queue of locks for each key that is in use. A lock stays in the queues of all
	// its keys until its last call is released. No queue is empty, and the first lock of a queue is
	// never in the phase awaitingKeys.
	keys map[string][]*keyLock
	// waiting has the locks in the phase awaitingLane, by group, in the order in which they will
	// get their lanes.
	waiting map[group][]*keyLock
}

// keyLock is a lock on the document keys that a call writes. It represents both a request that is
// still waiting and a lock that has been granted.
//
// Several calls to the same key may share a lock. They then all use the same connection, so the
// node executes them in order.
type keyLock struct {
	// call is the call that created the lock. Any other calls that share the lock write the same
	// key, and are of the same [Kind].
	*call
	// phase only moves forward.
	phase phase
	// lane is the connection on which the lock's writes are sent. It is nil until one has been
	// assigned, and never changes after that.
	lane *lane
	// calls is the number of calls that share the lock, whether or not it has been granted. A call
	// that has returned, for example after a timeout, still counts until its writes are answered.
	// When the number drops to 0, the lock is released.
	calls int
	// callsInDoubt counts the lock's calls that have returned without an answer. The node may still
	// execute their writes. So while the count is above 0, no other lock may get ahead of this one
	// in a key's queue. Otherwise a later write could be executed first, and then be overwritten by
	// the unanswered one.
	callsInDoubt int
	// granted is closed when the phase becomes writing.
	granted chan struct{}
}

// phase says what a lock is waiting for. Nothing has been sent in any phase but writing.
type phase uint8

const (
	// awaitingKeys means that the lock is queued behind another lock on the same key. That only
	// happens to a lock with a single key, because a lock with several keys is only created if they
	// are all free.
	awaitingKeys phase = iota
	// awaitingLane means that the lock has reached the front of the queue of each of its keys, and
	// is waiting for a [lane] on which to send its writes.
	awaitingLane
	// overtaken means that the lock has its connection, but must wait for its key again. While it
	// was waiting for the connection, non-durable writes to the key were allowed to go first, and
	// they have yet to finish. No further writes may go first now, so that the lock doesn't starve.
	overtaken
	// writing means that the lock is granted, and that its calls may send their requests.
	writing
)

// isBusy reports whether any call holds key or waits for it.
func (n *nodeWrites) isBusy(key string) bool { return len(n.keys[key]) > 0 }

// isFirst reports whether a lock is at the front of the queues of its keys. A lock with several
// keys always is: it starts at the front, and no other lock ever gets ahead of it.
func (n *nodeWrites) isFirst(lock *keyLock) bool {
	return len(lock.keys) != 1 || n.keys[lock.keys[0]][0] == lock
}

// enqueue requests a lock on the keys of the call w, and returns the lock that w must wait for.
// That is either a new lock, or an existing one that w shares. It may be granted already.
//
// enqueue returns nil if w has several keys, and another call holds or waits for one of them. The
// caller then splits its batch, so that the writes to the free keys needn't wait for the busy key.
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

// placeIn returns the index at which a call joins the queue of locks for its key. Normally that is
// the end of the queue.
//
// But a call may jump ahead of certain locks: see [call.mayPassLockWithoutLane] and
// [call.mayPassCallback]. It then goes in front of the earliest such lock that it can reach without
// passing any other lock that has been granted.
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

// mayPassLockWithoutLane reports whether the call w may go ahead of a lock in its key's queue,
// because that lock is still waiting for a [lane]. It may if w is a plain write, and the lock is
// for a durable write or a callback.
//
// Each kind of write has its own lanes. If a replica is dead, the lanes for durable writes and
// callbacks can stay busy for a long time. A plain write needs no replica, so it shouldn't be held
// up by that.
func (w *call) mayPassLockWithoutLane(lock *keyLock) bool {
	return w.kind == PlainWrite && lock.kind != PlainWrite && lock.phase == awaitingLane
}

// mayPassCallback reports whether the call w may jump ahead of a lock that running callbacks hold
// (see [Callback]).
//
// It may not if one of those callbacks has already returned with unanswered writes, because those
// must be executed before w. Otherwise they are all concurrent with w, so either order is correct.
// w then goes first in three cases:
//   - w was made from inside a callback, with the callback's context. If w waited, it could
//     deadlock with its own caller.
//   - w is a single non-durable write. The node may refuse it while a callback's durable write to
//     the key is pending, but it is then simply retried.
//   - The callbacks haven't used their connection for a while. One of them may have made w with a
//     different context, and be waiting for it.
func (w *call) mayPassCallback(lock *keyLock) bool {
	isRunningCallback := lock.kind == Callback && lock.phase == writing && lock.callsInDoubt == 0
	isSinglePlainWrite := w.kind == PlainWrite && !w.isBatch
	return isRunningCallback && (w.isNested || isSinglePlainWrite || lock.lane.isUnused())
}

// lockToShare returns a lock that a call can share instead of creating its own, or nil. It chooses
// among the given locks, which are ahead of the call in its key's queue.
//
// It searches from the back of the queue, and may skip locks that are themselves still waiting for
// the key. Their writes haven't been sent, so it doesn't matter whether this call is executed
// before or after them. The search ends at any other lock that can't be shared.
func (w *call) lockToShare(ahead []*keyLock) *keyLock {
	for _, lock := range slices.Backward(ahead) {
		if lock.canBeSharedBy(w, len(ahead) == 1) {
			return lock
		}
		if lock.phase != awaitingKeys {
			break
		}
	}
	return nil
}

// canBeSharedBy reports whether a call with a single key may share the lock. Calls that share a
// lock are pipelined on one connection. So a durable write never shares, because nothing may be
// sent behind it on its connection.
//
// Once the lock has its connection, a call may only join if no other lock is queued between them,
// which the caller reports in isAlone. Otherwise a steady stream of new calls could keep the lock
// in use for ever, and starve the locks behind it.
func (lock *keyLock) canBeSharedBy(w *call, isAlone bool) bool {
	isCompatible := lock.kind == w.kind && lock.kind != DurableWrite && len(lock.keys) == 1
	if !isCompatible || lock.calls >= maxCalls {
		return false
	}
	if lock.lane == nil {
		return true
	}
	return isAlone && lock.lane.takesMore()
}

// overtake checks whether a waiting call may now jump ahead in its key's queue, and moves it if so.
// For example, a callback that holds the key may have stopped using its connection since the call
// was queued: see [call.placeIn].
//
// It returns the lock that the call must wait for from now on. If the call hasn't moved, that is
// the lock that it had before.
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

// grant lets the lock's calls send their requests.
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

// release ends one call's share in a lock, whether or not the lock was granted. If that was the
// last call, the lock's keys and its connection are passed on to the locks that wait for them.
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
// It is called on a lock that is being released, and does nothing unless that lock was granted to a
// durable write. It skips the durable writes at the front of the given queue that have too little
// time left, and moves the next lock ahead of them. Only locks in the given phase are reordered,
// which is safe because they have sent nothing yet.
//
// A write has too little time left if that time is less than 1.25 times what the finished write
// took. A higher factor would delay writes that could still succeed, and so make them fail.
func (lock *keyLock) passOverLateWrites(queue []*keyLock, waiting phase) {
	if wasDurableWrite := lock.kind == DurableWrite && lock.phase == writing; !wasDurableWrite {
		return
	}
	needed := time.Now().Add(lock.lane.took + lock.lane.took/4)
	i := slices.IndexFunc(queue, func(other *keyLock) bool {
		isLate := other.kind == DurableWrite && !other.deadline.IsZero() && other.deadline.Before(needed)
		return !isLate || other.phase != waiting
	})
	if i > 0 && queue[i].phase == waiting {
		next := queue[i]
		copy(queue[1:], queue[:i])
		queue[0] = next
	}
}
