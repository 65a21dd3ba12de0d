package actors

import (
	"cmp"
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
// Stopping the process sends the actor Poison, and killing the process sends it Stop. The actor supervises its own children as usual. Messages to its Parent become dead letters.
//
// Messages that are sent through Proto.Actor reach the actor unchanged. A call to the process reaches it as a request, and fails if the actor
// responds with an error. When the actor stops, the messages in its mailbox and its stash become dead letters. Requests in the mailbox get the
// exit reason as their answer, and so does a request during which it panics, also in a continuation of ReenterAfter. The actor runs on its own
// dispatcher, so it can't be part of a simulation.
//
// The start fails if the program has a version of Proto.Actor whose internals differ from those of the versions that docs/actors.md names.
func FromProps(props *actor.Props) Process {
	f := &foreign{props: props, started: make(chan struct{}), stopped: make(chan struct{})}
	f.backlog.Store(1)
	return f
}

// foreign is a process that wraps an actor of Proto.Actor.
type foreign struct {
	Base
	*bridge
	props       *actor.Props
	door        *door
	pid, parent *actor.PID
	target      actor.Process
	// mailbox is nil if the props spawn something other than a plain actor, such as a router.
	mailbox *observed
	// unsupported is why the mailbox has aborted the spawn.
	unsupported error
	// backlog counts the messages from Proto.Actor that wait in the mailbox of the process, plus one until Init returns. While it is 0,
	// senders go straight to the actor's mailbox, which may block, drop or reorder.
	backlog atomic.Int64

	// started and stopped are closed by the actor's goroutine.
	started, stopped   chan struct{}
	starting, stopping sync.Once
	// failure is the actor's first panic. stopReason is the reason of the first request to stop it.
	failure, told atomic.Pointer[error]
	failedToStart atomic.Bool
	// calls has a receiver for each call that waits for a response, keyed by the call's node in the watcher list.
	calls sync.Map
}

type actorStopped struct{}

func (f *foreign) Init(c *Context) error {
	f.bridge = c.System().bridged()
	if f.door = f.expose(c.self); f.door == nil {
		return c.self.Reason() // it was killed at once
	}
	c.TrapExits()
	if err := f.spawn(); err != nil {
		return err
	}
	if f.mailbox == nil {
		f.markStarted()
		f.watch(f.pid, func(*actor.Terminated) { f.end() })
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
		f.backlog.Add(-1)
		return nil // the start has succeeded, even if the actor has exited since
	}
	select { // a failed start leaves nothing behind
	case <-f.stopped:
	case <-life.Done():
	}
	return f.reason()
}

// spawn starts the actor with its own props, except that its mailbox is observed.
func (f *foreign) spawn() (err error) {
	registry, props := f.actors.ProcessRegistry, *f.props
	newMailbox, err := mailboxOf(&props)
	if err != nil {
		return err
	}
	props.Configure(actor.WithGuardian(nil), actor.WithMailbox(func() actor.Mailbox { return &observed{Mailbox: newMailbox(), owner: f} }))
	id := f.shared.nextID()
	f.parent, _ = registry.Add(parent{f}, "parent"+id)
	defer func() {
		if f.target == nil { // an error, or a panic in the producer or in OnInit
			registry.Remove(f.parent)
			registry.Remove(f.actors.NewLocalPID(id))
		}
		if f.unsupported != nil {
			_, err = recover(), f.unsupported
		}
	}()
	if f.pid, err = propsSpawner()(f.actors, id, &props, spawner{actor.NewRootContext(f.actors, nil), f.parent}); err == nil {
		f.target = f.process(f.pid)
	}
	return err
}

// propsSpawner returns a function that spawns an actor with the spawn function of its props. Proto.Actor only reveals that to middleware.
func propsSpawner() (spawn actor.SpawnFunc) {
	new(actor.Props).Configure(actor.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc {
		spawn = next
		return next
	}))
	return spawn
}

// await returns when the actor has stopped, and stops it if the process dies first. Until then, the process lingers.
func (f *foreign) await(life context.Context) any {
	select {
	case <-f.stopped:
	case <-life.Done():
		f.target.Stop(f.pid)
		<-f.stopped
	}
	f.calls.Range(func(call, _ any) bool {
		f.forget(call.(*node[watcher]))
		return true
	})
	return actorStopped{}
}

func (f *foreign) markStarted() { f.starting.Do(func() { close(f.started) }) }

// fail records a crash, and stops the actor. After a panic, the stack still has the frames that panicked.
func (f *foreign) fail(failure *actor.Failure) {
	reason := ErrGoexit
	if failure.Reason != ErrGoexit {
		reason = NewPanicError(failure.Reason)
	}
	if f.failure.CompareAndSwap(nil, &reason) {
		f.shared.record(failure.Who.Id, reason) // for watchers of the actor itself
	}
	select {
	case <-f.started:
	default:
		f.failedToStart.Store(true)
	}
	if f.mailbox != nil {
		f.mailbox.failed()
		return
	}
	f.door.process.Exit(reason) // stopping a router waits for this goroutine, so leave that to the process
}

func (f *foreign) end() {
	f.stopping.Do(func() {
		f.actors.ProcessRegistry.Remove(f.parent)
		close(f.stopped)
	})
}

func (f *foreign) reason() error {
	if reason := cmp.Or(f.failure.Load(), f.told.Load()); reason != nil {
		return *reason
	}
	return Normal
}

// send puts a message into the actor's mailbox.
func (f *foreign) send(message any) {
	switch actor.UnwrapEnvelopeMessage(message).(type) {
	case nil:
		message = actor.WrapEnvelope(message) // wrap it, because a mailbox treats nil as an empty queue
	case *actor.PoisonPill:
		f.told.CompareAndSwap(nil, new(Shutdown))
	}
	f.target.SendUserMessage(f.pid, message)
}

// halt stops the actor without letting it handle the messages in its mailbox.
func (f *foreign) halt(reason error) {
	f.told.CompareAndSwap(nil, &reason)
	f.target.Stop(f.pid)
}

func (f *foreign) HandleStop(_ *Context, reason error) error {
	f.told.CompareAndSwap(nil, &reason)
	f.send(&actor.PoisonPill{})
	return nil
}

func (f *foreign) HandleInfo(_ *Context, msg any) error {
	switch m := msg.(type) {
	case actorStopped:
		return f.reason()
	case Exit: // the actor knows nothing of links
		if m.Reason != Normal {
			f.halt(m.Reason)
		}
	default:
		f.send(msg)
	}
	return nil
}

func (f *foreign) HandleCast(_ *Context, msg any) error {
	f.send(msg)
	return nil
}

func (f *foreign) HandleCall(c *Context, from From, msg any) error {
	call := &from.call.at
	r := f.newReceiver(func(response any) {
		f.calls.Delete(call)
		switch response := response.(type) {
		case *actor.DeadLetterResponse:
			if _, alive := f.actors.ProcessRegistry.GetLocal(f.pid.Id); alive { // if the actor is gone, the caller gets its exit reason instead
				from.Fail(actor.ErrDeadLetter)
			}
		case error:
			from.Fail(response)
		default:
			from.Reply(response)
		}
	})
	f.calls.Store(call, r)
	c.self.mu.Lock()
	waits := call.in != nil
	c.self.mu.Unlock()
	select {
	case <-f.stopped: // await may have closed the other receivers already
		waits = false
	default:
	}
	if !waits {
		f.forget(call)
	}
	f.send(&actor.MessageEnvelope{Message: msg, Sender: r.pid})
	return nil
}

// forget closes the receiver of a call whose caller no longer waits.
func (f *foreign) forget(call *node[watcher]) {
	if r, ok := f.calls.LoadAndDelete(call); ok {
		r.(*receiver).close()
	}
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
			b.answers.force(func() { b.process(pid).SendSystemMessage(pid, &actor.Unwatch{Watcher: r.pid}) })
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
	take   func(message any)
	closed atomic.Bool
}

func (b *bridge) newReceiver(take func(message any)) *receiver {
	r := &receiver{system: b.actors, pid: b.actors.NewLocalPID("receiver" + b.shared.nextID()), take: take}
	b.actors.ProcessRegistry.Add(r, r.pid.Id)
	return r
}

// watch calls f when an actor has terminated, which may be at once.
func (b *bridge) watch(pid *actor.PID, f func(*actor.Terminated)) *receiver {
	r := b.newReceiver(func(message any) {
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

func (r *receiver) SendUserMessage(to *actor.PID, message any) {
	if r.close() {
		r.take(actor.UnwrapEnvelopeMessage(message))
	} else {
		r.system.DeadLetter.SendUserMessage(to, message)
	}
}

func (r *receiver) SendSystemMessage(_ *actor.PID, message any) {
	if r.close() {
		r.take(message)
	}
}

func (*receiver) Stop(*actor.PID) {}
