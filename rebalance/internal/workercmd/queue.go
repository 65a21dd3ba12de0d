package workercmd

import "slices"

// Queue orders changes. Changes to the same vbucket run one at a time, in the order of their
// arrival, and changes to different vbuckets run in parallel. A change that may affect any vbucket
// runs exclusively. The zero value is an empty queue.
type Queue struct {
	waiting []Queued
	running map[int]reach
}

// Queued is an entry in a [Queue]: a change, and the ID that the caller gave it in [Queue.Add].
type Queued struct {
	ID     int
	Change Change
	reach  reach
}

// reach says which vbuckets a change may affect. It is the number of a single vbucket, or
// [anyVBucket].
type reach int

const anyVBucket reach = -1

func (r reach) overlaps(other reach) bool {
	return r == other || r == anyVBucket || other == anyVBucket
}

// Add appends a change.
func (q *Queue) Add(id int, c Change) {
	next := Queued{id, c, anyVBucket}
	if scope, vb := ScopeOf(c); scope == OneVBucket {
		next.reach = reach(vb)
	}
	q.waiting = append(q.waiting, next)
}

// Next returns the changes that can run now. They count as running until Ended.
func (q *Queue) Next() (free []Queued) {
	if q.running == nil {
		q.running = map[int]reach{}
	}
	held := q.waiting[:0]
	for _, next := range q.waiting {
		if q.runs(next.reach) || slices.ContainsFunc(held, func(earlier Queued) bool { return earlier.reach.overlaps(next.reach) }) {
			held = append(held, next)
			continue
		}
		free, q.running[next.ID] = append(free, next), next.reach
	}
	clear(q.waiting[len(held):])
	q.waiting = held
	return free
}

// runs reports whether any running change may affect one of the vbuckets that r covers.
func (q *Queue) runs(r reach) bool {
	for _, running := range q.running {
		if running.overlaps(r) {
			return true
		}
	}
	return false
}

// Ended tells the queue that the change with the given ID has finished, so that it no longer holds
// up later changes.
func (q *Queue) Ended(id int) { delete(q.running, id) }

// Running returns the number of running changes.
func (q *Queue) Running() int { return len(q.running) }

// Drop removes and returns the changes that have not started.
func (q *Queue) Drop() []Queued {
	dropped := q.waiting
	q.waiting = nil
	return dropped
}
