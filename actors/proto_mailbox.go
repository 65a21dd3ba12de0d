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

// actorMailbox wraps the mailbox of a supervised actor. The fields from context onwards may only be
// used by the goroutine that runs the mailbox.
type actorMailbox struct {
	actor.Mailbox
	owner *actorProcess

	context actorContext
	stash   func() []any
	// watchers mirrors the actor's own list of watchers, which Proto.Actor does not expose.
	watchers actor.PIDSet
	// inHand is the message that is being handled. It stays set after a panic.
	inHand any
	// stopping and stopped mean that the actor has begun and finished stopping. abandoned means
	// that it crashed in between, so that Proto.Actor never finished stopping it.
	stopping, stopped, abandoned bool
}

// RegisterHandlers implements actor.Mailbox.
func (m *actorMailbox) RegisterHandlers(invoker actor.MessageInvoker, dispatcher actor.Dispatcher) {
	context, ok := invoker.(actorContext)
	if !ok || context.Parent() != m.owner.parent { // a router uses the same props for its routees
		m.Mailbox.RegisterHandlers(invoker, dispatcher)
		return
	}
	if m.stash, m.owner.unsupported = stashOf(context); m.owner.unsupported != nil {
		panic(m.owner.unsupported) // there is no other way out of a spawn; actorProcess.spawn recovers
	}
	m.context, m.owner.mailbox = context, m
	m.Mailbox.RegisterHandlers(m, goexitDispatcher{dispatcher, m})
}

// InvokeUserMessage implements actor.MessageInvoker.
func (m *actorMailbox) InvokeUserMessage(message any) {
	if m.stopped {
		m.owner.adapter.toDeadLetters(&letter{to: m.context.Self(), message: message})
		return
	}
	m.inHand = message
	m.context.InvokeUserMessage(message)
	m.inHand = nil
}

// InvokeSystemMessage implements actor.MessageInvoker.
func (m *actorMailbox) InvokeSystemMessage(message any) {
	if _, watch := message.(*actor.Watch); m.abandoned && !watch {
		return
	}
	switch message := message.(type) {
	case *actor.Stop:
		m.stopping = true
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
	if _, started := message.(*actor.Started); started {
		m.owner.markStarted()
	}
}

// EscalateFailure implements actor.MessageInvoker. It passes a panic on to Proto.Actor, which
// suspends the mailbox and reports the failure to the actor's parent. That is our [parent] type,
// which calls handleCrash.
func (m *actorMailbox) EscalateFailure(reason, message any) {
	m.context.EscalateFailure(reason, message)
}

// handleCrash stops an actor that has crashed.
func (m *actorMailbox) handleCrash() {
	self := m.context.Self()
	if m.inHand != nil {
		m.owner.adapter.toDeadLetters(&letter{to: self, message: m.inHand, delivered: true})
		m.inHand = nil
	}
	switch children := m.context.Children(); {
	case m.stopped:
		m.PostSystemMessage(&actor.ResumeMailbox{})
	case !m.stopping:
		m.context.Stop(self)
	case len(children) > 0: // Proto.Actor resumes stopping when the last child has terminated
		for _, child := range append([]*actor.PID{}, children...) {
			m.context.Stop(child)
		}
	default:
		m.abandon()
	}
}

// abandon finishes stopping an actor that crashed while it was stopping. This is necessary because
// Proto.Actor ignores a second Stop.
func (m *actorMailbox) abandon() {
	self, registry := m.context.Self(), m.owner.actors.ProcessRegistry
	m.abandoned = true
	m.context.CancelReceiveTimeout()
	defer func() {
		_ = recover() // the first crash is the exit reason
		for _, watcher := range m.watchers.Values() {
			m.owner.adapter.tell(watching{watcher, self})
		}
		m.handleTerminated()
	}()
	if _, registered := registry.GetLocal(self.Id); registered { // otherwise the crash was in Stopped
		registry.Remove(self)
		m.context.InvokeUserMessage(&actor.Stopped{})
	}
}

// handleTerminated turns the stash and everything in the mailbox into dead letters.
func (m *actorMailbox) handleTerminated() {
	m.stopped = true
	for _, message := range m.stash() {
		m.InvokeUserMessage(message)
	}
	m.PostSystemMessage(&actor.ResumeMailbox{}) // a crash has suspended it
	m.owner.end()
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
		p.fail(m)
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

// spawner is the context in which a supervised actor is spawned.
type spawner struct {
	*actor.RootContext
	parent *actor.PID
}

func (s spawner) Self() *actor.PID { return s.parent }
