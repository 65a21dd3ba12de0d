package actors

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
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
// the internals of Proto.Actor differ from those that this package knows.
//
// Stopping the process sends the actor Poison, and killing the process sends it Stop. If the actor
// stops itself, the exit reason is [Normal].
//
// Proto.Actor never restarts the actor. Any panic, including one in Started, Stopping or Stopped,
// stops the actor and becomes the exit reason, as a [*PanicError]. The actor supervises its own
// children as usual, except that a child that panics while it is stopping is not restarted.
//
// The process exits when the actor has stopped, but no later than 5 s after a panic. If the actor
// has stopped itself, or was stopped through Proto.Actor, the process waits at most 1 min for the
// actor's children. An actor that is still stopping then counts towards [System.Lingering].
//
// # Routers
//
// When a pool is poisoned, its routees first handle their mailboxes. A pool exits when its last
// routee has terminated, with that routee's panic if there was one, and otherwise with [Normal].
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
// An actor that uses Proto.Actor's persistence plugin can only be spawned if its process has a
// name; otherwise the process fails. It also fails if the persistent actor is a descendant, and it
// or one of its ancestors doesn't come from SpawnNamed, as a pool's routees don't. The key of the
// actor's journal is the system's NamePrefix followed by "name", or by "name/child" for a child. If
// another process's actor has that key, the spawn fails with actor.ErrNameExists.
//
// After a panic, the actor's state may be half changed. So PersistSnapshot then stores nothing
// while the actor stops or restarts.
//
// After a restart, an old actor must not write to a journal that the new actor has replayed. Three
// rules ensure this:
//
//   - The new process waits for the old persistent actors to stop. If it has a parent, the start
//     returns after 1 s of that, and the process goes on waiting, with its messages queued. The
//     init timeout still applies, and what would have failed the start becomes the exit reason.
//   - If an old actor has handled Stopping but its children don't stop, the new process waits only
//     5 s, or half of the init timeout if that is shorter. The old actor never gets Stopped.
//   - A continuation of ReenterAfter is dropped if its persistent actor has stopped and the process
//     has exited.
func FromProps(props *actor.Props) Process {
	ap := &actorProcess{props: props, changed: make(chan struct{}, 1)}
	ap.backlog.Store(1)
	return ap
}

// actorProcess is a process that wraps an actor of Proto.Actor.
type actorProcess struct {
	Base
	*bridge
	props *actor.Props
	self  *PID
	// initTimeout is how long Init may take. It is negative if there is no limit.
	initTimeout time.Duration
	// id is the ID under which the actor is spawned. No other incarnation has it.
	id          string
	pid, parent *actor.PID
	target      actor.Process
	// mailbox is nil if the props spawn something other than a plain actor, such as a router.
	mailbox *actorMailbox
	// routing is nil unless they spawn a router.
	routing *routing
	// spawning lists the spawns that are in progress. The process's lock guards it.
	spawning list[*spawnAttempt]
	// isAwaited means that the process was asked to stop by its parent or by [PID.Stop], which have
	// their own timeouts. Only the callbacks use it.
	isAwaited bool
	// backlog counts the messages from Proto.Actor that are queued in this wrapper on their way to
	// the wrapped actor, plus one until it has started. Senders may bypass the wrapper only while
	// backlog is 0, so that they don't overtake those messages.
	backlog atomic.Int64

	// started is set when the actor has handled Started, or has failed before that. stopped is set
	// when it has terminated. changed wakes the start after either, and when the process has died.
	started, stopped atomic.Bool
	changed          chan struct{}
	// atProcess is the actor's place among the resources of its process. isAdopted means that the
	// actor counts as one of the process's helpers. The process's lock guards both.
	atProcess node[resource]
	isAdopted bool
	// failure is the actor's first crash. stopReason is the reason that was given with the first
	// request to stop the actor.
	failure, stopReason atomic.Pointer[error]
	failedToStart       atomic.Bool
	// calls holds the calls that the actor has yet to answer. Each key is the node with which a
	// call watches for the exit of this process. Each value gets the actor's response. The
	// process's lock guards it.
	calls map[*node[watcher]]*receiver
}

// An [actorProcess] sends itself these messages.
type (
	// lateStart continues a start that has to wait for journals. The channel is closed when they
	// are free.
	lateStart    struct{ journalsFree <-chan struct{} }
	stopActor    struct{}
	actorStopped struct{}
	// stopOverdue means that the actor has taken too long to stop.
	stopOverdue struct{}
)

const (
	// maxParentWait is how long a start that waits for journals may block the parent. A supervisor
	// restarts no other child meanwhile.
	maxParentWait = time.Second
	// crashStopTimeout is how long an actor may take to stop after a crash. It equals the time that
	// a supervisor gives a worker to stop.
	crashStopTimeout = 5 * time.Second
	// childrenStopTimeout is how long an actor's children may take to stop if nothing else limits
	// that. It is generous, because nothing has failed.
	childrenStopTimeout = time.Minute
)

func (ap *actorProcess) Init(c *Context) error {
	ap.bridge, ap.self = c.System().ensureBridge(), c.self
	if !c.self.Alive() {
		return c.self.Reason() // it was killed at once
	}
	claims := ap.shared.journals.inheritedBy(ap.registeredName())
	if len(claims) == 0 {
		return ap.startActor(c)
	}
	free, overdue := make(chan struct{}), make(chan struct{})
	c.Go(func(life context.Context) any {
		if ap.awaitJournals(life, claims) {
			close(free)
		}
		return nil
	})
	if c.Parent() != nil {
		defer c.Clock().AfterFunc(maxParentWait, func() { close(overdue) }).Stop()
	}
	select {
	case <-free:
		return ap.startActor(c)
	case <-overdue:
		c.Continue(lateStart{free})
		return nil
	case <-c.self.Done():
		return c.self.Reason()
	}
}

// startLate finishes the start after Init has returned. The process doesn't trap exits yet, so its
// supervisor can stop it without delay.
func (ap *actorProcess) startLate(c *Context, journalsFree <-chan struct{}) error {
	if p := c.self; ap.initTimeout > 0 {
		defer c.Clock().AfterFunc(ap.initTimeout-maxParentWait, func() { p.exit(ErrInitTimeout) }).Stop()
	}
	select {
	case <-journalsFree:
		return ap.startActor(c)
	case <-c.self.Done():
		return c.self.Reason()
	}
}

// startActor spawns the actor, and waits until it has handled Started.
func (ap *actorProcess) startActor(c *Context) error {
	c.TrapExits()
	if err := ap.spawn(); err != nil {
		return err
	}
	if ap.mailbox == nil {
		ap.markStarted()
		ap.watch(ap.pid, func(*actor.Terminated) { ap.end() })
	}
	defer c.Resumed()
	if !ap.adopt() { // the process was killed meanwhile, so this callback lingers in the actor's place
		ap.target.Stop(ap.pid)
		ap.waitUntil(ap.stopped.Load)
	}
	isOver := func() bool { return ap.stopped.Load() || !c.self.Alive() }
	ap.waitUntil(func() bool { return ap.started.Load() || isOver() })
	if !ap.failedToStart.Load() {
		ap.backlog.Add(-1)
		return nil // the start has succeeded, even if the actor has exited since
	}
	// A failed start leaves nothing behind, unless the actor hangs.
	ap.target.Stop(ap.pid)
	var overdue atomic.Bool
	defer c.Clock().AfterFunc(ap.stopTimeoutInStart(), func() { overdue.Store(true); ap.wakeStart() }).Stop()
	ap.waitUntil(func() bool { return overdue.Load() || isOver() })
	return ap.reason()
}

// waitUntil blocks the start until isDone, which it asks again after each call of wakeStart.
func (ap *actorProcess) waitUntil(isDone func() bool) {
	for !isDone() {
		<-ap.changed
	}
}

func (ap *actorProcess) wakeStart() {
	select {
	case ap.changed <- struct{}{}:
	default:
	}
}

// stopTimeoutInStart returns how long a start waits for actors that are stopping: those of the
// previous process, or its own after a crash. It is at most half of the init timeout.
func (ap *actorProcess) stopTimeoutInStart() time.Duration {
	if ap.initTimeout < 0 {
		return crashStopTimeout
	}
	return min(crashStopTimeout, ap.initTimeout/2)
}

// adopt ties the actor to its process, without a goroutine that would wait for either. If the
// process dies first, it stops the actor, which counts towards [System.Lingering] until it has
// terminated. adopt returns false if the process is already dead.
func (ap *actorProcess) adopt() bool {
	p := ap.self
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.Alive() && !ap.stopped.Load() {
		ap.isAdopted = true
		p.helpers++
		p.owned.push(&ap.atProcess, ap)
	}
	return p.Alive()
}

// abandon is called when the process dies before its actor.
func (ap *actorProcess) abandon() {
	ap.wakeStart()
	go ap.target.Stop(ap.pid) // a router's Stop waits, and some dispatchers run the actor inside it
}

func (ap *actorProcess) markStarted() {
	ap.started.Store(true)
	ap.wakeStart()
}

// crashReason converts what Proto.Actor has recovered. Call it while the frames that panicked are
// still on the stack, so that the [PanicError] can record them.
func crashReason(recovered any) error {
	if recovered == ErrGoexit {
		return ErrGoexit
	}
	return NewPanicError(recovered)
}

// fail records a crash of the actor, and stops the actor. It runs in the actor's goroutine.
func (ap *actorProcess) fail(failure *actor.Failure) {
	reason := crashReason(failure.Reason)
	if ap.mailbox == nil {
		ap.abort(reason) // stopping a router waits for this goroutine
		return
	}
	if ap.recordFailure(reason) {
		ap.shared.record(failure.Who.Id, reason) // for watchers of the actor itself
	}
	ap.mailbox.handleCrash()
}

// abort makes the process stop its actor, and then exit with reason. Any goroutine may call it.
func (ap *actorProcess) abort(reason error) {
	ap.recordFailure(reason)
	ap.self.Send(stopActor{})
}

// recordFailure reports whether this is the first failure, which is the exit reason.
func (ap *actorProcess) recordFailure(reason error) bool {
	isFirst := ap.failure.CompareAndSwap(nil, &reason)
	if !ap.started.Load() {
		ap.failedToStart.Store(true)
		ap.markStarted()
	}
	if isFirst {
		ap.limitStop(crashStopTimeout)
	}
	return isFirst
}

// limitStop makes the process exit after d, even if the actor hasn't stopped by then. Any goroutine
// may call it, because SendAfter only uses what the process's lock guards.
func (ap *actorProcess) limitStop(d time.Duration) {
	ap.self.context.SendAfter(d, stopOverdue{})
}

func (ap *actorProcess) isStopping() bool {
	return ap.stopReason.Load() != nil || ap.failure.Load() != nil || !ap.self.Alive()
}

// end runs when the actor has terminated, and makes the process exit.
func (ap *actorProcess) end() {
	ap.actors.ProcessRegistry.Remove(ap.parent)
	p := ap.self
	p.mu.Lock()
	ap.stopped.Store(true)
	p.owned.remove(&ap.atProcess)
	wasAdopted, calls := ap.isAdopted, ap.calls
	ap.isAdopted, ap.calls = false, nil
	p.mu.Unlock()
	for _, r := range calls {
		r.close()
	}
	if wasAdopted {
		p.endHelper()
	}
	ap.wakeStart()
	p.Send(actorStopped{})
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
		if ap.routing != nil {
			ap.routing.drain()
		} else {
			ap.target.SendUserMessage(ap.pid, message)
		}
		return
	}
	if ap.routing != nil && ap.isStopping() {
		ap.reject(ap.pid, message)
	} else {
		ap.target.SendUserMessage(ap.pid, message)
	}
}

// reject makes a dead letter of a message that no routee will handle. If the process is stopping, a
// request is answered with the exit reason.
func (ap *actorProcess) reject(to *actor.PID, message any) {
	if ap.isStopping() {
		ap.toDeadLetters(&letter{to: to, message: message})
	} else {
		ap.actors.DeadLetter.SendUserMessage(to, message)
	}
}

// halt stops the actor without letting it handle the messages in its mailbox.
func (ap *actorProcess) halt(reason error) {
	ap.stopReason.CompareAndSwap(nil, &reason)
	ap.target.Stop(ap.pid)
}

func (ap *actorProcess) HandleStop(_ *Context, reason error) error {
	ap.isAwaited = true
	ap.stopReason.CompareAndSwap(nil, &reason)
	ap.send(&actor.PoisonPill{})
	return nil
}

func (ap *actorProcess) HandleInfo(c *Context, msg any) error {
	switch m := msg.(type) {
	case lateStart:
		return ap.startLate(c, m.journalsFree)
	case stopActor:
		ap.target.Stop(ap.pid)
	case actorStopped:
		return ap.reason()
	case stopOverdue:
		isOrphan := c.Parent() != nil && !c.Parent().Alive()
		if ap.isAwaited && !isOrphan && ap.failure.Load() == nil {
			return nil
		}
		c.Log().Warn("actor_not_stopped", slog.String("part", "process"),
			slog.String("advice", "the process exits without waiting any longer; check whether the actor or a child of it hangs"))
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
	p, call := c.self, &from.call.at
	r := ap.newReceiver(func(response any) {
		ap.forget(p, call)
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
	p.mu.Lock()
	waits := call.in != nil && !ap.stopped.Load() // otherwise nothing would close the receiver
	if waits {
		if ap.calls == nil {
			ap.calls = map[*node[watcher]]*receiver{}
		}
		ap.calls[call] = r
	}
	p.mu.Unlock()
	if !waits {
		r.close()
	}
	ap.send(&actor.MessageEnvelope{Message: msg, Sender: r.pid})
	return nil
}

// forget cleans up after a call to p that has been answered, or whose caller no longer waits: it
// closes the temporary address for the actor's response.
func (ap *actorProcess) forget(p *PID, call *node[watcher]) {
	p.mu.Lock()
	r := ap.calls[call]
	if delete(ap.calls, call); len(ap.calls) == 0 {
		ap.calls = nil // a map never shrinks
	}
	p.mu.Unlock()
	if r != nil {
		r.close()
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
