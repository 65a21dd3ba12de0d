// Package task gives goroutines an owner, so that a panic in one of them doesn't end the program.
//
// A supervisor only sees the panics of a process's callbacks, and of the functions that the process
// passes to actors.Context.Go. Shearpin starts its other goroutines here:
//
//   - Work that a function waits for runs in a [Group] or an [ErrGroup]. Its panic continues in the
//     goroutine that waits, as if that goroutine had done the work itself.
//   - Work that outlasts the call is started with [Start], or [Group.Start]. Its owner gets the
//     panic as an error, and fails whatever depends on the work.
//
// Either way, the stack is that of the original panic.
//
// The embedding program's store, dialer and log handler are called from everywhere, often under a
// lock. [Guard] and [GuardLog] stop their panics at the call.
//
// The package doesn't import actors, so that clients can use it without depending on Proto.Actor.
package task

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

// Start runs work in a new goroutine, and then calls ended there with the result. That is a
// *[Panic] if work has panicked or called runtime.Goexit. ended must not panic.
func Start(work func() error, ended func(error)) { go run(work, ended) }

func run(work func() error, ended func(error)) {
	var err error
	returned := false
	defer func() {
		if !returned {
			err = Recovered(recover())
		}
		ended(err)
	}()
	err = work()
	returned = true
}

// Group is a sync.WaitGroup that passes panics on. The zero value is ready for use.
type Group struct {
	// Cancel is called after a panic, unless it is nil. Set it if the owner would otherwise not
	// reach Wait soon.
	Cancel func()

	running sync.WaitGroup
	crash   atomic.Pointer[Panic]
}

// Go runs work in a new goroutine.
func (g *Group) Go(work func()) {
	g.Start(func() error { work(); return nil }, g.keepCrash)
}

func (g *Group) keepCrash(err error) {
	if crash, ok := errors.AsType[*Panic](err); ok && g.crash.CompareAndSwap(nil, crash) && g.Cancel != nil {
		g.Cancel()
	}
}

// Start is [Start] for a goroutine that Wait waits for. A panic in work only goes to ended.
func (g *Group) Start(work func() error, ended func(error)) {
	g.running.Go(func() { run(work, ended) })
}

// Wait waits for all goroutines, and then calls Check.
func (g *Group) Wait() {
	g.running.Wait()
	g.Check()
}

// Check panics with the first crash, if any work has panicked or called runtime.Goexit since the
// last check.
func (g *Group) Check() {
	if crash := g.crash.Swap(nil); crash != nil {
		panic(forwarded{crash})
	}
}

// ErrGroup is a [Group] for work that can fail. The zero value is ready for use.
type ErrGroup struct {
	group   Group
	slots   chan struct{}
	cancel  context.CancelCauseFunc
	outcome sync.Once
	err     error
}

// WithContext returns a group, and a context that ends with its first error or panic, or when Wait
// returns.
func WithContext(ctx context.Context) (*ErrGroup, context.Context) {
	ctx, cancel := context.WithCancelCause(ctx)
	return &ErrGroup{cancel: cancel, group: Group{Cancel: func() { cancel(nil) }}}, ctx
}

// SetLimit makes Go wait while n goroutines are running. Call it before Go, with a positive n.
func (g *ErrGroup) SetLimit(n int) { g.slots = make(chan struct{}, n) }

// Go runs work in a new goroutine.
func (g *ErrGroup) Go(work func() error) {
	if g.slots != nil {
		g.slots <- struct{}{}
	}
	g.group.Go(func() {
		if g.slots != nil {
			defer func() { <-g.slots }()
		}
		if err := work(); err != nil {
			g.end(err)
		}
	})
}

func (g *ErrGroup) end(err error) {
	g.outcome.Do(func() {
		g.err = err
		if g.cancel != nil {
			g.cancel(err)
		}
	})
}

// Wait is like [Group.Wait], and returns the first error. The group can't be used afterwards.
func (g *ErrGroup) Wait() error {
	g.group.Wait()
	g.end(nil)
	return g.err
}
