package actors

import (
	"slices"

	"github.com/asynkron/protoactor-go/actor"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// door is how Proto.Actor reaches one incarnation. PIDs keep a pointer to it after it has left the registry, so it has to handle what comes
// for a dead process itself.
type door struct {
	*bridge
	process *PID
	at      node[watcher]

	// The bridge's lock guards the rest.
	watchers []watching
	// askers counts, for a stand-in, the requests of each sender that its actor has not handled yet. It is nil if nobody would report that.
	askers map[*actor.PID]int
}

// watching is an actor that watches a process under one of its addresses.
type watching struct{ watcher, watched *actor.PID }

func (w watching) equal(other watching) bool {
	return w.watcher.Equal(other.watcher) && w.watched.Id == other.watched.Id
}

// SendUserMessage implements actor.Process.
func (d *door) SendUserMessage(to *actor.PID, message any) {
	if !d.deliver(to, message) {
		d.actors.DeadLetter.SendUserMessage(to, message)
	}
}

func (d *door) deliver(to *actor.PID, message any) (alive bool) {
	p := d.process
	_, msg, sender := actor.UnwrapEnvelope(message)
	_, poison := msg.(*actor.PoisonPill)
	_, touch := msg.(*actor.Touch)
	switch {
	case !p.Alive():
		return false
	case poison:
		p.post(ours, &stopOrder{Shutdown})
	case p.state.Load()&standIn != 0:
		if sender != nil && !d.count(sender, 1) {
			return false
		}
		p.post(plain, message) // with its sender and header
	case touch && sender != nil:
		d.answer(sender, &actor.Touched{Who: to})
	case sender == nil:
		p.post(plain, msg)
	default:
		r := &request{call: call{callee: p, msg: msg}, respond: new(func(value any, err error) {
			if err != nil {
				value = err
			}
			d.answer(sender, value)
		})}
		r.call.request = r
		if !p.watch(&r.at, &r.call) {
			return false
		}
		p.post(called, &r.call)
	}
	return true
}

// count adds to a sender's unhandled requests. It reports false if the process has gone.
func (d *door) count(sender *actor.PID, n int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	open := d.doors[d.process] == d
	if open && d.askers != nil {
		if d.askers[sender] += n; d.askers[sender] <= 0 {
			delete(d.askers, sender)
		}
	}
	return open
}

// answer may be called with locks held.
func (b *bridge) answer(to *actor.PID, value any) {
	b.answers.add(func() { respond(b.actors, to, value) })
}

// respond sends the answer to a request. Only protocol buffers can go to another machine, so an error goes there as its text.
func respond(system *actor.ActorSystem, to *actor.PID, value any) {
	if err, failed := value.(error); failed && !local(system, to) {
		value = wrapperspb.String(err.Error())
	}
	process, _ := system.ProcessRegistry.Get(to)
	process.SendUserMessage(to, &actor.MessageEnvelope{Message: value}) // a mailbox would take a bare nil for its end
}

// local is also true for an address from before the system was opened to other machines.
func local(system *actor.ActorSystem, pid *actor.PID) bool {
	return pid.Address == system.Address() || pid.Address == "nonhost"
}

// SendSystemMessage implements actor.Process.
func (d *door) SendSystemMessage(to *actor.PID, message any) {
	switch m := message.(type) {
	case *actor.Watch:
		if w := (watching{m.Watcher, to}); !d.watch(w) {
			d.tell(w)
		}
	case *actor.Unwatch:
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.doors[d.process] == d {
			d.watchers = slices.DeleteFunc(d.watchers, watching{m.Watcher, to}.equal)
		}
	case *actor.Stop: // from another machine, or from a supervision strategy
		d.Stop(to)
	default:
		d.actors.DeadLetter.SendSystemMessage(to, message)
	}
}

// watch reports false if it is too late. As in Proto.Actor, watching twice is the same as once.
func (d *door) watch(w watching) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	open := d.doors[d.process] == d
	if open && !slices.ContainsFunc(d.watchers, w.equal) {
		d.watchers = append(d.watchers, w)
	}
	return open
}

func (d *door) tell(w watching) {
	d.answers.add(func() { d.bridge.process(w.watcher).SendSystemMessage(w.watcher, &actor.Terminated{Who: w.watched}) })
}

func (d *door) down(_ *PID, reason error) {
	if !d.withdraw(d, reason) { // nothing changes the door after that
		return
	}
	for sender, n := range d.askers {
		for range n {
			d.answer(sender, reason)
		}
	}
	for _, w := range d.watchers {
		d.tell(w)
	}
}

// Stop implements actor.Process.
func (d *door) Stop(to *actor.PID) {
	p := d.process
	p.mu.Lock()
	alive := p.Alive()
	if alive {
		p.state.Or(halting)
		p.post(ours, halted{})
	}
	p.mu.Unlock()
	if !alive {
		d.actors.DeadLetter.Stop(to)
	}
}

// halted only wakes a process up, so that it sees the bit halting.
type halted struct{}

// halt ends a process before the messages in its mailbox.
func (p *PID) halt() error {
	p.state.And(^halting)
	if f, ok := p.impl.(*foreign); ok {
		f.hurry = true
	}
	return p.told(Shutdown)
}

// alias is a registered name. It leads to whichever incarnation has the name now, like the name of an actor that was spawned again.
type alias struct {
	*bridge
	name string
}

func (a alias) current() actor.Process {
	holder := a.sys.Whereis(a.name)
	a.mu.Lock()
	defer a.mu.Unlock()
	if d := a.doors[holder]; d != nil {
		return d
	}
	for _, d := range a.names[a.name] {
		if !d.process.Alive() { // its watchers have to wait until its exit reason is recorded
			return d
		}
	}
	// PIDs keep a pointer to this alias, even if a later system has registered the name.
	if successor, found := a.actors.ProcessRegistry.GetLocal(a.sys.prefix + a.name); found && successor != actor.Process(a) {
		return successor
	}
	return a.actors.DeadLetter
}

func (a alias) SendUserMessage(to *actor.PID, message any) { a.current().SendUserMessage(to, message) }

func (a alias) SendSystemMessage(to *actor.PID, message any) {
	a.current().SendSystemMessage(to, message)
}
func (a alias) Stop(to *actor.PID) { a.current().Stop(to) }
