package rebalance

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// A Cluster method that can fail runs its work through [Cluster.do], or through the function [ask]
// if the work has a result. The work may continue after the method has returned, so the method
// first copies any arguments that contain slices, maps or pointers.

// calls tracks the API calls that are in progress.
type calls struct {
	// closing is set when Close begins.
	closing atomic.Bool

	mu      sync.Mutex
	running map[*context.CancelCauseFunc]bool
	// ended is closed when Close has begun and no call is running.
	ended chan struct{}
}

func newCalls() *calls {
	return &calls{running: map[*context.CancelCauseFunc]bool{}, ended: make(chan struct{})}
}

// enter reports whether a call may begin. If so, the caller must call leave.
func (c *calls) enter(cancel *context.CancelCauseFunc) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing.Load() {
		return false
	}
	c.running[cancel] = true
	return true
}

func (c *calls) leave(cancel *context.CancelCauseFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, cancel)
	if len(c.running) == 0 && c.closing.Load() {
		close(c.ended)
	}
}

// cancel refuses new calls, and cancels those that are in progress.
func (c *calls) cancel() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if again := c.closing.Swap(true); !again && len(c.running) == 0 {
		close(c.ended)
	}
	for cancel := range c.running {
		(*cancel)(ErrClosed)
	}
}

// wait waits until the cancelled calls have returned.
func (c *calls) wait(ctx context.Context) error {
	select {
	case <-c.ended:
	case <-ctx.Done():
	}
	select {
	case <-c.ended:
		return nil
	default:
		return fmt.Errorf("rebalance: calls are still running: %w", context.Cause(ctx))
	}
}

// isClosed reports whether the cluster is being closed, or has stopped by itself.
func (c *Cluster) isClosed() bool { return c.calls.closing.Load() || !c.root.Alive() }

// do runs a call, unless the cluster is closed. Close cancels the call and waits for it, so that
// nothing is changed after Close has returned.
func (c *Cluster) do(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if c.isClosed() || !c.calls.enter(&cancel) {
		return ErrClosed
	}
	defer c.calls.leave(&cancel)
	return c.closedError(call(ctx))
}

// change is like [Cluster.do], but first undoes any earlier store writes that returned an error,
// since those may have been committed anyway.
//
// Use it for a call that skips its own write if the requested state is already in effect. Without
// the undo, such a call could report success while the store holds a different state.
func (c *Cluster) change(ctx context.Context, call func(context.Context) error) error {
	return c.do(ctx, func(ctx context.Context) error {
		if err := c.store.Settle(ctx); err != nil {
			return err
		}
		return call(ctx)
	})
}

// ask is [Cluster.do] for a call with a result. It returns a copy of the result.
func ask[T any](ctx context.Context, c *Cluster, call func(context.Context) (T, error)) (result T, err error) {
	err = c.do(ctx, func(ctx context.Context) (err error) {
		result, err = call(ctx)
		return err
	})
	return deep.Copy(result), err
}

// closedError adds [ErrClosed] to an error if the cluster has been closed.
func (c *Cluster) closedError(err error) error {
	if err != nil && c.isClosed() && !errors.Is(err, ErrClosed) {
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return err
}

// copies yields copies of the values in a sequence.
func copies[T any](values iter.Seq[T]) iter.Seq[T] {
	return func(yield func(T) bool) {
		values(func(value T) bool { return yield(deep.Copy(value)) })
	}
}
