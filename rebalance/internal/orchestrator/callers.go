package orchestrator

import (
	"context"

	"github.com/shearpin/shearpin/actors"
)

// callers holds the objects that the orchestrator's state machine only refers to by ID: the callers
// that wait for an answer, the operations that have not started, and the calls inside an
// [urgentCall].
type callers struct {
	last       int
	waiting    map[int]actors.From
	operations map[int]operationCall
	urgent     map[int]any
}

type (
	// operationCall asks the orchestrator to run a failover or a change of members, while no other
	// operation runs.
	operationCall struct {
		// failing are the nodes to fail over. It is empty for a change of members.
		failing []string
		// work performs the operation, and returns the answer for the caller. It runs in its own
		// goroutine, so that the orchestrator can keep handling messages.
		work func(ctx context.Context) (any, error)
	}
	operationEnded struct {
		operation operation
		value     any
		err       error
	}
)

func newCallers() *callers {
	return &callers{waiting: map[int]actors.From{}, operations: map[int]operationCall{}, urgent: map[int]any{}}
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

// begin runs an operation in the background. It first calls prepare, and only does the operation's
// work if that succeeds. In either case, the orchestrator then receives an operationEnded message.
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

// takeUrgent forgets the caller of an [urgentCall], and returns it with its call.
func (cs *callers) takeUrgent(id int) (actors.From, any) {
	from, call := cs.waiting[id], cs.urgent[id]
	delete(cs.waiting, id)
	delete(cs.urgent, id)
	return from, call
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
