package actors

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
)

// FromProps returns a process that runs an actor of Proto.Actor in [System.ActorSystem], so that
// the actor can be linked, monitored and supervised like any other process. Each returned Process
// may be started only once. The actor runs on its own dispatcher, so it can't be part of a
// simulation.
//
// # Starting and stopping
//
// Starting the process blocks until the actor has handled its Started message. The start fails if
// the internals of Proto.Actor differ from those of the versions listed in docs/actors.md.
//
// Stopping the process sends the actor Poison, and killing the process sends it Stop. If the actor
// stops itself, the exit reason is [Normal].
//
// Proto.Actor never restarts the actor. Any panic, including one in Started, Stopping or Stopped,
// stops the actor and becomes the exit reason, as a [*PanicError]. The actor supervises its own
// children as usual.
//
// # Messages
//
// Messages that are sent through Proto.Actor reach the actor unchanged. A call to the process
// reaches the actor as a request, and fails if the actor responds with an error. Messages to the
// actor's Parent become dead letters.
//
// When the actor stops, the messages in its mailbox and its stash become dead letters. Requests in
// the mailbox are answered with the exit reason. So is a request that the actor was handling when
// it panicked, even in a continuation of ReenterAfter.
//
// # Persistence
//
// Give the process a name if the actor uses Proto.Actor's persistence plugin. The key of the
// actor's journal is the system's NamePrefix followed by "name", or by "name/child" for a child.
// Without a name, the key changes with each start, and a warning is logged once for each type of
// actor.
//
// After a restart, an old actor must not write to a journal that the new actor has replayed. Three
// rules ensure this:
//
//   - The new process waits for the old persistent actors to stop.
//   - If an old actor has handled Stopping but its children don't stop, the new process waits only
//     5 s, or half of the init timeout if that is shorter. The old actor never gets Stopped.
//   - A continuation of ReenterAfter is dropped if its persistent actor has stopped and the process
//     has exited.
func FromProps(props *actor.Props) Process {
	ap := &actorProcess{props: props, started: make(chan struct{}), stopped: make(chan struct{})}
	ap.backlog.Store(1)
	return ap
}

// actorProcess is a process that wraps an actor of Proto.Actor.
type actorProcess struct {
	Base
	*bridge
	props   *actor.Props
	adapter *adapter
	// initTimeout is how long Init may take. It is negative if there is no limit.
	initTimeout time.Duration
	// id is the ID under which the actor is spawned. No other incarnation has it.
	id          string
	pid, parent *actor.PID
	target      actor.Process
	// mailbox is nil if the props spawn something other than a plain actor, such as a router.
	mailbox *actorMailbox
	// unsupported is set if the mailbox aborted the spawn because this version of Proto.Actor is
	// not supported.
	unsupported error
	// backlog counts the messages from Proto.Actor that are queued in this wrapper on their way to
	// the wrapped actor, plus one until Init returns. Senders may bypass the wrapper only while
	// backlog is 0, so that they don't overtake those messages.
	backlog atomic.Int64

	// started and stopped are closed by the actor's goroutine.
	started, stopped   chan struct{}
	starting, stopping sync.Once
	// failure is the actor's first panic. stopReason is the reason that was given with the first
	// request to stop the actor.
	failure, stopReason atomic.Pointer[error]
	failedToStart       atomic.Bool
	// calls holds the calls that the actor has yet to answer. Each key is the *node[watcher] with
	// which a call watches for the exit of this process. Each value is the [receiver] that gets the
	// actor's response.
	calls sync.Map
}

type actorStopped struct{}

func (ap *actorProcess) Init(c *Context) error {
	ap.bridge = c.System().ensureBridge()
	if ap.adapter = ap.expose(c.self); ap.adapter == nil {
		return c.self.Reason() // it was killed at once
	}
	c.TrapExits()
	life := c.self.lifetime()
	if err := ap.awaitJournals(life); err != nil {
		return err
	}
	if err := ap.spawn(); err != nil {
		return err
	}
	if ap.mailbox == nil {
		ap.markStarted()
		ap.watch(ap.pid, func(*actor.Terminated) { ap.end() })
	}
	if !c.self.launch(life, func(context.Context) any { return ap.await(life) }) {
		ap.await(life) // it was killed meanwhile
	}
	defer c.Resumed()
	select {
	case <-ap.started:
	case <-ap.stopped:
	case <-life.Done():
	}
	if !ap.failedToStart.Load() {
		ap.backlog.Add(-1)
		return nil // the start has succeeded, even if the actor has exited since
	}
	select { // a failed start leaves nothing behind
	case <-ap.stopped:
	case <-life.Done():
	}
	return ap.reason()
}

// spawn starts the actor with the props that the user supplied, changed in two ways. The mailbox is
// wrapped in an [actorMailbox], which observes the actor. And the persistence plugin is given the
// name of the process as the key of the journal.
func (ap *actorProcess) spawn() (err error) {
	props, err := ap.addPersistenceHooks(ap.props)
	if err != nil {
		return err
	}
	newMailbox, err := mailboxOf(props)
	if err != nil {
		return err
	}
	props.Configure(actor.WithGuardian(nil), actor.WithMailbox(func() actor.Mailbox {
		return &actorMailbox{Mailbox: newMailbox(), owner: ap}
	}))
	ap.id = ap.shared.nextID()
	ap.parent, _ = ap.actors.ProcessRegistry.Add(parent{ap}, "parent"+ap.id)
	defer func() {
		if ap.target == nil { // an error, or a panic in the producer or in OnInit
			ap.unregister()
		}
		if ap.unsupported != nil {
			_, err = recover(), ap.unsupported
		}
	}()
	if ap.pid, err = propsSpawner()(ap.actors, ap.id, props, spawner{actor.NewRootContext(ap.actors, nil), ap.parent}); err == nil {
		ap.target = ap.process(ap.pid)
	}
	return err
}

// unregister removes what a failed spawn has left in the registry.
func (ap *actorProcess) unregister() {
	ap.actors.ProcessRegistry.Remove(ap.parent)
	ap.actors.ProcessRegistry.Remove(ap.actors.NewLocalPID(ap.id))
}

// propsSpawner returns a function that spawns an actor with the spawn function of its props.
// Proto.Actor exposes that spawn function only to middleware.
func propsSpawner() (spawn actor.SpawnFunc) {
	new(actor.Props).Configure(actor.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc {
		spawn = next
		return next
	}))
	return spawn
}

// await blocks until the actor has stopped. If the process that wraps the actor dies first, await
// tells the actor to stop and goes on waiting. During that time, the call counts towards
// [System.Lingering].
func (ap *actorProcess) await(life context.Context) any {
	select {
	case <-ap.stopped:
	case <-life.Done():
		ap.target.Stop(ap.pid)
		<-ap.stopped
	}
	ap.calls.Range(func(call, _ any) bool {
		ap.forget(call.(*node[watcher]))
		return true
	})
	return actorStopped{}
}

func (ap *actorProcess) markStarted() { ap.starting.Do(func() { close(ap.started) }) }

func (ap *actorProcess) hasStarted() bool {
	select {
	case <-ap.started:
		return true
	default:
		return false
	}
}

// fail records a crash, and stops the actor. After a panic, fail runs while the frames that
// panicked are still on the stack, so the [PanicError] can record them.
func (ap *actorProcess) fail(failure *actor.Failure) {
	reason := ErrGoexit
	if failure.Reason != ErrGoexit {
		reason = NewPanicError(failure.Reason)
	}
	if isRouter := failure.Who.Id == ap.id+"/router"; isRouter && !ap.hasStarted() {
		ap.retryRouter(failure, reason)
		return
	}
	if ap.failure.CompareAndSwap(nil, &reason) {
		ap.shared.record(failure.Who.Id, reason) // for watchers of the actor itself
	}
	if !ap.hasStarted() {
		ap.failedToStart.Store(true)
	}
	if ap.mailbox != nil {
		ap.mailbox.handleCrash()
		return
	}
	ap.adapter.process.Exit(reason) // stopping a router waits for this goroutine, so leave that to the process
}

func (ap *actorProcess) end() {
	ap.stopping.Do(func() {
		ap.actors.ProcessRegistry.Remove(ap.parent)
		close(ap.stopped)
	})
}

func (ap *actorProcess) reason() error {
	if reason := cmp.Or(ap.failure.Load(), ap.stopReason.Load()); reason != nil {
		return *reason
	}
	return Normal
}

// send puts a message into the actor's mailbox.
func (ap *actorProcess) send(message any) {
	switch actor.UnwrapEnvelopeMessage(message).(type) {
	case nil:
		message = actor.WrapEnvelope(message) // wrap it, because a mailbox treats nil as an empty queue
	case *actor.PoisonPill:
		ap.stopReason.CompareAndSwap(nil, new(Shutdown))
		ap.target.SendUserMessage(ap.pid, message)
		return
	}
	if ap.mailbox == nil {
		ap.sendToRouter(message)
	} else {
		ap.target.SendUserMessage(ap.pid, message)
	}
}

// halt stops the actor without letting it handle the messages in its mailbox.
func (ap *actorProcess) halt(reason error) {
	ap.stopReason.CompareAndSwap(nil, &reason)
	ap.target.Stop(ap.pid)
}

func (ap *actorProcess) HandleStop(_ *Context, reason error) error {
	ap.stopReason.CompareAndSwap(nil, &reason)
	ap.send(&actor.PoisonPill{})
	return nil
}

func (ap *actorProcess) HandleInfo(_ *Context, msg any) error {
	switch m := msg.(type) {
	case actorStopped:
		return ap.reason()
	case Exit: // the actor knows nothing of links
		if m.Reason != Normal {
			ap.halt(m.Reason)
		}
	default:
		ap.send(msg)
	}
	return nil
}

func (ap *actorProcess) HandleCast(_ *Context, msg any) error {
	ap.send(msg)
	return nil
}

func (ap *actorProcess) HandleCall(c *Context, from From, msg any) error {
	call := &from.call.at
	r := ap.newReceiver(func(response any) {
		ap.calls.Delete(call)
		switch response := response.(type) {
		case *actor.DeadLetterResponse:
			// If the actor is gone, don't answer: the call will fail with the actor's exit reason,
			// which says more than ErrDeadLetter.
			if _, alive := ap.actors.ProcessRegistry.GetLocal(ap.pid.Id); alive {
				from.Fail(actor.ErrDeadLetter)
			}
		case error:
			from.Fail(response)
		default:
			from.Reply(response)
		}
	})
	ap.calls.Store(call, r)
	c.self.mu.Lock()
	waits := call.in != nil
	c.self.mu.Unlock()
	select {
	case <-ap.stopped: // await may have closed the other receivers already
		waits = false
	default:
	}
	if !waits {
		ap.forget(call)
	}
	ap.send(&actor.MessageEnvelope{Message: msg, Sender: r.pid})
	return nil
}

// forget cleans up after a call whose caller no longer waits: it closes the temporary address at
// which the actor's response would have arrived.
func (ap *actorProcess) forget(call *node[watcher]) {
	if r, ok := ap.calls.LoadAndDelete(call); ok {
		r.(*receiver).close()
	}
}

// MonitorActor is [Context.Monitor] for any actor of the system's [System.ActorSystem], including a
// remote one. The PID in the [Down] is nil. Proto.Actor has no exit reasons, so the reason comes
// from [ExitReason] if possible. Otherwise it is [NoProcess] if there was no such actor, or an
// error that wraps [ErrActorTerminated].
func (c *Context) MonitorActor(pid *actor.PID) Ref {
	p, b := c.self, c.System().ensureBridge()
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
		m.handleDown(nil, reason)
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

// receiver is a temporary address that receives a single message. Unlike a future it needs no
// timeout, and a second message does no harm.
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

// close unregisters the receiver, and reports whether it was still waiting for its message.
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
