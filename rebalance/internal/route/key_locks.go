package route

import (
	"slices"
	"time"
)

// This file keeps writes in order, by the rule in the package's documentation.

// node has the writes to one node. The client's mutex guards it, and its turns and lanes.
type nodeWrites struct {
	lanes [kinds][]*lane
	// keys has the queue of each key that is in use.
	keys map[string][]*keyLock
	// waiting are the turns that await a lane.
	waiting map[group][]*keyLock
}

// turn is the right to write some keys on one lane. Later calls to the same key may join the one
// that has created it.
type keyLock struct {
	*call
	phase phase
	lane  *lane
	// calls includes those that have returned unanswered, which doubts counts too.
	calls, callsInDoubt int
	// admitted is closed when the phase becomes writing.
	granted chan struct{}
}

type phase uint8

const (
	// awaitingKeys lasts until the turn is first in the queues of its keys.
	awaitingKeys phase = iota
	awaitingLane
	// passed means that the turn has its lane, but plain writes have gone ahead meanwhile.
	overtaken
	writing
)

func (n *nodeWrites) isBusy(key string) bool { return len(n.keys[key]) > 0 }

// enter returns the turn of w. That is nil if w has several keys, and would have to wait for some.
func (n *nodeWrites) enqueue(w *call) *keyLock {
	at := 0
	if len(w.keys) == 1 {
		queue := n.keys[w.keys[0]]
		at = w.placeIn(queue)
		for _, lock := range slices.Backward(queue[:at]) { // calls that are still unsent need no order
			if lock.canBeSharedBy(w, at == 1) {
				lock.addCalls(1)
				return lock
			}
			if lock.phase != awaitingKeys {
				break
			}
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

// position is the end of a key's queue, unless w may pass some turns:
//
//   - Plain writes pass those that await a lane, perhaps because of a dead replica.
//   - A nested call passes running callbacks, or it would wait for its own caller. So does a single
//     plain write, which is retried if they get it refused.
//   - Any call passes callbacks that have stopped using their lane, because one of them may have
//     made it with another context.
func (w *call) placeIn(queue []*keyLock) int {
	at, passesCallbacks := len(queue), w.isNested || (w.kind == PlainWrite && !w.isBatch)
	for i, lock := range slices.Backward(queue) {
		switch {
		case lock.phase == awaitingLane && lock.kind != PlainWrite && w.kind == PlainWrite,
			lock.phase == writing && lock.kind == Callback && lock.callsInDoubt == 0 && (passesCallbacks || lock.lane.isUnused()):
			at = i
		case lock.phase == writing:
			return at
		}
	}
	return at
}

// overtake returns an earlier turn for w if it may now pass some that it waits for, or else lock.
func (n *nodeWrites) overtake(w *call, lock *keyLock) *keyLock {
	if lock.phase != awaitingKeys {
		return lock
	}
	queue := n.keys[w.keys[0]]
	if ahead := queue[:slices.Index(queue, lock)]; w.placeIn(ahead) == len(ahead) {
		return lock
	}
	n.release(lock)
	return n.enqueue(w)
}

func (lock *keyLock) canBeSharedBy(w *call, isFirst bool) bool {
	return lock.kind == w.kind && lock.kind != DurableWrite && len(lock.keys) == 1 && lock.calls < maxCalls &&
		(lock.lane == nil || (isFirst && lock.lane.takesMore()))
}

func (lock *keyLock) addCalls(count int) {
	if lock.calls += count; lock.lane != nil {
		lock.lane.addCalls(count)
	}
}

// advance moves a turn on that has become first in its queues.
func (n *nodeWrites) advance(lock *keyLock) {
	switch lock.phase {
	case awaitingKeys:
		lock.phase = awaitingLane
		n.waiting[lock.group] = append(n.waiting[lock.group], lock)
		n.assignLanes(lock.group)
	case overtaken:
		lock.phase = writing
		close(lock.granted)
	}
}

func (n *nodeWrites) assignLanes(g group) {
	for len(n.waiting[g]) > 0 {
		lock := n.waiting[g][0]
		if lock.lane = n.choose(lock.call); lock.lane == nil {
			return
		}
		n.waiting[g] = n.waiting[g][1:]
		if n.maybeLost(lock.lane, lock.kind) {
			lock.lane.Reset()
		}
		lock.lane.group = g
		lock.lane.addCalls(lock.calls)
		if lock.phase = overtaken; len(lock.keys) != 1 || n.keys[lock.keys[0]][0] == lock {
			n.advance(lock)
		}
	}
}

// leave takes a call out of its turn. The last one passes the keys and the lane on.
func (n *nodeWrites) release(lock *keyLock) {
	if lock.addCalls(-1); lock.calls > 0 {
		return
	}
	isIt := func(other *keyLock) bool { return other == lock }
	if lock.phase == awaitingLane {
		n.waiting[lock.group] = slices.DeleteFunc(n.waiting[lock.group], isIt)
	}
	for _, key := range lock.keys {
		if n.keys[key] = slices.DeleteFunc(n.keys[key], isIt); !n.isBusy(key) {
			delete(n.keys, key)
		} else {
			lock.passOverLateWrites(n.keys[key], awaitingKeys)
			n.advance(n.keys[key][0])
		}
	}
	lock.passOverLateWrites(n.waiting[lock.group], awaitingLane)
	for g := range n.waiting {
		if g.kind == lock.kind {
			n.assignLanes(g)
		}
	}
}

// passOverLateWrites reorders a queue in which turns have waited for lock, in the given phase. If it
// begins with durable writes that have too little time left, judging by how long lock took, the next
// turn goes ahead of them. Otherwise, in a long queue, each write would be sent just before its
// deadline, and nearly all would time out. These calls are all unsent, so they need no order.
func (lock *keyLock) passOverLateWrites(queue []*keyLock, waiting phase) {
	if lock.kind != DurableWrite || lock.phase != writing {
		return
	}
	needed := time.Now().Add(2 * lock.lane.took)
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
