package actors

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"
)

// Context is a process's handle on the system: everything sent or started through it has that
// process as its origin. It is valid only inside the callbacks of that process. A process can die
// while one of its callbacks is still running. From then on, its Context has no effect: messages
// sent before the death are delivered, and later ones are not.
type Context struct {
	self  *PID
	log   *slog.Logger
	later *deferredWork // created on first use
}

// Self returns this process.
func (c *Context) Self() *PID { return c.self }

// Process returns the value whose callbacks this process runs.
func (c *Context) Process() Process { return c.self.impl }

// Parent returns the process that started this one with StartLink, or nil if there is none.
func (c *Context) Parent() *PID { return c.self.parent.Load() }

// System returns the system of this process.
func (c *Context) System() *System { return c.self.sys }

// Clock returns the system's clock.
func (c *Context) Clock() Clock { return c.self.sys.clock }

// Log returns the system's logger, with the name of this process as an attribute.
func (c *Context) Log() *slog.Logger {
	if c.log == nil {
		c.log = c.self.sys.log.With("process", c.self)
	}
	return c.log
}

// Ctx returns a context that ends when the process dies; context.Cause then gives the exit reason.
// Use it for blocking work in a callback. The context also identifies the process: a call made with
// it, or with a context derived from it, is a call by this process, and is refused if it goes to
// the process itself. For goroutines that outlive the callback, use Go and the context that it
// passes.
func (c *Context) Ctx() context.Context { return callerContext{c.self.lifetime(), c.self} }

// callerContext is the context of a process, from which callerOf finds the process.
type callerContext struct {
	context.Context
	p *PID
}

type identityKey struct{}

func (c callerContext) Value(key any) any {
	if key == (identityKey{}) {
		return c.p
	}
	return c.Context.Value(key)
}

// callerOf returns the process that ctx comes from, or nil.
func callerOf(ctx context.Context) *PID {
	p, _ := ctx.Value(identityKey{}).(*PID)
	return p
}

// Send sends msg to pid's HandleInfo.
func (c *Context) Send(pid *PID, msg any) { c.self.sendIfAlive(pid, plain, msg) }

// Cast sends msg to pid's HandleCast.
func (c *Context) Cast(pid *PID, msg any) { c.self.sendIfAlive(pid, casted, msg) }

// sendIfAlive sends a message if p is alive. The check and the send are atomic.
func (p *PID) sendIfAlive(to *PID, k kind, msg any) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.Alive() {
		return false
	}
	to.post(k, msg)
	return true
}

// Call is PID.Call from this process. It also returns when this process dies.
func (c *Context) Call(ctx context.Context, pid *PID, msg any) (any, error) {
	k := newCall(c.self, pid, msg)
	return k.exchange(ctx, called, k)
}

// Exit is PID.Exit from this process. If a process signals itself with any reason but Killed, it
// gets an Exit message if it traps exits, and exits otherwise.
func (c *Context) Exit(pid *PID, reason error) { signal(c.self, pid, reason) }

// TrapExits turns exit signals into Exit messages. An exit signal with the reason Killed still ends
// the process. A signal from the parent also ends the process, but only after it has handled the
// earlier messages in its mailbox and run Terminate.
func (c *Context) TrapExits() {
	p := c.self
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state.Or(trapping)
}

// Go runs fn in a goroutine that belongs to this process, for blocking work. Its result, unless
// nil, arrives in HandleInfo. If fn panics or calls runtime.Goexit, the process handles the
// messages already in its mailbox, then runs Terminate and exits. ctx ends when the process dies;
// fn must return soon afterwards and counts as lingering until it does.
//
// fn runs concurrently with the callbacks: it must not touch their state or their Context. It may
// use PIDs, and may call its own process.
func (c *Context) Go(fn func(ctx context.Context) any) {
	c.self.launch(c.self.lifetime(), fn)
}

// launch runs fn in a goroutine that belongs to p, unless p is dead.
func (p *PID) launch(ctx context.Context, fn func(ctx context.Context) any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.Alive() {
		p.helpers++
		p.runHelper(ctx, fn)
	}
}

func (p *PID) help(ctx context.Context, fn func(ctx context.Context) any) {
	returned := false
	defer func() {
		if !returned {
			p.post(ours, helperCrash{panicReason(recover())})
		}
		p.endHelper()
	}()
	if v := fn(ctx); v != nil {
		p.post(plain, v)
	}
	returned = true
}

// endHelper records that one of p's helpers has finished.
func (p *PID) endHelper() {
	p.mu.Lock()
	p.helpers--
	outlived := !p.Alive()
	p.mu.Unlock()
	if outlived {
		p.sys.addLingering(-1)
	}
}

// Timer is a handle on a delayed message that a process has scheduled for itself with
// [Context.SendAfter]. The zero value means no timer.
type Timer struct{ t *timer }

// timer is a message that is scheduled for later delivery. The timer itself goes into the mailbox
// when it fires, so it can still be stopped there: the process checks the timer's flag before it
// handles the message.
type timer struct {
	p       *PID
	msg     any
	over    atomic.Bool // handled or stopped
	stopper Stopper     // guarded by p.mu until set
	at      node[resource]
}

// SendAfter sends msg to this process's HandleInfo after d.
func (c *Context) SendAfter(d time.Duration, msg any) Timer {
	p := c.self
	t := &timer{p: p, msg: msg}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.Alive() {
		return Timer{}
	}
	p.owned.push(&t.at, t)
	t.stopper = p.sys.clock.AfterFunc(d, t.fire)
	return Timer{t}
}

// Stop prevents the message from being handled, even if it is already in the mailbox. It returns
// false if the message was already handled or stopped. Any goroutine may call it.
func (t Timer) Stop() bool {
	if t.t == nil || !t.t.claim() {
		return false
	}
	t.t.p.mu.Lock()
	t.t.p.owned.remove(&t.t.at)
	stopper := t.t.stopper
	t.t.p.mu.Unlock()
	stopper.Stop()
	return true
}

// claim resolves the race between handling the timer's message and stopping the timer. Both sides
// call it first, and only the one that gets true goes ahead.
func (t *timer) claim() bool { return t.over.CompareAndSwap(false, true) }

func (t *timer) fire() {
	t.p.mu.Lock()
	t.p.owned.remove(&t.at)
	t.p.mu.Unlock()
	t.p.post(ours, t)
}

// abandon is called when the process dies.
func (t *timer) abandon() { t.stopper.Stop() }

// deferredWork holds the work that callbacks have deferred. It is created on first use, because
// most processes never need it. It belongs to the goroutine that runs the callbacks.
type deferredWork struct {
	continued []any        // from Continue
	idle      idleState    // from SetIdleTimeout
	replies   []finalReply // from ReplyLast

	// inHand means that the deferred message msg is being handled.
	inHand bool
	msg    any
}

// forLater returns c.later, which it creates if necessary.
func (c *Context) forLater() *deferredWork {
	if c.later == nil {
		c.later = &deferredWork{}
	}
	return c.later
}

// Continue queues msg before everything in the mailbox: HandleInfo gets it right after the current
// callback has returned nil. Messages from several Continue calls are handled in order.
func (c *Context) Continue(msg any) {
	w := c.forLater()
	w.continued = append(w.continued, msg)
}

// next removes and returns the next deferred message. Deferred messages are handled before those in
// the mailbox.
func (w *deferredWork) next() (msg any, ok bool) {
	switch {
	case len(w.continued) > 0:
		msg = w.continued[0]
		if w.continued = w.continued[1:]; len(w.continued) == 0 {
			w.continued = nil
		}
	case w.idle.set && w.idle.d <= 0:
		msg = w.idle.msg
	default:
		return nil, false
	}
	w.idle.cancel()
	return msg, true
}

// handleLater handles the deferred messages, including any that are deferred along the way.
func (p *PID) handleLater() error {
	c := &p.context
	for p.Alive() {
		w := c.later
		msg, ok := w.next()
		if !ok {
			break
		}
		w.inHand, w.msg = true, msg
		if err := p.impl.HandleInfo(c, msg); err != nil {
			return err
		}
		w.inHand, w.msg = false, nil
	}
	return nil
}

// interrupt cancels the idle timeout. It is called before each message from the mailbox is handled.
func (c *Context) interrupt() {
	if c.later != nil {
		c.later.idle.cancel()
	}
}

// idleState is the state of an idle timeout; see [Context.SetIdleTimeout].
type idleState struct {
	set   bool
	d     time.Duration
	msg   any
	timer Timer // runs while the process is idle
}

// SetIdleTimeout sends msg to HandleInfo once this process has been idle for d, like OTP's
// {timeout, Time, Message}. A second call replaces the first.
//
// Any callback that runs first cancels the timeout, even if msg is already in the mailbox. A
// callback that still wants the timeout must set it again. [GetStatus], [Inspect] and [Replace] do
// not cancel it.
//
// If d <= 0, msg is handled ahead of the messages in the mailbox. Messages passed to
// [Context.Continue] come earlier still, and so cancel the timeout.
func (c *Context) SetIdleTimeout(d time.Duration, msg any) {
	w := c.forLater()
	w.idle.cancel()
	w.idle = idleState{set: true, d: d, msg: msg}
}

// cancel clears the idle timeout. It is called before each callback.
func (i *idleState) cancel() {
	if i.set {
		i.timer.Stop()
		*i = idleState{}
	}
}

// arm starts the timer if an idle timeout is set. It is called when the process becomes idle.
func (i *idleState) arm(c *Context) {
	if i.set && i.timer == (Timer{}) {
		i.timer = c.SendAfter(i.d, i.msg)
	}
}
