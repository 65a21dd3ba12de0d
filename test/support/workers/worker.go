// Package workers has the children and tools that OTP's supervisor_SUITE uses, so that its cases
// can be written here the same way. A [Worker] is a recipe for a child; the zero value obeys.
//
//	OTP                   here
//	supervisor_1          Worker{}; its start arguments are Ignore, Fail and Once as Outcome
//	supervisor_2          Worker{Slow: d}, slow to terminate
//	supervisor_3          Worker{Outcome: gate.Outcome}, a start that the test decides; see Gate
//	supervisor_4          Worker{Answer: reason}, which ends with a reason of its own
//	supervisor_deadlock   Worker{Outcome: flag.Outcome}, which cannot start while a Flag is set
//	naughty_child         Worker{} that is sent Unlink
//	terminate(Pid, How)   Terminate
//	get_child_counts      RequireCounts
//	the test process      Parent, and Watch for what it monitors
//
// Delays use the clock of the actor system, so their tests run in a testing/synctest bubble.
package workers

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// Exit reasons of workers.
var (
	// ErrDied is the abnormal reason of a worker that was told to Die.
	ErrDied = errors.New("died")
	// ErrStart is the error of a start that was meant to fail.
	ErrStart = errors.New("start failed")
)

// Worker says how starts of a worker end and how it stops. Every worker traps exits, ends with the
// reason of an exit signal from anybody, and obeys Stop, Die, Sleep and Unlink.
type Worker struct {
	// Outcome is called in Init and decides the start; nil means that every start succeeds. Calls
	// for one child do not overlap.
	Outcome func(c *actors.Context) error
	// Slow is how long Terminate takes, unless the worker is killed first. For a callback that does
	// not even notice being killed, see Block.
	Slow time.Duration
	// Answer is the reason it exits with when its supervisor or Stop ends it, instead of theirs.
	Answer error
}

// Messages that every worker obeys, sent or cast.
type (
	// Stop ends it with actors.Normal, or with its Answer.
	Stop struct{}
	// Die ends it with Reason, or ErrDied if that is nil.
	Die struct{ Reason error }
	// Sleep keeps it in a callback until Until is closed. Until then it can only be
	// killed. See Block.
	Sleep struct {
		Began chan<- struct{} // closed when it is asleep
		Until <-chan struct{}
	}
	// Unlink removes the link to its supervisor. It must be a call, and come after the start has
	// returned, because the supervisor restores a missing link then.
	Unlink struct{}
)

// Child describes a permanent child of this recipe.
func (w Worker) Child(id string, opts ...actors.StartOption) supervisor.ChildSpec {
	return supervisor.ChildSpec{ID: id, Start: w.Start(opts...)}
}

// Start returns the start function for a ChildSpec.
func (w Worker) Start(opts ...actors.StartOption) func(c *actors.Context) (*actors.PID, error) {
	return func(c *actors.Context) (*actors.PID, error) {
		return c.StartLink(&process{Worker: w, supervisor: c.Self()}, opts...)
	}
}

// StartWith is the start function for a simple_one_for_one template: arg is the child's Worker.
func StartWith(c *actors.Context, arg any) (*actors.PID, error) {
	w, ok := arg.(Worker)
	if !ok {
		return nil, fmt.Errorf("%T is not a Worker", arg)
	}
	return w.Start()(c)
}

// process is a running worker.
type process struct {
	Worker
	supervisor *actors.PID
}

// InitTimeout gives the test all the time it needs to decide a start, in virtual time too.
func (*process) InitTimeout() time.Duration { return actors.NoInitTimeout }

// Init implements actors.Process.
func (p *process) Init(c *actors.Context) error {
	c.TrapExits()
	if p.Outcome == nil {
		return nil
	}
	return p.Outcome(c)
}

// HandleCall implements actors.Process.
func (p *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	if _, ok := msg.(Unlink); !ok {
		from.Fail(actors.ErrUnexpectedCall)
		return nil
	}
	c.Unlink(p.supervisor)
	from.Reply(nil)
	return nil
}

// HandleCast implements actors.Process.
func (p *process) HandleCast(_ *actors.Context, msg any) error { return p.obey(msg) }

// HandleInfo implements actors.Process.
func (p *process) HandleInfo(_ *actors.Context, msg any) error { return p.obey(msg) }

func (p *process) obey(msg any) error {
	switch msg := msg.(type) {
	case Stop:
		return p.answer(actors.Normal)
	case Die:
		if msg.Reason == nil {
			return ErrDied
		}
		return msg.Reason
	case Sleep:
		close(msg.Began)
		<-msg.Until
	case actors.Exit:
		return msg.Reason
	}
	return nil
}

// HandleStop implements actors.Drainer: the supervisor tells it to end.
func (p *process) HandleStop(_ *actors.Context, reason error) error { return p.answer(reason) }

func (p *process) answer(reason error) error {
	if p.Answer != nil {
		return p.Answer
	}
	return reason
}

// Terminate implements actors.Process.
func (p *process) Terminate(c *actors.Context, _ error) {
	pause(c, p.Slow)
}

// pause returns after d, or when the process is killed.
func pause(c *actors.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	over := make(chan struct{})
	defer c.Clock().AfterFunc(d, func() { close(over) }).Stop()
	select {
	case <-over:
	case <-c.Ctx().Done():
	}
}

// Block puts a worker to Sleep and returns once it is asleep. It wakes up on release, or when the
// test ends.
func Block(t testing.TB, pid *actors.PID) (release func()) {
	t.Helper()
	began, until := make(chan struct{}), make(chan struct{})
	release = sync.OnceFunc(func() { close(until) })
	t.Cleanup(release)
	pid.Send(Sleep{Began: began, Until: until})
	select {
	case <-began:
	case <-time.After(testTimeout):
		t.Fatalf("%v did not fall asleep within %v", pid, testTimeout)
	}
	return release
}
