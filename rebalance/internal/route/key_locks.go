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
	// lanes has a fixed number of lanes for each kind of writes, and none for reads.
	lanes [kinds][]*lane
	// keys has the queue of locks for each key that is in use. A lock stays in the queues of all
	// its keys until its last call is released. No queue is empty, and the first lock of a queue is
	// never in the phase awaitingKeys.
	keys map[string][]*keyLock
	// waiting has the locks in the phase awaitingLane, by group, in the order in which they will
	// get their lanes.
	waiting map[group][]*keyLock
}

// keyLock is the right to write some keys on one lane, or the request for that right. Several calls
// to the same key may share a lock: they all use its lane, so the node executes them in order.
type keyLock struct {
	// call is the call that created the lock. Any other calls that share the lock write the same
	// key, and are of the same [Kind].
	*call
	// phase only moves forward.
	phase phase
	// lane is nil until the phase awaitingLane has ended. After that it never changes.
	lane *lane
	// calls counts the calls that hold the lock or wait for it. A call that has returned with
	// unanswered writes still counts. When the count drops to 0, the lock is removed from the
	// queues of its keys.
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
	// awaitingKeys means that another lock is ahead in the key's queue. A lock with several keys
	// never waits in this phase: it is only created if all its keys are free.
	awaitingKeys phase = iota
	// awaitingLane means that the lock has reached the front of the queue of each of its keys, and
	// is waiting for a [lane] on which to send its writes.
	awaitingLane
	// overtaken means that the lock has got its [lane], but is no longer first in its key's queue.
	// Plain writes went ahead of it while it was waiting for the lane, and it now waits for those
	// writes to finish. In this phase, new plain writes queue behind the lock, so that it doesn't
	// starve.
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

// placeIn returns the index at which the call w is to be inserted into the queue of locks for its
// key. Normally that is the end of the queue.
//
// But w needn't wait for certain locks: see [call.mayPassLockWithoutLane] and
// [call.mayPassCallback]. It goes ahead of the first such lock in the queue. The search runs from
// the back, and stops at a granted lock that w does have to wait for, so w never gets ahead of such
// a lock.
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

// mayPassCallback reports whether the call w may go ahead of a lock that is held by running
// callbacks (see [Callback]).
//
// That is only safe if none of those callbacks has returned with unanswered writes. They then all
// run concurrently with w, so the client promises no order between their writes and w. If it is
// safe, w goes ahead in three cases:
//
//   - A callback has made the call w. If w waited, it could wait for its own caller for ever.
//   - w is a single plain write. The node may refuse it while a callback's durable write to the key
//     is pending, but w is then simply retried.
//   - The callbacks haven't used their connection for a while. One of them may be waiting for w.
//     The first case misses that if the callback has made the call with a context other than the
//     one that it was given.
func (w *call) mayPassCallback(lock *keyLock) bool {
	isRunningCallback := lock.kind == Callback && lock.phase == writing && lock.callsInDoubt == 0
	isSinglePlainWrite := w.kind == PlainWrite && !w.isBatch
	return isRunningCallback && (w.isNested || isSinglePlainWrite || lock.lane.isUnused())
}

// lockToShare returns an existing lock that the call w can share, or nil. The argument ahead lists
// the locks that are ahead of w in its key's queue.
//
// The search runs from the back of the queue. It may skip a lock that w can't share, but only if
// that lock is itself still waiting for the key. The calls of such a lock haven't been sent, so it
// doesn't matter whether w is executed before or after them.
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

// canBeSharedBy reports whether w, a call with one key, may share the lock. Calls that share a lock
// use the same connection. So a durable write never shares its lock, because no request may be sent
// behind a durable write on its connection.
//
// The argument isAlone means that this is the only lock ahead of w in the key's queue. Once the
// lock has its [lane], w may only share it if isAlone is set. Without that rule, a steady stream of
// new calls could keep the lock in use for ever, and starve the locks that wait behind it.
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

// overtake is called while the call w waits for the given lock. It moves w forward in its key's
// queue if w no longer has to wait for one of the locks ahead. That happens, for example, when the
// callback that holds such a lock stops using its connection: see [call.placeIn].
//
// It returns the lock that w must wait for from now on, which is the given lock if w hasn't moved.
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

// advance is called for a lock that is at the front of the queues of its keys. If the lock was
// waiting for its keys, it now waits for a [lane]. If it already has a lane, and was only waiting
// for the writes that had overtaken it, it is granted. In any other phase, nothing changes.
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

// assignLanes gives lanes to the waiting locks of a group, in order, until none is left for them.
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

// release takes one call out of its lock, whether or not the lock was granted. After the last call,
// it passes the keys and the lane on to the locks that wait for them.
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

// passOverLateWrites is called on a lock that is being released. If that lock was granted to a
// durable write, it reorders a queue of waiting locks, so that the next write to be sent has enough
// time to finish. Only locks in the phase given by the argument waiting are reordered. Their calls
// haven't been sent, so their order may be changed.
//
// A waiting durable write counts as late if the time until its deadline is less than 1.25 times the
// duration of the write that has just finished. If the queue begins with late writes, the first
// lock behind them moves to the front. Without that, each write in a long queue would be sent just
// before its deadline, and nearly all would time out. A factor above 1.25 would put off writes that
// could still succeed, and so make them fail.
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
