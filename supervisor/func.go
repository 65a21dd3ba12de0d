package supervisor

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/actors"
)

// Func describes a permanent child that runs a function, such as a server or a loop. Each start
// calls run in a new goroutine. The start doesn't wait for run to do anything.
//
// The child exits when run returns or panics. The exit reason is the error, the panic, or
// [actors.Normal] for nil.
//
// To stop the child, the supervisor cancels ctx, and waits for run to return. If run then returns
// nil or the context's error, the exit is orderly. If it takes longer than the child's [Shutdown]
// timeout, the child is killed, and run counts as lingering until it returns.
func Func(id string, run func(ctx context.Context) error, opts ...actors.StartOption) ChildSpec {
	return Worker(id, func() actors.Process { return &funcProcess{run: run} },
		append([]actors.StartOption{actors.WithKind("func")}, opts...)...)
}

// funcProcess is the process of a [Func].
type funcProcess struct {
	actors.Base
	run func(ctx context.Context) error
	// cancel ends the function's context.
	cancel context.CancelFunc
	// stopReason is the reason of the first request to stop.
	stopReason error
}

// returned is the result of the function.
type returned struct{ err error }

func (f *funcProcess) Init(c *actors.Context) error {
	c.TrapExits()
	stop, cancel := context.WithCancel(context.Background())
	f.cancel = cancel
	c.Go(func(life context.Context) any {
		ctx, cancel := context.WithCancel(life)
		defer cancel()
		defer context.AfterFunc(stop, cancel)()
		return returned{f.run(ctx)}
	})
	return nil
}

func (f *funcProcess) HandleStop(_ *actors.Context, reason error) error {
	if f.stopReason == nil {
		f.stopReason = reason
	}
	f.cancel()
	return nil
}

func (f *funcProcess) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case returned:
		return f.exitReason(msg.err)
	case actors.Exit: // the function knows nothing of links
		if errors.Is(msg.Reason, actors.Normal) {
			return nil
		}
		return f.HandleStop(c, msg.Reason)
	}
	return f.Base.HandleInfo(c, msg)
}

func (f *funcProcess) exitReason(result error) error {
	switch {
	case f.stopReason != nil && (result == nil || errors.Is(result, context.Canceled)):
		return f.stopReason
	case result == nil:
		return actors.Normal
	default:
		return result
	}
}
