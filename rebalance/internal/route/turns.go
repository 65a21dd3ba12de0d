package route

import "slices"

// This file keeps writes in order, by the rule in the package's documentation.

// node has the writes to one node. The client's mutex guards it, and its turns and lanes.
type node struct {
	lanes [kinds][]*lane
	// keys has the queue of each key that is in use.
	keys map[string][]*turn
	// waiting are the turns that have their keys, but no lane yet.
	waiting map[group][]*turn
}

// turn is the right to write some keys on one lane. It waits until it is first in their queues, and
// then for a lane. Later calls to the same key may join the one that has created it.
type turn struct {
	*call
	// calls includes those that have returned unanswered, which doubts counts too.
	calls, doubts int
	hasKeys       bool
	// admitted is closed when lane is set.
	lane     *lane
	admitted chan struct{}
}

func (n *node) isBusy(key string) bool { return len(n.keys[key]) > 0 }

// enter returns the turn of w. That is nil if w has several keys, and would have to wait for some.
func (n *node) enter(w *call) *turn {
	at := 0
	if len(w.keys) == 1 {
		queue := n.keys[w.keys[0]]
		if at = w.position(queue); at > 0 && queue[at-1].admits(w, at == 1) {
			queue[at-1].addCalls(1)
			return queue[at-1]
		}
	} else if slices.ContainsFunc(w.keys, n.isBusy) {
		return nil
	}
	t := &turn{call: w, calls: 1, admitted: make(chan struct{})}
	for _, key := range w.keys {
		n.keys[key] = slices.Insert(n.keys[key], at, t)
	}
	if at == 0 {
		n.begin(t)
	}
	return t
}

// position is the end of a key's queue, unless w may pass running callbacks. A nested call would
// otherwise wait for its own caller, and a single plain write is retried if they get it refused.
func (w *call) position(queue []*turn) int {
	at, passes := len(queue), w.isNested || (w.kind == PlainWrite && !w.isBatch)
	for i := at - 1; passes && i >= 0 && queue[i].doubts == 0; i-- {
		if queue[i].kind == Write && queue[i].lane != nil {
			at = i
		}
	}
	return at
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

func (n *node) begin(t *turn) {
	t.hasKeys = true
	n.waiting[t.group] = append(n.waiting[t.group], t)
	n.assignLanes(t.group)
}

func (n *node) assignLanes(g group) {
	for len(n.waiting[g]) > 0 {
		t := n.waiting[g][0]
		if t.lane = n.choose(t.call); t.lane == nil {
			return
		}
		n.waiting[g] = n.waiting[g][1:]
		t.lane.group = g
		t.lane.addCalls(t.calls)
		close(t.admitted)
	}
}

// leave takes a call out of its turn. The last one passes the keys and the lane on.
func (n *node) leave(t *turn) {
	if t.addCalls(-1); t.calls > 0 {
		return
	}
	isIt := func(other *turn) bool { return other == t }
	if t.lane == nil {
		n.waiting[t.group] = slices.DeleteFunc(n.waiting[t.group], isIt)
	}
	for _, key := range t.keys {
		if n.keys[key] = slices.DeleteFunc(n.keys[key], isIt); !n.isBusy(key) {
			delete(n.keys, key)
		} else if next := n.keys[key][0]; !next.hasKeys {
			n.begin(next)
		}
	}
	for g := range n.waiting {
		if g.kind == t.kind {
			n.assignLanes(g)
		}
	}
}
