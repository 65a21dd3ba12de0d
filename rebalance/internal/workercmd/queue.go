package workercmd

import "slices"

// Queue orders changes. Changes to the same vbucket run one at a time, in the order of their
// arrival, and changes to different vbuckets run in parallel. A change that may affect any vbucket
// runs exclusively. The zero value is an empty queue.
type Queue struct {
	waiting []Queued
	running map[int]reach
}

// Queued is a change with an ID from the caller.
type Queued struct {
	ID     int
	Change Change
	reach  reach
}

// reach is the scope of a change: a vbucket, or [anyVBucket].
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

// runs reports whether a running change overlaps with r.
func (q *Queue) runs(r reach) bool {
	for _, running := range q.running {
		if running.overlaps(r) {
			return true
		}
	}
	return false
}

// Ended removes a change that has run.
func (q *Queue) Ended(id int) { delete(q.running, id) }

// Running returns the number of running changes.
func (q *Queue) Running() int { return len(q.running) }

// Drop removes and returns the changes that have not started.
func (q *Queue) Drop() []Queued {
	dropped := q.waiting
	q.waiting = nil
	return dropped
}
