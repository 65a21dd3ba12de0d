package actortest

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// Probe is a process that records its messages. It records a call as [Called], a cast as [Casted],
// its own exit as [Terminated], and any other message unchanged. It answers a call by echoing the
// call's message. A [Func] is run instead of being recorded, no matter how it was sent. Set the
// fields before starting the probe.
type Probe struct {
	// Trap makes the probe trap exits.
	Trap bool
	// OnInit runs in Init, which returns its error.
	OnInit func(c *actors.Context) error
	// OnTerminate runs in Terminate.
	OnTerminate func(c *actors.Context, reason error)

	mu       sync.Mutex
	received []any
}

// Func is run by a Probe in its own process. Its error ends the process, as in any callback.
type Func func(c *actors.Context) error

// Records of a Probe. Plain messages are recorded as they are.
type (
	// Called is a message received by HandleCall.
	Called struct{ Msg any }
	// Casted is a message received by HandleCast.
	Casted struct{ Msg any }
	// Terminated records that Terminate ran.
	Terminated struct{ Reason error }
)

// NewProbe returns a probe that does not trap exits.
func NewProbe() *Probe { return &Probe{} }

// Start starts the probe, or fails the test. The process is killed when the test ends.
func (p *Probe) Start(t testing.TB, sys *actors.System, opts ...actors.StartOption) *actors.PID {
	t.Helper()
	pid, err := sys.Start(context.Background(), p, opts...)
	if err != nil {
		t.Fatalf("starting a probe: %v", err)
	}
	t.Cleanup(pid.Kill)
	return pid
}

// Received returns the records so far, oldest first.
func (p *Probe) Received() []any {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.received)
}

// Await waits until a message equal to msg has been recorded.
func (p *Probe) Await(t testing.TB, msg any) {
	t.Helper()
	Eventually(t, func() bool {
		return slices.ContainsFunc(p.Received(), func(got any) bool { return equal(got, msg) })
	}, "awaiting", msg)
}

// Expect waits until len(want) messages have been recorded, and fails the test unless they equal
// want, in order.
func (p *Probe) Expect(t testing.TB, want ...any) {
	t.Helper()
	Eventually(t, func() bool { return len(p.Received()) >= len(want) }, "expecting", want)
	if got := p.Received(); !slices.EqualFunc(got, want, equal) {
		t.Fatalf("recorded %v, want %v", got, want)
	}
}

// equal compares a and b with == where possible, because DeepEqual would read the internal state of
// processes, which is a data race.
func equal(a, b any) bool {
	if va, vb := reflect.ValueOf(a), reflect.ValueOf(b); va.IsValid() && vb.IsValid() && va.Comparable() && vb.Comparable() {
		return a == b
	}
	return reflect.DeepEqual(a, b)
}

// Do runs f in a Probe's process and returns when f has returned.
func Do(t testing.TB, pid *actors.PID, f Func) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if _, err := pid.Call(ctx, f); err != nil {
		t.Fatalf("function in %v: %v", pid, err)
	}
}

// Crash ends a Probe's process with reason and returns when it is dead.
func Crash(t testing.TB, pid *actors.PID, reason error) {
	t.Helper()
	pid.Send(Func(func(*actors.Context) error { return reason }))
	AwaitDeath(t, pid)
}

// AwaitDeath returns when the process is dead.
func AwaitDeath(t testing.TB, pid *actors.PID) {
	t.Helper()
	select {
	case <-pid.Done():
	case <-time.After(testTimeout):
		t.Fatalf("%v is still alive after %v", pid, testTimeout)
	}
}

func (p *Probe) record(msg any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.received = append(p.received, msg)
}

// Init implements actors.Process.
func (p *Probe) Init(c *actors.Context) error {
	if p.Trap {
		c.TrapExits()
	}
	if p.OnInit != nil {
		return p.OnInit(c)
	}
	return nil
}

// HandleCall implements actors.Process.
func (p *Probe) HandleCall(c *actors.Context, from actors.From, msg any) error {
	if f, ok := msg.(Func); ok {
		err := f(c)
		if err == nil {
			from.Reply(nil)
		}
		return err
	}
	p.record(Called{msg})
	from.Reply(msg)
	return nil
}

// HandleCast implements actors.Process.
func (p *Probe) HandleCast(c *actors.Context, msg any) error {
	if f, ok := msg.(Func); ok {
		return f(c)
	}
	p.record(Casted{msg})
	return nil
}

// HandleInfo implements actors.Process.
func (p *Probe) HandleInfo(c *actors.Context, msg any) error {
	if f, ok := msg.(Func); ok {
		return f(c)
	}
	p.record(msg)
	return nil
}

// Terminate implements actors.Process.
func (p *Probe) Terminate(c *actors.Context, reason error) {
	p.record(Terminated{reason})
	if p.OnTerminate != nil {
		p.OnTerminate(c, reason)
	}
}
