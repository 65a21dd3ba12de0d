package supervisor

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// Func describes a permanent child that runs a function, such as a server or a loop. Each start
// calls run in a new goroutine. The start doesn't wait for run to do anything: for that, use
// [Service].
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

// Service is like [Func], but its start waits until run calls ready. So the children after it can
// rely on it, for example on its port being open. Any goroutine may call ready, any number of
// times.
//
// The start fails if run returns or panics before it has called ready, with that error or panic. It
// fails with [actors.ErrInitTimeout] after 1 min, or the time given by [actors.WithInitTimeout].
//
// If the supervisor is asked to stop meanwhile, it cancels ctx and gives run 5 s to return.
func Service(id string, run func(ctx context.Context, ready func()) error, opts ...actors.StartOption) ChildSpec {
	return Worker(id, func() actors.Process { return &serviceProcess{serve: run} },
		append([]actors.StartOption{actors.WithKind("func")}, opts...)...)
}

// SystemOf returns the system of the [Func] or [Service] that was given ctx, so that the function
// can look up other processes by name. It returns nil for any other context.
func SystemOf(ctx context.Context) *actors.System {
	system, _ := ctx.Value(systemKey{}).(*actors.System)
	return system
}

type systemKey struct{}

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
	system := c.System()
	c.Go(func(life context.Context) any {
		ctx, cancel := context.WithCancel(context.WithValue(life, systemKey{}, system))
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
	case errors.As(result, new(*actors.PanicError)):
		return result
	case f.stopReason != nil && (result == nil || errors.Is(result, context.Canceled)):
		return f.stopReason
	case result == nil:
		return actors.Normal
	default:
		return result
	}
}

// serviceProcess is the process of a [Service].
type serviceProcess struct {
	funcProcess
	serve func(ctx context.Context, ready func()) error
}

var errNeverReady = errors.New("the function returned before it was ready")

func (s *serviceProcess) Init(c *actors.Context) error {
	// Init can't receive messages, so it learns of the function's progress through channels.
	ready, ended := make(chan struct{}), make(chan error, 1)
	s.run = func(ctx context.Context) (err error) {
		defer func() {
			if v := recover(); v != nil {
				err = actors.NewPanicError(v)
			}
			ended <- err
		}()
		return s.serve(ctx, sync.OnceFunc(func() { close(ready) }))
	}
	ctx, cancel := c.UntilStop()
	defer cancel()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := s.funcProcess.Init(c); err != nil {
		return err
	}
	defer c.Resumed()
	var err error
	select {
	case <-ready:
	case err = <-ended:
	case <-ctx.Done():
	}
	select {
	case <-ready: // whatever has happened since is in the mailbox
		return nil
	default:
	}
	if ctx.Err() == nil || err != nil {
		return cmp.Or(err, errNeverReady)
	}
	s.stopReason = context.Cause(ctx)
	return s.interrupt(c, ended)
}

// interrupt stops a function that isn't ready, and returns the error of its start.
func (s *serviceProcess) interrupt(c *actors.Context, ended <-chan error) error {
	s.cancel()
	late := make(chan struct{})
	defer c.Clock().AfterFunc(time.Duration(defaultShutdown), func() { close(late) }).Stop()
	select {
	case err := <-ended:
		return s.exitReason(err)
	case <-late:
	case <-c.Ctx().Done():
	}
	return s.stopReason
}
