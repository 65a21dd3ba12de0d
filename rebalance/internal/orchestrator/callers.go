package orchestrator

import (
	"context"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
)

// callers has the callers that wait for an answer from the orchestrator, by number. A request for a failover or a change of
// members comes with the work to do, which starts when the orchestrator's machine says so.
type callers struct {
	failovers *failover.Failovers
	last      int
	waiting   map[int]actors.From
	work      map[int]operationWork
	// failing are the nodes of failovers that have not started.
	failing map[int][]string
}

// operationWork does a failover or a change of members, outside the mailbox, and returns the answer.
type operationWork func(ctx context.Context) (any, error)

type (
	// failoverCall asks for a failover. The answer is a *[cluster.FailoverReport].
	failoverCall struct {
		request cluster.FailoverRequest
		// confirm is nil unless the failover is automatic.
		confirm failover.Confirm
	}
	// changeCall asks for a change of members, during which nothing else may happen.
	changeCall struct {
		what   string
		change func(ctx context.Context) error
	}
	operationEnded struct {
		operation operation
		value     any
		err       error
	}
)

func newCallers(f *failover.Failovers) *callers {
	return &callers{failovers: f, waiting: map[int]actors.From{}, work: map[int]operationWork{}, failing: map[int][]string{}}
}

// add gives a caller a number.
func (a *callers) add(from actors.From) int {
	id := a.nobody()
	a.waiting[id] = from
	return id
}

// nobody returns a caller number for an operation that no caller waits for.
func (a *callers) nobody() int {
	a.last++
	return a.last
}

func (a *callers) failover(id int, call failoverCall) {
	a.failing[id] = call.request.Nodes
	a.work[id] = func(ctx context.Context) (any, error) { return a.failovers.Run(ctx, call.request, call.confirm) }
}

func (a *callers) change(id int, change func(ctx context.Context) error) {
	a.work[id] = func(ctx context.Context) (any, error) { return nil, change(ctx) }
}

// begin starts an operation, which sends operationEnded when it is done.
func (a *callers) begin(c *actors.Context, op operation) {
	work := a.work[op.ID]
	a.forget(op.ID)
	c.Go(func(ctx context.Context) any {
		value, err := work(ctx)
		return operationEnded{op, value, err}
	})
}

// answer answers a caller. It returns false if no caller waits.
func (a *callers) answer(id int, value any, err error) bool {
	from, waits := a.waiting[id]
	delete(a.waiting, id)
	a.forget(id)
	if err != nil {
		from.Fail(err)
	} else {
		from.Reply(value)
	}
	return waits
}

func (a *callers) forget(id int) {
	delete(a.work, id)
	delete(a.failing, id)
}
