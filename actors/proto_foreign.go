package actors

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
)

// FromProps returns a process that runs an actor of Proto.Actor in the system's [System.ActorSystem], so that it can be linked, monitored and
// supervised like any other. Each returned Process may be started only once.
//
// Starting the process blocks until the actor has handled its Started message. Proto.Actor never restarts the actor. Any panic, including one in
// Started, Stopping or Stopped, stops the actor and becomes the exit reason, as a [*PanicError]. If the actor stops itself, the reason is [Normal].
// Stopping the process sends the actor Poison, and killing the process sends it Stop. The actor supervises its own children as usual.
//
// Messages to the process are forwarded to the actor; those sent through Proto.Actor keep their sender. A call to the process reaches the actor as a
// Proto.Actor request, and fails if the actor responds with an error. If the actor stops, the requests that it has not handled get the exit reason as
// their answer. If it panics while handling a request, that request also gets the exit reason. The actor runs on its own dispatcher, so it can't be
// part of a simulation.
func FromProps(props *actor.Props) Process {
	return &foreign{props: props, started: make(chan struct{}), stopped: make(chan struct{})}
}

// foreign stands in for an actor.
type foreign struct {
	Base
	*bridge
	props *actor.Props
	pid   *actor.PID
	// door is nil if the process was killed at once.
	door *door
	// started and stopped are closed by the actor's goroutine. failure is its first panic.
	started, stopped chan struct{}
	stopping         sync.Once
	failure          atomic.Pointer[error]
	failedToStart    atomic.Bool
	// calls are the receivers for responses that have not come yet.
	calls sync.Map

	// told is why the process was told to end. hurry means that waiting messages are dropped.
	told  error
	hurry bool
}

type actorStopped struct{}

func (f *foreign) Init(c *Context) error {
	f.bridge = c.System().bridged()
	f.door = f.expose(c.self)
	c.TrapExits()
	pid := f.actors.NewLocalPID(f.actors.ProcessRegistry.NextId())
	f.pid = pid
	intercepted := false
	props := f.props.Clone(actor.WithGuardian(nil), actor.WithReceiverMiddleware(f.intercept), actor.WithOnInit(func(ctx actor.Context) {
		if ctx.Self().Id == pid.Id { // a router has props of its own, and uses these for its routees
			intercepted = true
			f.shared.children.Store(pid.Id, f)
		}
	}))
	if _, err := actor.NewRootContext(f.actors, nil).WithGuardian(f.shared).SpawnNamed(props, pid.Id); err != nil {
		return err
	}
	if !intercepted {
		if f.door != nil {
			f.mu.Lock()
			if f.doors[c.self] == f.door {
				f.door.askers = nil
			}
			f.mu.Unlock()
		}
		close(f.started)
		f.watch(pid, func(*actor.Terminated) { f.end() })
	}
	life := c.self.lifetime()
	if !c.self.launch(life, func(context.Context) any { return f.await(life) }) {
		f.await(life) // it was killed meanwhile
	}
	defer c.Resumed()
	select {
	case <-f.started:
	case <-f.stopped:
	case <-life.Done():
	}
	if !f.failedToStart.Load() {
		return nil // if it has ended already, that is an exit
	}
	select { // a failed start leaves nothing behind
	case <-f.stopped:
	case <-life.Done():
	}
	return f.reason()
}

// await returns when the actor has stopped, and stops it if the process dies first. Until then, the process lingers.
func (f *foreign) await(life context.Context) any {
	select {
	case <-f.stopped:
	case <-life.Done():
		f.actors.Root.Stop(f.pid)
		<-f.stopped
	}
	f.calls.Range(func(r, _ any) bool {
		r.(*receiver).close()
		return true
	})
	return actorStopped{}
}

// intercept keeps panics from Proto.Actor, which would restart the actor, or never finish stopping it.
func (f *foreign) intercept(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(ctx actor.ReceiverContext, envelope *actor.MessageEnvelope) {
		if ctx.Self().Id != f.pid.Id {
			next(ctx, envelope)
			return
		}
		returned := false
		defer func() {
			if !returned {
				reason := crash(recover())
				f.fail(reason, reason == ErrGoexit) // then its mailbox never runs again
			}
			switch envelope.Message.(type) {
			case *actor.Started:
				select {
				case <-f.started: // somebody has restarted it
				default:
					close(f.started)
				}
			case *actor.Stopped:
				f.end()
			}
		}()
		next(ctx, envelope)
		returned = true
		if envelope.Sender != nil && f.door != nil {
			f.door.count(envelope.Sender, -1)
		}
	}
}

// HandleFailure implements actor.SupervisorStrategy, for failures that are not in Receive: in a continuation or a middleware, or escalated from
// a child.
func (s *shared) HandleFailure(system *actor.ActorSystem, parent actor.Supervisor, child *actor.PID, rs *actor.RestartStatistics, reason, message any) {
	f, ours := s.children.Load(child.Id)
	if !ours {
		actor.DefaultSupervisorStrategy().HandleFailure(system, parent, child, rs, reason, message)
		return
	}
	_, stopping := message.(*actor.Stop)
	_, registered := system.ProcessRegistry.GetLocal(child.Id)
	f.(*foreign).fail(NewPanicError(reason), stopping || !registered) // an actor that has begun to stop ignores another Stop
}

// fail stops the actor, or gives it up if it is stuck.
func (f *foreign) fail(reason error, stuck bool) {
	f.failure.CompareAndSwap(nil, &reason)
	select {
	case <-f.started:
	default:
		f.failedToStart.Store(true)
	}
	f.actors.Root.Stop(f.pid)
	if stuck {
		f.actors.ProcessRegistry.Remove(f.pid)
		f.end()
	}
}

func (f *foreign) end() {
	f.stopping.Do(func() {
		f.shared.children.Delete(f.pid.Id)
		if failure := f.failure.Load(); failure != nil {
			f.shared.record(f.pid.Id, *failure) // for those who watch the actor itself
		}
		close(f.stopped)
	})
}

func (f *foreign) reason() error {
	if failure := f.failure.Load(); failure != nil {
		return *failure
	}
	if f.told != nil {
		return f.told
	}
	return Normal
}

func (f *foreign) HandleStop(_ *Context, reason error) error {
	if f.told == nil {
		f.told = reason
	}
	if f.hurry {
		f.actors.Root.Stop(f.pid)
	} else {
		f.actors.Root.Poison(f.pid)
	}
	return nil
}

func (f *foreign) HandleInfo(c *Context, msg any) error {
	switch m := msg.(type) {
	case actorStopped:
		return f.reason()
	case Exit: // the actor knows nothing of links
		if m.Reason == Normal {
			return nil
		}
		f.hurry = true
		return f.HandleStop(c, m.Reason)
	}
	return f.HandleCast(c, msg)
}

func (f *foreign) HandleCast(_ *Context, msg any) error {
	f.actors.Root.Send(f.pid, actor.WrapEnvelope(msg))
	return nil
}

func (f *foreign) HandleCall(_ *Context, from From, msg any) error {
	r := f.newReceiver(func(r *receiver, response any) {
		f.calls.Delete(r)
		switch response := response.(type) {
		case *actor.DeadLetterResponse:
			if _, alive := f.actors.ProcessRegistry.GetLocal(f.pid.Id); alive { // otherwise the exit reason is about to be the answer
				from.Fail(actor.ErrDeadLetter)
			}
		case error:
			from.Fail(response)
		default:
			from.Reply(response)
		}
	})
	f.calls.Store(r, nil)
	select {
	case <-f.stopped: // await may have closed the others already
		r.close()
	default:
		f.actors.Root.RequestWithCustomSender(f.pid, msg, r.pid)
	}
	return nil
}

// MonitorActor is [Context.Monitor] for any actor of the system's [System.ActorSystem], including a remote one. The PID in the [Down] is nil.
// Proto.Actor has no exit reasons, so the reason comes from [ExitReason] if possible. Otherwise it is [NoProcess] if there was no such actor, or an
// error that wraps [ErrActorTerminated].
func (c *Context) MonitorActor(pid *actor.PID) Ref {
	p, b := c.self, c.System().bridged()
	m := &monitor{owner: p}
	r := b.watch(pid, func(t *actor.Terminated) {
		reason := ExitReason(b.actors, pid)
		switch {
		case reason != nil:
		case t.Why == actor.TerminatedReason_NotFound:
			reason = NoProcess
		default:
			reason = fmt.Errorf("%w: %v", ErrActorTerminated, t.Why)
		}
		m.down(nil, reason)
	})
	m.unwatch = func() {
		if r.close() {
			b.answers.add(func() { b.process(pid).SendSystemMessage(pid, &actor.Unwatch{Watcher: r.pid}) })
		}
	}
	p.mu.Lock()
	alive := p.Alive()
	if alive && !r.closed.Load() {
		p.owned.push(&m.atOwner, m)
	}
	p.mu.Unlock()
	if !alive {
		m.unwatch()
	}
	return Ref{m}
}

// receiver is an address for one message. Unlike a future it needs no timeout, and a second message does no harm.
type receiver struct {
	system *actor.ActorSystem
	pid    *actor.PID
	take   func(r *receiver, message any)
	closed atomic.Bool
}

func (b *bridge) newReceiver(take func(r *receiver, message any)) *receiver {
	r := &receiver{system: b.actors, pid: b.actors.NewLocalPID("receiver" + b.actors.ProcessRegistry.NextId()), take: take}
	b.actors.ProcessRegistry.Add(r, r.pid.Id)
	return r
}

// watch calls f when an actor has terminated, which may be at once.
func (b *bridge) watch(pid *actor.PID, f func(*actor.Terminated)) *receiver {
	r := b.newReceiver(func(_ *receiver, message any) {
		if t, ok := message.(*actor.Terminated); ok {
			f(t)
		}
	})
	b.process(pid).SendSystemMessage(pid, &actor.Watch{Watcher: r.pid})
	return r
}

// close reports whether the receiver was still waiting.
func (r *receiver) close() bool {
	waiting := r.closed.CompareAndSwap(false, true)
	if waiting {
		r.system.ProcessRegistry.Remove(r.pid)
	}
	return waiting
}

func (r *receiver) SendUserMessage(_ *actor.PID, message any) {
	if r.close() {
		r.take(r, actor.UnwrapEnvelopeMessage(message))
	}
}

func (r *receiver) SendSystemMessage(to *actor.PID, message any) { r.SendUserMessage(to, message) }
func (*receiver) Stop(*actor.PID)                                {}
