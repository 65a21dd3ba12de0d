package actors

import (
	"slices"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// adapter is Proto.Actor's handle on one incarnation. PIDs cache it even after it has left the
// registry, so it must also handle messages for a dead process.
type adapter struct {
	*bridge
	process *PID
	at      node[watcher]

	// watchers is guarded by the bridge's lock.
	watchers []watching
}

// watching is an actor that watches a process under one of its addresses.
type watching struct{ watcher, watched *actor.PID }

func (w watching) equal(other watching) bool {
	return w.watcher.Equal(other.watcher) && w.watched.Id == other.watched.Id
}

// SendUserMessage implements actor.Process.
func (a *adapter) SendUserMessage(to *actor.PID, message any) {
	if !a.deliver(to, message) {
		a.actors.DeadLetter.SendUserMessage(to, message)
	}
}

func (a *adapter) deliver(to *actor.PID, message any) (alive bool) {
	p := a.process
	_, msg, sender := actor.UnwrapEnvelope(message)
	_, poison := msg.(*actor.PoisonPill)
	_, touch := msg.(*actor.Touch)
	switch {
	case !p.Alive():
		return false
	case p.foreign != nil && p.foreign.backlog.Load() == 0:
		p.foreign.send(message)
	case p.foreign != nil:
		p.foreign.backlog.Add(1)
		return a.post(&letter{to: to, message: message})
	case poison:
		p.post(ours, &stopOrder{Shutdown})
		p.noteStop(0)
	case touch && sender != nil:
		a.answer(sender, &actor.Touched{Who: to})
	case sender == nil:
		return a.post(&letter{to: to, message: message})
	default:
		r := &request{callee: p, msg: msg, respond: new(func(value any, err error) {
			if err != nil {
				value = err
			}
			a.answer(sender, value)
		})}
		r.call.request = r
		if !p.watch(&r.at, &r.call) {
			return false
		}
		p.post(called, &r.call)
	}
	return true
}

// letter is a message from Proto.Actor that has not been handled yet. If the process dies first, it
// becomes a dead letter.
type letter struct {
	bridge  *bridge
	to      *actor.PID
	message any
	// delivered means that the actor did receive the message, but crashed while handling it. The
	// message then doesn't become a dead letter. If it was a request, its sender is still told the
	// exit reason.
	delivered bool
	at        node[watcher]
}

func (l *letter) info() any { return actor.UnwrapEnvelopeMessage(l.message) }

func (l *letter) handleDown(_ *PID, reason error) {
	_, msg, sender := actor.UnwrapEnvelope(l.message)
	if _, poison := msg.(*actor.PoisonPill); !poison && !l.delivered {
		l.bridge.deadLetter(l.to, msg) // omit the sender, or it would get a second answer
	}
	asker, waits := l.bridge.actors.ProcessRegistry.Get(sender)
	if _, call := asker.(*receiver); waits && !call { // a call is notified of the exit separately
		l.bridge.answer(sender, asFailure(reason))
	}
}

// post puts a message from Proto.Actor into the process's mailbox. It returns false if the process
// is dead.
func (a *adapter) post(l *letter) (alive bool) {
	l.bridge = a.bridge
	if !a.process.watch(&l.at, l) {
		return false
	}
	a.process.post(ours, l)
	return true
}

// toDeadLetters turns a message that the wrapped actor can no longer handle into a dead letter. If
// the message is a request, its sender must get the exit reason of the process that wraps the
// actor. So the message is kept until that process has exited.
func (ap *actorProcess) toDeadLetters(l *letter) {
	l.bridge = ap.bridge
	if !ap.self.watch(&l.at, l) {
		l.handleDown(ap.self, ap.self.Reason())
	}
}

// answer queues value as the response to a request. It may be called with locks held.
func (b *bridge) answer(to *actor.PID, value any) {
	if !b.answers.add(func() { respond(b.actors, to, value) }) {
		b.deadLetter(to, value)
	}
}

// respond sends the answer to a request. Only protocol buffers can be sent to another machine, so a
// remote caller receives an error as text.
func respond(system *actor.ActorSystem, to *actor.PID, value any) {
	if err, failed := value.(error); failed && !isLocal(system, to) {
		value = wrapperspb.String(err.Error())
	}
	process, _ := system.ProcessRegistry.Get(to)
	process.SendUserMessage(to, &actor.MessageEnvelope{Message: value}) // wrap it, because a mailbox treats nil as an empty queue
}

// isLocal reports whether pid belongs to this system, even if pid was created before
// remoting was enabled.
func isLocal(system *actor.ActorSystem, pid *actor.PID) bool {
	return pid.Address == system.Address() || pid.Address == "nonhost"
}

// SendSystemMessage implements actor.Process.
func (a *adapter) SendSystemMessage(to *actor.PID, message any) {
	switch m := message.(type) {
	case *actor.Watch:
		if w := (watching{m.Watcher, to}); !a.watch(w) {
			a.tell(w)
		}
	case *actor.Unwatch:
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.adapters[a.process] == a {
			a.watchers = slices.DeleteFunc(a.watchers, watching{m.Watcher, to}.equal)
		}
	case *actor.Stop: // from another machine, or from a supervision strategy
		a.Stop(to)
	default:
		a.actors.DeadLetter.SendSystemMessage(to, message)
	}
}

// watch registers an actor to be told when the process exits. It returns false if the process has
// already been removed from the ActorSystem. As in Proto.Actor, a repeated watch has no effect.
func (a *adapter) watch(w watching) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	open := a.adapters[a.process] == a
	if open && !slices.ContainsFunc(a.watchers, w.equal) {
		a.watchers = append(a.watchers, w)
	}
	return open
}

func (b *bridge) tell(w watching) {
	b.answers.force(func() { b.process(w.watcher).SendSystemMessage(w.watcher, &actor.Terminated{Who: w.watched}) })
}

func (a *adapter) handleDown(_ *PID, reason error) {
	if !a.withdraw(a, reason) { // a withdrawn adapter never changes, so the rest needs no lock
		return
	}
	for _, w := range a.watchers {
		a.tell(w)
	}
}

// Stop implements actor.Process.
func (a *adapter) Stop(to *actor.PID) {
	p := a.process
	if p.foreign != nil && p.Alive() && p.foreign.backlog.Load() == 0 {
		p.foreign.halt(Shutdown)
		return
	}
	p.mu.Lock()
	alive := p.Alive()
	if alive {
		p.state.Or(halting)
		p.post(ours, halted{})
		p.noteStopLocked(0)
	}
	p.mu.Unlock()
	if !alive {
		a.actors.DeadLetter.Stop(to)
	}
}

// halted is the message with which [adapter.Stop] wakes an idle process, so that the process
// notices that its halting flag is set.
type halted struct{}

// halt carries out Proto.Actor's Stop: it ends the process without handling the messages in its
// mailbox.
func (p *PID) halt() error {
	p.state.And(^halting)
	if p.foreign != nil {
		p.foreign.halt(Shutdown)
		return nil
	}
	return p.handleStopRequest(Shutdown)
}

// alias is the address of a registered name. It resolves to whichever incarnation currently has the
// name, like the name of an actor that was respawned.
type alias struct {
	*bridge
	name string
	// last is the incarnation that had the name at the last lookup. It has it for life.
	last atomic.Pointer[adapter]
}

func (a *alias) current() actor.Process {
	if d := a.last.Load(); d != nil && d.process.Alive() {
		return d
	}
	return a.lookUp()
}

func (a *alias) lookUp() actor.Process {
	holder := a.sys.Whereis(a.name)
	a.mu.Lock()
	defer a.mu.Unlock()
	d := a.adapters[holder]
	if a.last.Store(d); d != nil {
		return d
	}
	for _, d := range a.names[a.name] {
		if !d.process.Alive() { // its watchers have to wait until its exit reason is recorded
			return d
		}
	}
	// No process of this [System] has the name, but a newer System may have registered it with
	// Proto.Actor. An actor.PID caches its registry lookup, so messages for the new process can
	// still arrive here. Forward them to the registry's current entry.
	if successor, found := a.actors.ProcessRegistry.GetLocal(a.sys.prefix + a.name); found && successor != actor.Process(a) {
		return successor
	}
	return a.actors.DeadLetter
}

func (a *alias) SendUserMessage(to *actor.PID, message any) { a.current().SendUserMessage(to, message) }

func (a *alias) SendSystemMessage(to *actor.PID, message any) {
	a.current().SendSystemMessage(to, message)
}
func (a *alias) Stop(to *actor.PID) { a.current().Stop(to) }
