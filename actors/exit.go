package actors

import (
	"reflect"
)

// exit ends p with reason, unless it is already dead. Any goroutine may call it. In this order:
//
//  1. p is marked dead, under the lock that its own sends take
//  2. its name is freed
//  3. its context is cancelled
//  4. its monitors and callers are told
//  5. its links are told, those that it started first; processes that die of it follow, each in the
//     same order
//  6. it leaves the registry
func (p *PID) exit(reason error) {
	p.mu.Lock()
	marked := p.markDead(reason)
	p.mu.Unlock()
	if marked {
		finishExits(p)
	}
}

// markDead marks the process as dead and stores its exit reason, which is the first step of
// [PID.exit]. It returns false if the process was already dead. The caller holds p.mu, and must
// call finishExits if the result is true.
func (p *PID) markDead(reason error) bool {
	for {
		old := p.state.Load()
		if old&dead != 0 {
			return false
		}
		p.reason = reason
		next := old | dead
		if old&running != 0 {
			next |= lingering
		}
		if p.state.CompareAndSwap(old, next) {
			n := int(p.helpers)
			if next&lingering != 0 {
				n++
			}
			if n > 0 {
				p.sys.addLingering(n)
			}
			return true
		}
	}
}

// finishExits runs the remaining steps of exit for p, and for every process that dies with it.
func finishExits(p *PID) {
	for last := p; p != nil; {
		last = p.finishExit(last)
		p, p.nextDead = p.nextDead, nil
	}
}

// finishExit completes the exit of one process that has been marked dead. Its exit signals may kill
// linked processes. Those are not finished here, but appended to the queue that finishExits works
// through. finishExit takes the queue's tail and returns the new tail.
func (p *PID) finishExit(last *PID) *PID {
	p.sys.freeName(p)

	p.mu.Lock()
	l := p.life
	unstarted := p.starter != nil
	if p.state.Load()&lingering == 0 {
		p.forget()
	}
	p.mu.Unlock()
	p.inbox.close()
	if l != nil {
		l.cancel(p.reason)
	}

	if b := p.sys.bridge.Load(); b != nil && !unstarted {
		b.handleDied(p)
	}

	// The process is dead, so it gains no new watchers or links. Other goroutines may still remove
	// existing ones, so take each entry under the lock.
	for w, ok := next(p, &p.watchers); ok; w, ok = next(p, &p.watchers) {
		w.handleDown(p, p.reason)
	}
	// Signal p's children before its other links, so that a supervisor that restarts p finds the
	// children dead and their names free. A child that traps exits is only asked to exit, and may
	// still be alive then.
	var room [4]*link
	others := room[:0]
	for k, ok := next(p, &p.links); ok; k, ok = next(p, &p.links) {
		if k.peer(p).parent.Load() != p {
			others = append(others, k)
		} else if k.cut(p, false) {
			last.nextDead, last = k.peer(p), k.peer(p)
		}
	}
	for _, k := range others {
		peer := k.peer(p)
		// If the start failed, the starter gets the error, so don't send it an exit signal as well.
		if k.cut(p, unstarted && peer == p.parent.Load()) {
			last.nextDead, last = peer, peer
		}
	}
	for o, ok := next(p, &p.owned); ok; o, ok = next(p, &p.owned) {
		o.abandon()
	}
	p.parent.Store(nil)
	p.sys.unregister(p)
	p.decideStart(p.reason)
	return last
}

// next removes the first item of one of p's lists.
func next[T any](p *PID, l *list[T]) (T, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return l.pop()
}

// signal sends an exit signal from a process, or without a sender. A dead process sends nothing.
func signal(from, to *PID, reason error) {
	if reason == nil {
		reason = Normal
	}
	lockPair(from, to)
	died := false
	switch {
	case !to.Alive(), from != nil && !from.Alive():
	case reason == Killed:
		died = to.markDead(Killed)
	case from == nil && to.parent.Load() == nil && to.state.Load()&trapping != 0:
		// A process without a parent treats this signal like a call to Stop.
		to.post(ours, &stopOrder{reason})
		to.noteStopLocked(0)
	default:
		died = to.handleExitSignal(from, reason)
	}
	unlockPair(from, to)
	if died {
		finishExits(to)
	}
}

// handleExitSignal delivers an exit signal to p. If p traps exits, the signal becomes a message,
// even if its reason is Killed.
//
// The caller holds p.mu. If the result is true, the signal has killed p, and the caller must call
// finishExits.
func (p *PID) handleExitSignal(from *PID, reason error) bool {
	switch {
	case p.state.Load()&trapping != 0:
		p.post(ours, &exitSignal{from: from, reason: reason})
		if from != nil && from == p.parent.Load() {
			p.noteStopLocked(0)
		}
		return false
	case reason == Normal && from != p:
		return false
	default:
		return p.markDead(reason)
	}
}

// exitSignal is an exit signal in the mailbox of a process that traps exits.
type exitSignal struct {
	from   *PID
	reason error
}

// lockPair locks two processes, either of which may be nil, always in the same order.
func lockPair(a, b *PID) {
	switch {
	case a == nil && b == nil:
	case a == nil || a == b:
		b.mu.Lock()
	case b == nil:
		a.mu.Lock()
	case before(a, b):
		a.mu.Lock()
		b.mu.Lock()
	default:
		b.mu.Lock()
		a.mu.Lock()
	}
}

func unlockPair(a, b *PID) {
	if a != nil {
		a.mu.Unlock()
	}
	if b != nil && b != a {
		b.mu.Unlock()
	}
}

// before orders processes by id, and by address if they are from two systems and have the same id.
func before(a, b *PID) bool {
	if a.id != b.id {
		return a.id < b.id
	}
	return reflect.ValueOf(a).Pointer() < reflect.ValueOf(b).Pointer()
}

// link connects two processes: when one dies, the other gets an exit signal. Each process keeps its
// end of the link in its own list, and that end is only accessed under the process's lock.
type link struct {
	a, b         *PID
	aNode, bNode node[*link]
}

func (k *link) peer(p *PID) *PID {
	if p == k.a {
		return k.b
	}
	return k.a
}

func (k *link) node(p *PID) *node[*link] {
	if p == k.a {
		return &k.aNode
	}
	return &k.bNode
}

// cut tells the process at the other end of a link that p has died. The caller has already removed
// the link from p's list. cut removes it from the peer's list and sends the peer an exit signal. No
// signal is sent if the peer has unlinked in the meantime, or if the silently argument is true.
//
// If the result is true, the signal has killed the peer, and the caller must complete the peer's
// exit.
func (k *link) cut(p *PID, silently bool) bool {
	peer := k.peer(p)
	peer.mu.Lock()
	defer peer.mu.Unlock()
	if !peer.links.remove(k.node(peer)) || silently || !peer.Alive() {
		return false
	}
	return peer.handleExitSignal(p, p.reason)
}

// connect links two processes. Both must be locked, alive and not linked yet.
func connect(a, b *PID) {
	k := &link{a: a, b: b}
	a.links.push(&k.aNode, k)
	b.links.push(&k.bNode, k)
}

// linkBetween returns the link between two processes, or nil. Both must be locked, and the first
// must be alive.
//
// Each process has a list of its links, and linkBetween searches the shorter one. It never uses the
// list of a dead process, because an exiting process removes each link from its list before it
// signals the peer.
func linkBetween(a, b *PID) *link {
	if b.links.n < a.links.n && b.Alive() {
		a, b = b, a
	}
	for n := a.links.first; n != nil; n = n.next {
		if n.item.peer(a) == b {
			return n.item
		}
	}
	return nil
}

// isLinkedTo reports whether p still holds its end of a link to pid. That end can
// briefly outlive pid.
func (p *PID) isLinkedTo(pid *PID) bool {
	for n := p.links.first; n != nil; n = n.next {
		if n.item.peer(p) == pid {
			return true
		}
	}
	return false
}

// Link links this process to pid: when one dies, the other gets an exit signal. Linking twice, or
// to itself, does nothing. Linking to a dead process gives an exit signal with NoProcess.
func (c *Context) Link(pid *PID) {
	p := c.self
	if p == pid {
		return
	}
	lockPair(p, pid)
	died := false
	switch {
	case !p.Alive():
	case !pid.Alive():
		// Linking to a dead process gives an exit signal with NoProcess. Skip that if the two were
		// already linked, because the signal with the real exit reason is on its way.
		if !p.isLinkedTo(pid) {
			died = p.handleExitSignal(pid, NoProcess)
		}
	case linkBetween(p, pid) == nil:
		connect(p, pid)
	}
	unlockPair(p, pid)
	if died {
		finishExits(p)
	}
}

// Unlink removes a link: neither process is signalled any more when the other dies. As in Erlang,
// an Exit already in the mailbox still arrives.
func (c *Context) Unlink(pid *PID) {
	p := c.self
	if p == pid || pid == nil {
		return
	}
	lockPair(p, pid)
	defer unlockPair(p, pid)
	if !p.Alive() {
		return // the remaining links still have to be notified
	}
	if k := linkBetween(p, pid); k != nil {
		p.links.remove(k.node(p))
		pid.links.remove(k.node(pid))
	}
}

// Ref identifies a monitor. Refs are comparable, and each monitor has its own. The zero Ref
// identifies none.
type Ref struct{ m *monitor }

// monitor notifies a process of another one's death.
type monitor struct {
	owner, target *PID
	reason        error
	dropped       bool   // set by Demonitor; only the owner's callbacks read it
	unwatch       func() // set if the target is an actor of Proto.Actor
	atTarget      node[watcher]
	atOwner       node[resource]
}

// Monitor asks for a Down message when pid dies. If it is already dead, a Down with NoProcess
// arrives at once. Every call creates a new monitor.
func (c *Context) Monitor(pid *PID) Ref {
	p := c.self
	m := &monitor{owner: p}
	lockPair(p, pid)
	defer unlockPair(p, pid)
	switch {
	case !p.Alive():
	case !pid.Alive():
		m.target, m.reason = pid, NoProcess
		p.post(ours, m)
	case p == pid:
		// A process can't be notified of its own death.
	default:
		m.set(pid)
	}
	return Ref{m}
}

// set adds m to the lists of both processes, which must be locked and alive.
func (m *monitor) set(target *PID) {
	m.target = target
	target.watchers.push(&m.atTarget, m)
	m.owner.owned.push(&m.atOwner, m)
}

// Demonitor ends a monitor. Its Down will not be handled, even if it is already in the mailbox.
func (c *Context) Demonitor(ref Ref) {
	m := ref.m
	if m == nil || m.owner != c.self {
		return
	}
	m.dropped = true
	m.abandon()
	m.owner.mu.Lock()
	m.owner.owned.remove(&m.atOwner)
	m.owner.mu.Unlock()
}

func (m *monitor) handleDown(_ *PID, reason error) {
	m.owner.mu.Lock()
	m.owner.owned.remove(&m.atOwner)
	m.owner.mu.Unlock()
	m.reason = reason
	m.owner.post(ours, m)
}

func (m *monitor) abandon() {
	if m.unwatch != nil {
		m.unwatch()
	}
	if m.target == nil {
		return
	}
	m.target.mu.Lock()
	m.target.watchers.remove(&m.atTarget)
	m.target.mu.Unlock()
}
