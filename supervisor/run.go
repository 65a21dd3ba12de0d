package supervisor

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
)

// Run runs a tree, usually as a program's whole main function. It starts the tree in a system of
// its own, and blocks until ctx ends or the top supervisor exits. When ctx ends, Run stops the
// children in reverse order, each within its [Shutdown] timeout. That also applies during the
// start: no further child starts, and a [Service] that isn't ready yet is interrupted.
//
// Run returns nil if ctx has ended the tree, or if the tree has shut down by its [AutoShutdown]
// rule. Otherwise it returns the reason, which wraps a *[StartError] if a child failed to start, or
// a *[GaveUpError] if there were too many restarts. It also returns an *[actors.CloseError] if a
// killed child is still running 5 s after the tree has ended.
//
// All processes log to [Spec.Log], or to slog.Default() if that is nil.
func Run(ctx context.Context, spec Spec) error { return RunWith(ctx, spec, actors.Options{}) }

// RunWith is [Run] with options for the system, such as your Proto.Actor system.
func RunWith(ctx context.Context, spec Spec, options actors.Options) error {
	if options.Logger == nil {
		options.Logger = task.LogOrDefault(task.GuardLog(spec.Log))
	}
	system := actors.NewSystem(options)
	reason := runTree(ctx, system, spec)
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Duration(defaultShutdown))
	defer cancel()
	return errors.Join(reason, system.Close(closing))
}

// runTree returns when the tree has ended.
func runTree(ctx context.Context, system *actors.System, spec Spec) error {
	if ctx.Err() != nil {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The start doesn't get ctx, because the end of ctx would then kill the supervisor, instead of
	// letting it stop the children that have already started.
	top, err := system.Start(context.WithoutCancel(ctx), NewFunc(func(c *actors.Context) (Spec, error) {
		c.TrapExits() // so that the exit signal is a request to stop
		top := c.Self()
		context.AfterFunc(ctx, func() { top.Exit(actors.Shutdown) })
		return spec, nil
	}), actors.WithKind("supervisor"))
	if err != nil {
		if ctx.Err() != nil && errors.Is(err, actors.ErrStopping) {
			return nil
		}
		return err
	}
	<-top.Done()
	if reason := top.Reason(); reason != actors.Shutdown { //nolint:errorlint // a supervisor that gave up wraps Shutdown
		return reason
	}
	return nil
}
