package workers

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// Ignore is the Outcome of a worker that is never needed.
func Ignore(*actors.Context) error { return actors.ErrIgnore }

// Fail is the Outcome of a worker that never starts.
func Fail(*actors.Context) error { return ErrStart }

// Sequence returns an Outcome that gives each start the next of errs, and the last one to all
// further starts.
func Sequence(errs ...error) func(*actors.Context) error {
	var starts atomic.Int64
	return func(*actors.Context) error {
		n := min(int(starts.Add(1)), len(errs))
		return errs[n-1]
	}
}

// Once returns the Outcome of a worker that starts once and never again.
func Once() func(*actors.Context) error { return Sequence(nil, ErrStart) }

// Flag makes starts fail while it is set. The zero value is not set. Safe for concurrent use.
type Flag struct {
	// Pause is how long a start takes to fail. With virtual time it must not be zero: a supervisor
	// that retries for ever would stop the clock.
	Pause time.Duration
	set   atomic.Bool
}

// Set makes starts fail with ErrStart.
func (f *Flag) Set() { f.set.Store(true) }

// Clear lets starts succeed again.
func (f *Flag) Clear() { f.set.Store(false) }

// Outcome is the workers' Outcome. A start that is already failing fails even if the flag is
// cleared meanwhile.
func (f *Flag) Outcome(c *actors.Context) error {
	if !f.set.Load() {
		return nil
	}
	pause(c, f.Pause)
	return ErrStart
}

// Gate lets a test decide the result of each start, and inspect the tree while the start waits.
// While open, as it is at first, all starts succeed at once.
type Gate struct {
	shut     atomic.Bool
	arrivals chan *Arrival
}

// Arrival is a start waiting at a Gate.
type Arrival struct {
	// PID is the new process, in its Init.
	PID      *actors.PID
	decision chan error
}

// NewGate returns an open gate.
func NewGate() *Gate { return &Gate{arrivals: make(chan *Arrival)} }

// Shut makes later starts wait.
func (g *Gate) Shut() { g.shut.Store(true) }

// Open lets later starts pass. Those already waiting still need a decision.
func (g *Gate) Open() { g.shut.Store(false) }

// Outcome is the workers' Outcome.
func (g *Gate) Outcome(c *actors.Context) error {
	if !g.shut.Load() {
		return nil
	}
	a := &Arrival{PID: c.Self(), decision: make(chan error, 1)}
	gone := c.Ctx()
	select {
	case g.arrivals <- a:
	case <-gone.Done():
		return context.Cause(gone)
	}
	select {
	case err := <-a.decision:
		return err
	case <-gone.Done():
		return context.Cause(gone)
	}
}

// Next waits for the next start at the gate and returns it.
func (g *Gate) Next(t testing.TB) *Arrival {
	t.Helper()
	select {
	case a := <-g.arrivals:
		return a
	case <-time.After(testTimeout):
		t.Fatalf("no start came to the gate within %v", testTimeout)
		return nil
	}
}

// Return makes Init return err. Call it once.
func (a *Arrival) Return(err error) { a.decision <- err }
