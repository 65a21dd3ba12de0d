package move

import (
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Each commit stores the whole map, and publishes it to all nodes. So a [Set] holds commits back
// while other takeovers are about to need one too.
const (
	// takeoverDelay is how long a vbucket whose active has moved waits for the other takeovers. It
	// is short, because its clients wait too.
	takeoverDelay = 20 * time.Millisecond
	// commitDelay is how long the other vbuckets wait.
	commitDelay = 250 * time.Millisecond
)

// commitsDue is the timer for those delays.
var commitsDue = Timer{Step: cluster.StepCommit, Kind: Poll}

// commits combines the moves' [Commit] requests.
type commits struct {
	waiting []commit
	// isDue means that the waiting commits have been held back for long enough.
	isDue bool
	// sent has the commits that each combined request stands for, by its ID.
	sent map[int][]commit
}

// commit is one move's request. The ID is the move's own.
type commit struct {
	move *member
	id   int
}

func (c commit) movesActive() bool { return c.move.plan.MovesActive() }

// add queues a commit, and returns the timer that limits its wait, unless one is running.
func (q *commits) add(m *member, id int) (timer []Effect) {
	switch {
	case m.plan.MovesActive() && !slices.ContainsFunc(q.waiting, commit.movesActive):
		timer = []Effect{SetTimer{commitsDue, min(takeoverDelay, m.limits.State/4)}}
	case len(q.waiting) == 0:
		timer = []Effect{SetTimer{commitsDue, min(commitDelay, m.limits.State/4)}}
	}
	q.waiting = append(q.waiting, commit{m, id})
	return timer
}

// take returns the plans to commit now, if any, in a request with the given ID.
func (q *commits) take(id int, moves map[uint16]*member) (plans []Plan) {
	q.waiting = slices.DeleteFunc(q.waiting, func(c commit) bool { return c.move.over })
	if len(q.waiting) == 0 {
		return nil
	}
	for _, m := range moves {
		if !q.isDue && m.pausesClients() {
			return nil
		}
	}
	for _, c := range q.waiting {
		plans = append(plans, c.move.plan)
	}
	if q.sent == nil {
		q.sent = map[int][]commit{}
	}
	q.sent[id], q.waiting, q.isDue = q.waiting, nil, false
	return plans
}

// answered returns the commits of the request with the given ID. If the error names a vbucket, its
// commit comes first, because the first move to fail is reported as the cause.
func (q *commits) answered(id int, err error) []commit {
	all := q.sent[id]
	delete(q.sent, id)
	if conflict, ok := errors.AsType[*store.ChainConflictError](err); ok {
		if i := slices.IndexFunc(all, func(c commit) bool { return int(c.move.plan.VB) == conflict.VB }); i > 0 {
			all[0], all[i] = all[i], all[0]
		}
	}
	return all
}
