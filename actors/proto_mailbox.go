package actors

import (
	"reflect"

	"github.com/asynkron/protoactor-go/actor"
)

// A supervised actor is observed from outside, between its mailbox and its context. Middleware or a context decorator would change what the
// actor and its own middleware see: envelopes instead of bare messages, and no panics.

// private reads an unexported field of one of Proto.Actor's structs, which offer no getters. It returns the zero T if there is no such field;
// the tests of package supervisor fail if a new version of Proto.Actor renames one.
func private[T any](pointer any, name string) (value T) {
	v := reflect.ValueOf(pointer)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return value
	}
	if field := v.Elem().FieldByName(name); field.IsValid() {
		value, _ = reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Interface().(T)
	}
	return value
}

// actorContext is what Proto.Actor registers with a mailbox.
type actorContext interface {
	actor.Context
	actor.MessageInvoker
}

// observed wraps the mailbox of a supervised actor. Only the goroutine that runs the mailbox uses the fields after owner.
type observed struct {
	actor.Mailbox
	owner *foreign

	context actorContext
	// inHand is the message that is being handled. It stays set after a panic.
	inHand any
	// abandoned means that the actor crashed while it was stopping, so that Proto.Actor never finished stopping it.
	stopping, stopped, abandoned bool
}

// RegisterHandlers implements actor.Mailbox.
func (m *observed) RegisterHandlers(invoker actor.MessageInvoker, dispatcher actor.Dispatcher) {
	context, ok := invoker.(actorContext)
	if !ok || context.Parent() != m.owner.parent { // a router uses the same props for its routees
		m.Mailbox.RegisterHandlers(invoker, dispatcher)
		return
	}
	m.context, m.owner.mailbox = context, m
	m.Mailbox.RegisterHandlers(m, guarded{dispatcher, m})
}

// InvokeUserMessage implements actor.MessageInvoker.
func (m *observed) InvokeUserMessage(message any) {
	if m.stopped {
		m.owner.door.bounce(&letter{to: m.context.Self(), message: message})
		return
	}
	m.inHand = message
	m.context.InvokeUserMessage(message)
	m.inHand = nil
}

// InvokeSystemMessage implements actor.MessageInvoker.
func (m *observed) InvokeSystemMessage(message any) {
	if _, watch := message.(*actor.Watch); m.abandoned && !watch {
		return
	}
	if _, stop := message.(*actor.Stop); stop {
		m.stopping = true
	}
	m.context.InvokeSystemMessage(message)
	if _, started := message.(*actor.Started); started {
		m.owner.markStarted()
	}
}

// EscalateFailure implements actor.MessageInvoker. Proto.Actor suspends the mailbox and tells the parent, which calls failed.
func (m *observed) EscalateFailure(reason, message any) { m.context.EscalateFailure(reason, message) }

// failed stops an actor that has crashed.
func (m *observed) failed() {
	self := m.context.Self()
	if m.inHand != nil {
		m.owner.door.bounce(&letter{to: self, message: m.inHand, delivered: true})
		m.inHand = nil
	}
	switch children := m.context.Children(); {
	case m.stopped:
		m.PostSystemMessage(&actor.ResumeMailbox{})
	case !m.stopping:
		m.context.Stop(self)
	case len(children) > 0: // Proto.Actor resumes stopping when the last of them has terminated
		for _, child := range append([]*actor.PID{}, children...) {
			m.context.Stop(child)
		}
	default:
		m.abandon()
	}
}

// abandon does the rest of a stop that a crash has interrupted. Proto.Actor ignores a second Stop.
func (m *observed) abandon() {
	self, registry := m.context.Self(), m.owner.actors.ProcessRegistry
	m.abandoned = true
	m.context.CancelReceiveTimeout()
	defer func() {
		_ = recover() // the first crash is the exit reason
		watchers := private[actor.PIDSet](private[any](m.context, "extras"), "watchers")
		for _, watcher := range watchers.Values() {
			m.owner.door.tell(watching{watcher, self})
		}
		m.terminated()
	}()
	if _, registered := registry.GetLocal(self.Id); registered { // otherwise the crash was in Stopped
		registry.Remove(self)
		m.context.InvokeUserMessage(&actor.Stopped{})
	}
}

// terminated turns the stash and everything in the mailbox into dead letters.
func (m *observed) terminated() {
	m.stopped = true
	if stash := private[interface{ Values() []any }](private[any](m.context, "extras"), "stash"); stash != nil && !reflect.ValueOf(stash).IsNil() {
		for _, message := range stash.Values() {
			m.InvokeUserMessage(message)
		}
	}
	m.PostSystemMessage(&actor.ResumeMailbox{}) // a crash has suspended it
	m.owner.end()
}

// guarded is a dispatcher that treats runtime.Goexit like a panic. Otherwise the mailbox would never run again.
type guarded struct {
	actor.Dispatcher
	mailbox *observed
}

func (d guarded) Schedule(run func()) {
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

// parent is the Parent of a supervised actor. Proto.Actor reports crashes and the end of the actor to it, in the actor's goroutine.
type parent struct{ *foreign }

// SendSystemMessage implements actor.Process. It ignores Watch, because the parent outlives the actor.
func (p parent) SendSystemMessage(_ *actor.PID, message any) {
	switch m := message.(type) {
	case *actor.Failure:
		p.fail(m)
	case *actor.Terminated:
		if p.mailbox != nil && m.Who == p.mailbox.context.Self() {
			p.mailbox.terminated()
		}
	}
}

// SendUserMessage and Stop implement actor.Process. A supervisor takes no messages from its children.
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
