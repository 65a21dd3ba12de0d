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
	// call is the call that created the lock. Those that share it have the same key and kind.
	*call
	// phase only moves forward.
	phase phase
	// lane is nil until the phase awaitingLane has ended. After that it never changes.
	lane *lane
	// calls counts the calls that hold the lock or wait for it. That includes calls that have
	// returned while their writes are in doubt. When it drops to 0, the lock leaves its queues.
	calls int
	// callsInDoubt counts the lock's calls that have returned without an answer. While it is above
	// 0, no other lock may pass this one in a queue, because an unanswered write could then
	// overwrite a later write.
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
	// awaitingLane means that the lock has reached the front of its queues, but has no lane yet.
	awaitingLane
	// overtaken means that the lock has its lane, but that plain writes passed it while it waited
	// for that lane. It now waits for them to finish. Later plain writes queue behind it, so that
	// it doesn't starve.
	overtaken
	// writing means that the lock is granted, and that its calls may send their requests.
	writing
)

// isBusy reports whether any call holds key or waits for it.
func (n *nodeWrites) isBusy(key string) bool { return len(n.keys[key]) > 0 }

// isFirst reports whether no other lock is ahead of this one. Only a lock with one key can be
// passed, so the others are always first.
func (n *nodeWrites) isFirst(lock *keyLock) bool {
	return len(lock.keys) != 1 || n.keys[lock.keys[0]][0] == lock
}

// enqueue returns the lock that w must wait for, which may be granted already. It returns nil if w
// has several keys and one of them is busy. The caller then splits its batch, so that the free keys
// don't wait for the busy one.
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

// placeIn returns the index at which w belongs in its key's queue. Normally that is the end of the
// queue. If w may pass some locks, it goes ahead of the earliest of those locks. But it never goes
// ahead of a granted lock that it may not pass.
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

// mayPassLockWithoutLane reports whether w may pass a lock that is still waiting for a lane. It may
// if w is a plain write, and the lock is for another kind of write. A dead replica can keep the
// lanes for those other kinds busy for a long time, and a plain write shouldn't wait for them,
// because it needs no replica.
func (w *call) mayPassLockWithoutLane(lock *keyLock) bool {
	return w.kind == PlainWrite && lock.kind != PlainWrite && lock.phase == awaitingLane
}

// mayPassCallback reports whether lock belongs to running callbacks that w need not wait for. None
// of them has returned unanswered, so they all overlap with w, and the order doesn't matter for
// correctness. w passes them in three cases:
//
//   - A callback has made the call w. If w waited, it could wait for its own caller for ever.
//   - w is a single plain write. If the node refuses it because of a callback's durable write, it
//     is simply retried.
//   - The callbacks have stopped using their lane. One of them may be waiting for w, having made
//     the call with another context, so that w doesn't look nested.
func (w *call) mayPassCallback(lock *keyLock) bool {
	isRunningCallback := lock.kind == Callback && lock.phase == writing && lock.callsInDoubt == 0
	isSinglePlainWrite := w.kind == PlainWrite && !w.isBatch
	return isRunningCallback && (w.isNested || isSinglePlainWrite || lock.lane.isUnused())
}

// lockToShare returns one of the locks ahead of w that w can join, or nil. It searches from the
// back of the queue, and skips the locks that are still waiting for the key. The calls of those
// locks haven't been sent, so it doesn't matter whether w is executed before or after them.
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

// canBeSharedBy reports whether w, a call with one key, may join the lock. A durable write shares
// nothing, because nothing may be sent behind it.
//
// The argument isAlone means that this is the only lock ahead of w. Once a lock has its lane, w may
// only join it in that case. Otherwise a steady stream of joining calls could keep the lock from
// ever being released to the locks that wait behind it.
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

// overtake moves w forward if it may now pass a lock that it is waiting for, such as that of a
// callback that has stopped using its lane. It returns the lock that w must wait for from now on.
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

// advance is called for a lock that is first in its queues. If the lock was waiting for that, it
// moves on to its next phase.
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

// passOverLateWrites reorders a queue of waiting locks, if the durable write that they have waited
// for has just finished. The argument waiting is the phase of the locks in that queue.
//
// A waiting durable write is late if the time until its deadline is less than 1.25 times the
// duration of the write that has just finished. A wider margin would fail writes that could still
// succeed. If the queue begins with late writes, the first lock behind them goes to the front.
// Otherwise, in a long queue, each write would be sent just before its deadline, and nearly all
// would time out. None of these calls has been sent, so their order may be changed.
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
