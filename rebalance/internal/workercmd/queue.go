package workercmd

import "slices"

// Queue orders changes: those to the same vbucket run one at a time, in the order they arrived, others in parallel. A change that may
// affect any vbucket runs alone. The zero value is empty.
type Queue struct {
	waiting []Queued
	running map[int]Change
}

// Queued is a change with an ID from the caller.
type Queued struct {
	ID     int
	Change Change
}

// Add appends a change.
func (q *Queue) Add(id int, c Change) { q.waiting = append(q.waiting, Queued{id, c}) }

// Next returns the changes that can run now. They count as running until Ended.
func (q *Queue) Next() (free []Queued) {
	var blocked blocks
	for _, c := range q.running {
		blocked.add(c)
	}
	q.waiting = slices.DeleteFunc(q.waiting, func(next Queued) bool {
		runs := !blocked.has(next.Change)
		blocked.add(next.Change)
		if runs {
			free = append(free, next)
		}
		return runs
	})
	if q.running == nil {
		q.running = map[int]Change{}
	}
	for _, next := range free {
		q.running[next.ID] = next.Change
	}
	return free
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

// blocks is the set of vbuckets that earlier changes affect.
type blocks struct {
	some, all bool
	vbs       map[uint16]bool
}

func (b *blocks) add(c Change) {
	scope, vb := ScopeOf(c)
	all := scope != OneVBucket
	b.some = true
	b.all = b.all || all
	if b.vbs == nil {
		b.vbs = map[uint16]bool{}
	}
	b.vbs[vb] = true
}

func (b *blocks) has(c Change) bool {
	scope, vb := ScopeOf(c)
	all := scope != OneVBucket
	return b.all || (all && b.some) || (!all && b.vbs[vb])
}
