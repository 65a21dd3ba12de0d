package actors

import "github.com/asynkron/protoactor-go/actor"

// This package observes a supervised actor from outside, by intercepting the calls from the actor's
// mailbox to its context. It avoids middleware and context decorators, because those would change
// the actor's behavior. For example, the actor would get envelopes instead of bare messages.
//
// Persistent actors are the exception, since they have middleware anyway. proto_persistence.go
// gives them both middleware and a decorator.

// actorContext is what Proto.Actor registers with a mailbox.
type actorContext interface {
	actor.Context
	actor.MessageInvoker
}

// role is an actor's place below its process.
type role uint8

const (
	descendant role = iota
	supervised      // the actor that the process wraps
	routee          // a child of a supervised pool
)

// actorMailbox wraps the mailbox of a supervised actor, or of one of its descendants. The fields
// from context onwards may only be used by the goroutine that runs the mailbox.
type actorMailbox struct {
	actor.Mailbox
	owner   *actorProcess
	attempt *spawnAttempt

	context actorContext
	role    role
	// process is the actor's entry in the registry.
	process actor.Process
	// stash is nil unless the role is supervised.
	stash func() []any
	// watchers mirrors the actor's own list of watchers, which Proto.Actor does not expose.
	watchers actor.PIDSet
	// inHand is the message that is being handled. It stays set after a panic.
	inHand any
	// crash is the panic of a routee that has been neither restarted nor resumed since.
	crash error
	// stopping and stopped mean that the actor has begun and finished stopping. abandoned means
	// that it crashed in between, so that Proto.Actor never finished stopping it.
	stopping, stopped, abandoned bool
}

// RegisterHandlers implements actor.Mailbox.
func (m *actorMailbox) RegisterHandlers(invoker actor.MessageInvoker, dispatcher actor.Dispatcher) {
	context, ok := invoker.(actorContext)
	if !ok {
		m.Mailbox.RegisterHandlers(invoker, dispatcher)
		return
	}
	ap := m.owner
	m.context, m.process = context, ap.process(context.Self())
	switch {
	case context.Parent() == ap.parent:
		var err error
		if m.stash, err = stashOf(context); err != nil {
			m.attempt.refuse(context.Self(), err)
		}
		m.role, ap.mailbox = supervised, m
	case ap.routing != nil && context.Parent().GetId() == ap.id+routerSuffix:
		m.role = routee
	}
	m.Mailbox.RegisterHandlers(m, goexitDispatcher{dispatcher, m})
}

// PostSystemMessage implements actor.Mailbox. It catches the crash of a router that the actor is
// spawning, because the actor is blocked in that spawn.
func (m *actorMailbox) PostSystemMessage(message any) {
	if failure, ok := message.(*actor.Failure); !ok || !m.owner.retryRouter(failure) {
		m.Mailbox.PostSystemMessage(message)
	}
}

// InvokeUserMessage implements actor.MessageInvoker.
func (m *actorMailbox) InvokeUserMessage(message any) {
	switch {
	case m.role == supervised && (m.stopped || m.owner.failure.Load() != nil):
		m.owner.toDeadLetters(&letter{to: m.context.Self(), message: message})
	case !m.stopped:
		m.inHand, m.crash = message, nil
		m.context.InvokeUserMessage(message)
		m.inHand = nil
	case m.role == routee:
		m.owner.reject(m.context.Self(), message)
	}
}

// InvokeSystemMessage implements actor.MessageInvoker.
func (m *actorMailbox) InvokeSystemMessage(message any) {
	if _, watch := message.(*actor.Watch); m.abandoned && !watch {
		return
	}
	switch message := message.(type) {
	case *actor.Stop:
		m.stopping = true
		if m.crash != nil {
			m.owner.shared.record(m.context.Self().Id, m.crash)
		}
	case *actor.Restart:
		if m.stopping { // Proto.Actor would revive the actor, and a stopping parent would wait for ever
			return
		}
		m.crash = nil
	case *actor.Watch:
		if !m.stopping { // otherwise the watcher is told at once
			m.watchers.Add(message.Watcher)
		}
	case *actor.Unwatch:
		m.watchers.Remove(message.Watcher)
	}
	returned := false
	defer func() {
		// A continuation of ReenterAfter runs as a system message, and may panic before it has
		// answered a request. Save that request, so that handleCrash can answer it with the exit
		// reason.
		if !returned && m.context.Sender() != nil {
			m.inHand = &actor.MessageEnvelope{Message: m.context.Message(), Sender: m.context.Sender()}
		}
	}()
	m.context.InvokeSystemMessage(message)
	returned = true
	m.followLifecycle(message)
}

// followLifecycle acts on the effect of a system message that the actor has handled.
func (m *actorMailbox) followLifecycle(message any) {
	if m.role != supervised {
		if m.stopping && !m.stopped && !m.isRegistered() {
			m.handleTerminated()
		}
		return
	}
	switch message.(type) {
	case *actor.Started:
		m.owner.markStarted()
	case *actor.Stop:
		if !m.stopped {
			m.owner.limitStop(childrenStopTimeout)
		}
	}
}

// isRegistered reports whether the actor is still in the registry, which it leaves just before it
// gets Stopped. Another actor may then take its ID.
func (m *actorMailbox) isRegistered() bool {
	process, _ := m.owner.actors.ProcessRegistry.GetLocal(m.context.Self().Id)
	return process == m.process
}

// EscalateFailure implements actor.MessageInvoker. It passes a panic on to Proto.Actor, which
// suspends the mailbox and reports the failure to the actor's parent. For the supervised actor,
// that is our [parent] type, which calls handleCrash.
func (m *actorMailbox) EscalateFailure(reason, message any) {
	if m.role == routee {
		m.crash = crashReason(reason)
	}
	m.context.EscalateFailure(reason, message)
	if m.role != supervised && m.stopping {
		m.continueStop()
	}
}

// handleCrash stops the supervised actor after a crash.
func (m *actorMailbox) handleCrash() {
	self := m.context.Self()
	if m.inHand != nil {
		m.owner.toDeadLetters(&letter{to: self, message: m.inHand, delivered: true})
		m.inHand = nil
	}
	if m.stopping {
		m.continueStop()
	} else {
		m.context.Stop(self)
	}
	// The waiting requests must get the exit reason even if a child keeps the actor from stopping.
	m.PostSystemMessage(&actor.ResumeMailbox{})
}

// continueStop goes on stopping an actor that has crashed while it was stopping. This is necessary
// because Proto.Actor ignores a second Stop.
func (m *actorMailbox) continueStop() {
	switch children := m.context.Children(); {
	case m.stopped:
	case len(children) > 0: // Proto.Actor resumes stopping when the last child has terminated
		for _, child := range append([]*actor.PID{}, children...) {
			m.context.Stop(child)
		}
	default:
		m.abandon()
	}
}

// abandon takes the last steps of a stop in the place of Proto.Actor.
func (m *actorMailbox) abandon() {
	self, parent := m.context.Self(), m.context.Parent()
	m.abandoned = true
	m.context.CancelReceiveTimeout()
	defer func() {
		_ = recover() // the first crash has been reported
		for _, watcher := range m.watchers.Values() {
			m.owner.tell(watching{watcher, self})
		}
		if m.role != supervised {
			m.owner.process(parent).SendSystemMessage(parent, &actor.Terminated{Who: self})
		}
		m.handleTerminated()
	}()
	if m.isRegistered() { // otherwise the crash was in Stopped
		m.owner.actors.ProcessRegistry.Remove(self)
		m.context.InvokeUserMessage(&actor.Stopped{})
	}
}

// handleTerminated runs when the actor has stopped. It turns the mailbox of a supervised actor or a
// routee into dead letters, and a supervised actor's stash too.
func (m *actorMailbox) handleTerminated() {
	m.stopped = true
	switch m.role {
	case routee:
		m.PostSystemMessage(&actor.ResumeMailbox{}) // a crash has suspended it
	case supervised:
		for _, message := range m.stash() {
			m.InvokeUserMessage(message)
		}
		m.owner.end()
	}
}

// goexitDispatcher is a dispatcher that treats runtime.Goexit like a panic. Otherwise the mailbox
// would never run again.
type goexitDispatcher struct {
	actor.Dispatcher
	mailbox *actorMailbox
}

func (d goexitDispatcher) Schedule(run func()) {
	d.Dispatcher.Schedule(func() {
		returned := false
		defer func() {
			if !returned {
				d.mailbox.EscalateFailure(ErrGoexit, d.mailbox.inHand)
				d.Schedule(run)
			}
		}()
		run()
		returned = true
	})
}

// parent is the Parent of a supervised actor. Proto.Actor reports crashes and the end of the actor
// to it, in the actor's goroutine.
type parent struct{ *actorProcess }

// SendSystemMessage implements actor.Process. It handles the actor's crash and its termination.
// Requests to watch the parent are ignored, because the parent never terminates before the actor.
func (p parent) SendSystemMessage(_ *actor.PID, message any) {
	switch m := message.(type) {
	case *actor.Failure:
		if !p.retryRouter(m) {
			p.fail(m)
		}
	case *actor.Terminated:
		if p.mailbox != nil && m.Who == p.mailbox.context.Self() {
			p.mailbox.handleTerminated()
		}
	}
}

// SendUserMessage and Stop implement actor.Process. A supervisor takes no messages from its
// children.
func (p parent) SendUserMessage(to *actor.PID, message any) {
	p.actors.DeadLetter.SendUserMessage(to, message)
}
func (p parent) Stop(to *actor.PID) { p.actors.DeadLetter.Stop(to) }
