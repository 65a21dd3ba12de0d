package actors

import (
	"context"
	"time"
)

// DefaultInitTimeout is the timeout for Init if neither WithInitTimeout nor the process
// sets another.
const DefaultInitTimeout = time.Minute

// NoInitTimeout disables the timeout. Use it only if everything that Init waits for has
// its own timeout.
const NoInitTimeout time.Duration = -1

// InitTimeouter is implemented by a process that knows how long its Init may take. WithInitTimeout
// takes precedence.
type InitTimeouter interface{ InitTimeout() time.Duration }

// StartOption changes how a process is started.
type StartOption func(*startOptions)

type startOptions struct {
	name        string
	kind        *string
	initTimeout time.Duration
}

// WithName registers the process under a name. The start fails with *AlreadyStartedError while a
// living process has that name. The empty name registers nothing.
func WithName(name string) StartOption { return func(o *startOptions) { o.name = name } }

// WithKind sets what kind of process this is, for lists, logs and errors.
func WithKind(kind string) StartOption { return func(o *startOptions) { o.kind = &kind } }

// WithInitTimeout sets the timeout for Init. When it expires, the process is killed and the start
// fails with ErrInitTimeout. Zero means the default.
func WithInitTimeout(d time.Duration) StartOption { return func(o *startOptions) { o.initTimeout = d } }

// Start starts a process without a link, and returns once its Init has returned. ctx only limits
// the start, not the life of the process. The possible errors are:
//
//   - the error that Init returned, such as ErrIgnore;
//   - a *PanicError or ErrGoexit if Init crashed;
//   - the exit reason, such as Killed, if an exit signal ended the new process;
//   - a *WaitError if ctx ended;
//   - ErrInitTimeout, *AlreadyStartedError or ErrSystemClosed.
//
// A failed start leaves nothing behind: the name is free when Start returns. As with [PID.Call],
// [IsNormal] is false for every error, so a callback that returns the error crashes its process.
func (s *System) Start(ctx context.Context, impl Process, opts ...StartOption) (*PID, error) {
	return s.start(ctx, nil, nil, impl, opts)
}

// Start is like [System.Start], with this process as the caller. It blocks until the new process's
// Init has returned. The two processes are not linked. If this process dies while waiting, the new
// one is killed.
func (c *Context) Start(impl Process, opts ...StartOption) (*PID, error) {
	if !c.self.Alive() {
		return nil, c.self.reason
	}
	return c.start(nil, impl, opts)
}

// StartLink starts a process and links to it atomically, so that no death can be missed. This
// process becomes its parent. If the start fails, only the error reports it: no Exit arrives, and
// this process does not die.
func (c *Context) StartLink(impl Process, opts ...StartOption) (*PID, error) {
	return c.self.sys.start(c.Ctx(), c.self, nil, impl, opts)
}

// StartMonitor starts a process and monitors it atomically, so that no death can be missed: exactly
// one Down with the Ref reports its exit reason, which is never NoProcess. If the start fails, only
// the error reports it: no Down arrives, and the Ref is zero.
func (c *Context) StartMonitor(impl Process, opts ...StartOption) (*PID, Ref, error) {
	m := &monitor{owner: c.self}
	pid, err := c.start(m, impl, opts)
	if err != nil {
		c.Demonitor(Ref{m})
		return nil, Ref{}, err
	}
	return pid, Ref{m}, nil
}

// start starts a process without a link.
func (c *Context) start(m *monitor, impl Process, opts []StartOption) (*PID, error) {
	pid, err := c.self.sys.start(c.Ctx(), nil, m, impl, opts)
	if err == nil && !c.self.Alive() {
		// The start succeeded at the moment when this process died.
		pid.Kill()
		return nil, &WaitError{"start", pid, c.self.reason}
	}
	return pid, err
}

// start starts a process: linked to parent, monitored by m's owner, or neither.
func (s *System) start(ctx context.Context, parent *PID, m *monitor, impl Process, opts []StartOption) (*PID, error) {
	o := optionsOf(impl, opts)
	decided := s.newSlot()
	p := &PID{sys: s, id: s.lastID.Add(1), name: o.name, kind: o.kind, impl: impl, starter: decided}
	p.parent.Store(parent)
	p.context.self = p
	p.queue = s.newQueue(p)
	if p.foreign, _ = impl.(*actorProcess); p.foreign != nil {
		p.foreign.initTimeout = o.initTimeout
	}
	if err := p.tieToStarter(m); err != nil {
		return nil, err
	}
	if err := s.enrol(p); err != nil {
		p.exit(err)
		return nil, err
	}

	if o.initTimeout > 0 {
		defer s.clock.AfterFunc(o.initTimeout, func() { p.abortStart(initOverdue) }).Stop()
	}
	err := p.awaitStart(ctx, decided)
	s.slots.Put(decided)
	if s.resumer != nil {
		s.endWait(waiterOf(ctx))
	}
	switch {
	case err == nil:
		return p, nil
	case err == Killed && p.state.Load()&initOverdue != 0:
		return nil, ErrInitTimeout
	default:
		return nil, asFailure(err)
	}
}

// optionsOf returns the options for a start of impl, with the defaults filled in.
func optionsOf(impl Process, opts []StartOption) startOptions {
	var o startOptions
	if t, ok := impl.(InitTimeouter); ok {
		o.initTimeout = t.InitTimeout()
	}
	if len(opts) > 0 {
		changed := o // it escapes to the heap, which a start without options is spared
		for _, opt := range opts {
			opt(&changed)
		}
		o = changed
	}
	if o.initTimeout == 0 {
		o.initTimeout = DefaultInitTimeout
	}
	return o
}

// awaitStart waits for the outcome of p's start, and aborts the start if ctx ends first.
func (p *PID) awaitStart(ctx context.Context, decided slot) error {
	ended := ctx.Done()
	if ended == nil { // a plain receive is much cheaper than a select
		return <-decided
	}
	select {
	case err := <-decided:
		return err
	case <-ended:
	}
	p.abortStart(0)
	if err := <-decided; err != Killed {
		return err
	}
	return &WaitError{"start", p, context.Cause(ctx)}
}

// enrol registers a process in the system, and its name in the ActorSystem too.
func (s *System) enrol(p *PID) error {
	if !p.announce() {
		return &AlreadyStartedError{Name: s.prefix + p.name}
	}
	err := s.register(p)
	if err == nil {
		p.announce() // an ActorSystem may have been made meanwhile
	}
	return err
}

// tieToStarter sets up the starter's link or monitor on p, before p is visible to anyone else. It
// fails if the starter is dead.
func (p *PID) tieToStarter(m *monitor) error {
	starter := p.parent.Load()
	if m != nil {
		starter = m.owner
	}
	if starter == nil {
		return nil
	}
	starter.mu.Lock()
	defer starter.mu.Unlock()
	if !starter.Alive() {
		return starter.reason
	}
	// Linking or monitoring normally needs the locks of both p and the process that starts it. But
	// no other goroutine can reach p yet, and taking p.mu while we hold starter.mu could deadlock.
	if m != nil {
		m.set(p)
	} else {
		connect(starter, p)
	}
	return nil
}

// decideStart reports the outcome of the start to the starter. Only the first call has an effect.
func (p *PID) decideStart(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.starter == nil || (err == nil && !p.Alive()) {
		return
	}
	if err == nil {
		p.state.Or(initialized)
	}
	p.starter <- err
	p.starter = nil
}

// hasStarted reports whether p's start has succeeded.
func (p *PID) hasStarted() bool { return p.state.Load()&initialized != 0 }

// abortStart kills p if its start has neither succeeded nor failed yet, and sets the given flags.
func (p *PID) abortStart(flags uint32) {
	p.mu.Lock()
	aborts := p.starter != nil && p.Alive()
	if aborts {
		p.state.Or(flags)
		p.markDead(Killed)
	}
	p.mu.Unlock()
	if aborts {
		finishExits(p)
	}
}
