package route

import (
	"slices"
	"time"
)

// This file keeps writes in order, by the rule in the package's documentation.

// node has the writes to one node. The client's mutex guards it, and its turns and lanes.
type node struct {
	lanes [kinds][]*lane
	// keys has the queue of each key that is in use.
	keys map[string][]*turn
	// waiting are the turns that await a lane.
	waiting map[group][]*turn
}

// turn is the right to write some keys on one lane. Later calls to the same key may join the one
// that has created it.
type turn struct {
	*call
	phase phase
	lane  *lane
	// calls includes those that have returned unanswered, which doubts counts too.
	calls, doubts int
	// admitted is closed when the phase becomes writing.
	admitted chan struct{}
}

type phase uint8

const (
	// awaitingKeys lasts until the turn is first in the queues of its keys.
	awaitingKeys phase = iota
	awaitingLane
	// passed means that the turn has its lane, but plain writes have gone ahead meanwhile.
	passed
	writing
)

func (n *node) isBusy(key string) bool { return len(n.keys[key]) > 0 }

// enter returns the turn of w. That is nil if w has several keys, and would have to wait for some.
func (n *node) enter(w *call) *turn {
	at := 0
	if len(w.keys) == 1 {
		queue := n.keys[w.keys[0]]
		at = w.position(queue)
		for _, t := range slices.Backward(queue[:at]) { // calls that are still unsent need no order
			if t.admits(w, at == 1) {
				t.addCalls(1)
				return t
			}
			if t.phase != awaitingKeys {
				break
			}
		}
	} else if slices.ContainsFunc(w.keys, n.isBusy) {
		return nil
	}
	t := &turn{call: w, calls: 1, admitted: make(chan struct{})}
	for _, key := range w.keys {
		n.keys[key] = slices.Insert(n.keys[key], at, t)
	}
	if at == 0 {
		n.advance(t)
	}
	return t
}

// position is the end of a key's queue, unless w may pass some turns:
//
//   - Plain writes pass those that await a lane, perhaps because of a dead replica.
//   - A nested call passes running callbacks, or it would wait for its own caller. So does a single
//     plain write, which is retried if they get it refused.
//   - Any call passes callbacks that have stopped using their lane, because one of them may have
//     made it with another context.
func (w *call) position(queue []*turn) int {
	at, passesCallbacks := len(queue), w.isNested || (w.kind == PlainWrite && !w.isBatch)
	for i, t := range slices.Backward(queue) {
		switch {
		case t.phase == awaitingLane && t.kind != PlainWrite && w.kind == PlainWrite,
			t.phase == writing && t.kind == Write && t.doubts == 0 && (passesCallbacks || t.lane.isUnused()):
			at = i
		case t.phase == writing:
			return at
		}
	}
	return at
}

// overtake returns an earlier turn for w if it may now pass some that it waits for, or else t.
func (n *node) overtake(w *call, t *turn) *turn {
	if t.phase != awaitingKeys {
		return t
	}
	queue := n.keys[w.keys[0]]
	if ahead := queue[:slices.Index(queue, t)]; w.position(ahead) == len(ahead) {
		return t
	}
	n.leave(t)
	return n.enter(w)
}

func (t *turn) admits(w *call, isFirst bool) bool {
	return t.kind == w.kind && t.kind != DurableWrite && len(t.keys) == 1 && t.calls < maxCalls &&
		(t.lane == nil || (isFirst && t.lane.takesMore()))
}

func (t *turn) addCalls(count int) {
	if t.calls += count; t.lane != nil {
		t.lane.addCalls(count)
	}
}

// advance moves a turn on that has become first in its queues.
func (n *node) advance(t *turn) {
	switch t.phase {
	case awaitingKeys:
		t.phase = awaitingLane
		n.waiting[t.group] = append(n.waiting[t.group], t)
		n.assignLanes(t.group)
	case passed:
		t.phase = writing
		close(t.admitted)
	}
}

func (n *node) assignLanes(g group) {
	for len(n.waiting[g]) > 0 {
		t := n.waiting[g][0]
		if t.lane = n.choose(t.call); t.lane == nil {
			return
		}
		n.waiting[g] = n.waiting[g][1:]
		if n.maybeLost(t.lane, t.kind) {
			t.lane.Reset()
		}
		t.lane.group = g
		t.lane.addCalls(t.calls)
		if t.phase = passed; len(t.keys) != 1 || n.keys[t.keys[0]][0] == t {
			n.advance(t)
		}
	}
}

// leave takes a call out of its turn. The last one passes the keys and the lane on.
func (n *node) leave(t *turn) {
	if t.addCalls(-1); t.calls > 0 {
		return
	}
	isIt := func(other *turn) bool { return other == t }
	if t.phase == awaitingLane {
		n.waiting[t.group] = slices.DeleteFunc(n.waiting[t.group], isIt)
	}
	for _, key := range t.keys {
		if n.keys[key] = slices.DeleteFunc(n.keys[key], isIt); !n.isBusy(key) {
			delete(n.keys, key)
		} else {
			t.passOverLateWrites(n.keys[key], awaitingKeys)
			n.advance(n.keys[key][0])
		}
	}
	t.passOverLateWrites(n.waiting[t.group], awaitingLane)
	for g := range n.waiting {
		if g.kind == t.kind {
			n.assignLanes(g)
		}
	}
}

// passOverLateWrites reorders a queue in which turns have waited for t, in the given phase. If it
// begins with durable writes that have too little time left, judging by how long t took, the next
// turn goes ahead of them. Otherwise, in a long queue, each write would be sent just before its
// deadline, and nearly all would time out. These calls are all unsent, so they need no order.
func (t *turn) passOverLateWrites(queue []*turn, waiting phase) {
	if t.kind != DurableWrite || t.phase != writing {
		return
	}
	needed := time.Now().Add(2 * t.lane.took)
	i := slices.IndexFunc(queue, func(other *turn) bool {
		isLate := other.kind == DurableWrite && !other.deadline.IsZero() && other.deadline.Before(needed)
		return !isLate || other.phase != waiting
	})
	if i > 0 && queue[i].phase == waiting {
		next := queue[i]
		copy(queue[1:], queue[:i])
		queue[0] = next
	}
}
