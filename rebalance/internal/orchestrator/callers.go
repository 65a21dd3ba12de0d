package orchestrator

import (
	"context"

	"github.com/shearpin/shearpin/actors"
)

// callers holds the objects that the orchestrator's state machine only refers to by ID: the callers
// that wait for an answer, and the operations that have not started.
type callers struct {
	last       int
	waiting    map[int]actors.From
	operations map[int]operationCall
}

type (
	// operationCall asks for a failover or a change of members. No other operation may run at the
	// same time.
	operationCall struct {
		// failing are the nodes to fail over. It is empty for a change of members.
		failing []string
		// work runs outside the mailbox, and returns the answer.
		work func(ctx context.Context) (any, error)
	}
	operationEnded struct {
		operation operation
		value     any
		err       error
	}
)

func newCallers() *callers {
	return &callers{waiting: map[int]actors.From{}, operations: map[int]operationCall{}}
}

// add returns a new ID for a caller.
func (cs *callers) add(from actors.From) int {
	id := cs.newID()
	cs.waiting[id] = from
	return id
}

// newID returns an ID without a caller, for work that the orchestrator starts by itself.
func (cs *callers) newID() int {
	cs.last++
	return cs.last
}

// begin starts an operation, which sends operationEnded when it is done. Its work only begins once
// prepare has succeeded.
func (cs *callers) begin(c *actors.Context, op operation, prepare func(context.Context) error) {
	work := cs.operations[op.ID].work
	delete(cs.operations, op.ID)
	c.Go(func(ctx context.Context) any {
		if err := prepare(ctx); err != nil {
			return operationEnded{operation: op, err: err}
		}
		value, err := work(ctx)
		return operationEnded{op, value, err}
	})
}

// answer answers a caller. It returns false if no caller waits.
func (cs *callers) answer(id int, value any, err error) bool {
	from, waits := cs.waiting[id]
	delete(cs.waiting, id)
	delete(cs.operations, id)
	if err != nil {
		from.Fail(err)
	} else {
		from.Reply(value)
	}
	return waits
}
