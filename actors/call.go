package actors

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// call is one call in progress: the message, and room for its outcome. The call is in the
// callee's list of watchers, so that the callee's death completes it just as a reply would. The
// first outcome wins; later ones are dropped. A call is never reused, so a late answer only ever
// finds the call that it was meant for.
type call struct {
	from, callee *PID
	msg          any
	at           node[watcher]
	settled      atomic.Bool
	value        any
	err          error
	ready        slot     // used by Call
	request      *request // used by Request and SendRequest instead of ready
}

func newCall(from, callee *PID, msg any) *call {
	return &call{from: from, callee: callee, msg: msg}
}

// settle stores the outcome if it is the first, and wakes the caller.
func (k *call) settle(v any, err error) bool {
	if !k.settled.CompareAndSwap(false, true) {
		return false
	}
	k.value, k.err = v, err
	switch {
	case k.request == nil:
		k.ready <- err // never blocks: there is only one outcome
	case k.request.respond != nil:
		(*k.request.respond)(v, err)
	case k.request.pending != nil:
		k.request.pending.handleOutcome()
	default:
		k.from.post(ours, k.request)
	}
	return true
}

// handleDown fails the call with the exit reason of the callee, which has died without replying.
func (k *call) handleDown(_ *PID, reason error) {
	if reason == Normal {
		reason = &UnansweredError{k.callee}
	}
	if k.settle(nil, asFailure(reason)) && k.request != nil {
		k.request.release()
	}
}

// answer completes the call with the callee's reply. A dead process must not reply, because others
// may already have seen it die. So answer checks under the callee's lock that it is still alive,
// and otherwise drops the reply.
func (k *call) answer(v any, err error) {
	p := k.callee
	p.mu.Lock()
	won := p.Alive() && k.settle(v, err)
	if won {
		p.watchers.remove(&k.at)
	}
	p.mu.Unlock()
	if won && k.request != nil {
		k.request.release()
	}
}

// From identifies a caller and is used to answer it. It may be kept and used later, by any process
// or goroutine. Only the first answer counts, and answers are dropped once the caller has given up
// or the called process is dead. The zero From has no caller.
type From struct{ call *call }

// Reply answers with a value.
func (f From) Reply(v any) {
	if f.call != nil {
		f.call.answer(v, nil)
	}
}

// Fail answers with an error. A nil err is a reply of nil.
func (f From) Fail(err error) {
	if f.call != nil {
		f.call.answer(nil, asFailure(err))
	}
}

// PID returns the calling process, or nil if a plain goroutine calls.
func (f From) PID() *PID {
	if f.call == nil {
		return nil
	}
	return f.call.from
}

// Call sends msg to HandleCall and waits for the answer. If the callee answers with Fail, Call
// returns that error. If the callee dies before answering, Call fails at once with the callee's
// exit reason (as an *UnansweredError if that is Normal), or with NoProcess if it was already dead.
//
// Call fails with a *WaitError when ctx ends, and with ErrCallingSelf if ctx comes from the
// callee's own [Context.Ctx]. A ctx without a deadline is fine: the call returns at the latest when
// the callee dies.
//
// The exit reason [Shutdown] is returned wrapped, so test for it with errors.Is. Without the
// wrapping, a caller that exited with this error would seem to have stopped normally.
func (p *PID) Call(ctx context.Context, msg any) (any, error) {
	from := callerOf(ctx)
	k := newCall(from, p, msg)
	return k.exchange(ctx, called, k)
}

// Call is PID.Call with a typed reply. A reply of another type gives a *ReplyTypeError; nil gives
// the zero value.
func Call[T any](ctx context.Context, p *PID, msg any) (T, error) {
	v, err := p.Call(ctx, msg)
	t, ok := v.(T)
	if err == nil && !ok && v != nil {
		err = &ReplyTypeError{p, v}
	}
	return t, err
}

// stop asks a process to exit, and waits until it has exited.
func stop(ctx context.Context, from, to *PID, reason error) error {
	if reason == nil {
		reason = Normal
	}
	_, err := newCall(from, to, nil).exchange(ctx, ours, &stopOrder{reason})
	// The stop succeeded if the process exited with the requested reason. errors.Is alone isn't
	// enough, because it also matches a crash, such as panic(Shutdown).
	if actual := to.Reason(); err != NoProcess && errors.Is(actual, reason) && (IsNormal(actual) || !IsNormal(reason)) {
		return nil
	}
	return err
}

// exchange sends m to the callee and waits for the call's outcome.
func (k *call) exchange(ctx context.Context, as kind, m any) (any, error) {
	from, to := k.from, k.callee
	if from != nil && from == to {
		return nil, ErrCallingSelf
	}
	_, isStop := m.(*stopOrder)
	var unawaited uint32
	if ctx.Err() != nil {
		if !isStop || !to.trapsExits() {
			return nil, &WaitError{"call", to, context.Cause(ctx)}
		}
		unawaited = stopUnawaited
	}
	if to == nil {
		return nil, NoProcess
	}
	k.ready = to.sys.newSlot()
	if !to.watch(&k.at, k) {
		return nil, NoProcess
	}
	var callerDied <-chan struct{}
	if from == nil {
		to.post(as, m)
	} else {
		callerDied = from.Done()
		if !from.sendIfAlive(to, as, m) {
			to.unwatch(&k.at)
			return nil, &WaitError{"call", to, from.reason}
		}
	}
	if isStop {
		to.noteStop(unawaited)
	}
	v, err := k.await(ctx, callerDied)
	to.sys.slots.Put(k.ready)
	if to.sys.resumer != nil {
		if from != nil {
			to.sys.endWait(from.id)
		} else {
			to.sys.endWait(waiterOf(ctx))
		}
	}
	return v, err
}

// await waits for the outcome. When it returns, the call is settled and k.ready is empty.
func (k *call) await(ctx context.Context, callerDied <-chan struct{}) (any, error) {
	from, to, ended := k.from, k.callee, ctx.Done()
	if ended == nil && callerDied == nil { // a plain receive is much cheaper than a select
		err := <-k.ready
		return k.value, err
	}
	var cause error
	select {
	case err := <-k.ready:
		return k.value, err
	case <-ended:
		cause = context.Cause(ctx)
	case <-callerDied:
		cause = from.reason
	}
	to.unwatch(&k.at)
	if k.settled.CompareAndSwap(false, true) {
		return nil, &WaitError{"call", to, cause}
	}
	// An outcome arrived at the same moment, and wins.
	err := <-k.ready
	return k.value, err
}

// watch registers w to be notified of p's death. It returns false if p is dead.
func (p *PID) watch(n *node[watcher], w watcher) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.Alive() {
		return false
	}
	p.watchers.push(n, w)
	return true
}

// unwatch undoes watch. It returns false if the watcher has already been notified of p's death.
func (p *PID) unwatch(n *node[watcher]) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	removed := p.watchers.remove(n)
	p.mu.Unlock()
	if p.foreign != nil {
		p.foreign.forget(p, n)
	}
	return removed
}

// finalReply is an answer to send when the process ends.
type finalReply struct {
	from  From
	value any
}

// ReplyLast answers a call when this process ends, like OTP's {stop, Reason, Reply, State}. To stop
// the process and reply, call ReplyLast in HandleCall, and return the exit reason. If the process
// keeps running, the caller keeps waiting.
//
// The answer is sent after Terminate has run, even if Terminate crashes. The process may still be
// alive, and hold its name, for a moment afterwards. Several answers are sent in order.
//
// If the process is killed, or dies of an exit signal that it doesn't trap, the caller gets the
// exit reason instead of the answer.
func (c *Context) ReplyLast(from From, v any) {
	w := c.forLater()
	w.replies = append(w.replies, finalReply{from, v})
}

// replyLast sends the replies that [Context.ReplyLast] has queued. It sends nothing if the process
// has been killed; those calls fail with the exit reason.
func (p *PID) replyLast() {
	if p.context.later == nil || !p.Alive() {
		return
	}
	for _, w := range p.context.later.replies {
		w.from.Reply(w.value)
	}
}

// request is an asynchronous call. The caller gets the outcome later: as a [Response] message,
// through a [Pending], or through the respond function.
type request struct {
	call
	atOwner node[resource]
	pending *Pending // if nil, tag and timer are used
	// respond is set if the request came from a Proto.Actor actor, and sends that actor the
	// outcome. It may be called with locks held. It is a pointer because [Pending] contains a
	// request, and a plain func field would make Pending incomparable.
	respond *func(value any, err error)
	tag     any
	timer   Stopper // guarded by the owner's lock until set
}

// Request calls pid without waiting. Exactly one [Response] with tag arrives in HandleInfo: with
// the answer, with the reason of pid's death (NoProcess if it was already dead), or after timeout
// with a *WaitError that wraps context.DeadlineExceeded. An answer that arrives after that is
// dropped.
func (c *Context) Request(pid *PID, timeout time.Duration, msg, tag any) {
	p := c.self
	r := &request{from: p, callee: pid, msg: msg, tag: tag}
	r.call.request = r
	lockPair(p, pid)
	defer unlockPair(p, pid)
	switch {
	case !p.Alive():
	case !pid.Alive():
		r.settle(nil, NoProcess)
	default:
		pid.watchers.push(&r.at, &r.call)
		p.owned.push(&r.atOwner, r)
		r.timer = p.sys.clock.AfterFunc(timeout, r.expire)
		pid.post(called, &r.call)
	}
}

// expire fails the request when its timeout expires.
func (r *request) expire() {
	if r.settle(nil, &WaitError{"call", r.callee, context.DeadlineExceeded}) {
		r.callee.unwatch(&r.at)
		r.release()
	}
}

// release cleans up after a request has completed: it removes the request from the calling
// process's list of resources, and stops its timer.
func (r *request) release() {
	p := r.from
	if p == nil {
		return
	}
	p.mu.Lock()
	p.owned.remove(&r.atOwner)
	timer := r.timer
	p.mu.Unlock()
	if timer != nil {
		timer.Stop()
	}
}

// abandon is called when the owner dies.
func (r *request) abandon() {
	r.settled.Store(true)
	r.callee.unwatch(&r.at)
	r.timer.Stop()
}

// Pending is a call whose outcome can be fetched later, like OTP's request id. It gets exactly one
// outcome and keeps it: the answer, or an error as from PID.Call. Safe for concurrent use.
//
// The called process remembers an unanswered request until it dies, so call [Pending.Abandon] on
// requests that you no longer need.
type Pending struct {
	request request
	done    chan struct{}

	// collection is set once, when the request is added to a collection. That collection's lock
	// guards the other two fields.
	collection atomic.Pointer[Collection]
	label      any
	place      node[*Pending]
}

func newPending(from, to *PID, msg any) *Pending {
	k := &Pending{done: make(chan struct{})}
	k.request = request{from: from, callee: to, msg: msg, pending: k}
	k.request.call.request = &k.request
	return k
}

// SendRequest calls p without waiting.
func (p *PID) SendRequest(msg any) *Pending {
	k := newPending(nil, p, msg)
	if !p.watch(&k.request.at, &k.request.call) {
		k.request.settle(nil, NoProcess)
		return k
	}
	p.post(called, &k.request.call)
	return k
}

// SendRequest is PID.SendRequest with this process as the caller. If the caller dies, the outcome
// is a *WaitError with the caller's exit reason. A process may send a request to itself. To get the
// outcome as a message, use [Context.Request].
func (c *Context) SendRequest(pid *PID, msg any) *Pending {
	p := c.self
	k := newPending(p, pid, msg)
	lockPair(p, pid)
	defer unlockPair(p, pid)
	switch {
	case !p.Alive():
		k.request.settle(nil, &WaitError{"call", pid, p.reason})
	case !pid.Alive():
		k.request.settle(nil, NoProcess)
	default:
		pid.watchers.push(&k.request.at, &k.request.call)
		p.owned.push(&k.request.atOwner, k)
		pid.post(called, &k.request.call)
	}
	return k
}

// PID returns the called process.
func (k *Pending) PID() *PID { return k.request.callee }

// Done returns a channel that is closed when there is an outcome.
func (k *Pending) Done() <-chan struct{} { return k.done }

// Wait waits for the outcome. If ctx ends first, it returns a *WaitError and the request continues:
// Wait may be called again. It returns ErrCallingSelf if ctx belongs to the called process, which
// would wait for itself.
func (k *Pending) Wait(ctx context.Context) (any, error) {
	if v, done, err := k.Check(); done {
		return v, err
	}
	if p := callerOf(ctx); p != nil && p == k.PID() {
		return nil, ErrCallingSelf
	}
	select {
	case <-k.done:
	case <-ctx.Done():
	}
	k.PID().sys.endWait(waiterOf(ctx))
	// An outcome that arrived at the same moment wins.
	if v, done, err := k.Check(); done {
		return v, err
	}
	return nil, &WaitError{"call", k.PID(), context.Cause(ctx)}
}

// Check returns the outcome without waiting. done is false if there is no outcome yet.
func (k *Pending) Check() (v any, done bool, err error) {
	select {
	case <-k.done:
		return k.request.value, true, k.request.err
	default:
		return nil, false, nil
	}
}

// Abandon gives up on the request. If it has no outcome yet, the outcome becomes ErrAbandoned, and
// a later answer is dropped.
func (k *Pending) Abandon() { k.giveUp(ErrAbandoned) }

func (k *Pending) giveUp(err error) {
	if k.request.settle(nil, err) {
		k.PID().unwatch(&k.request.at)
		k.request.release()
	}
}

// abandon is called when the owner dies.
func (k *Pending) abandon() {
	k.giveUp(&WaitError{"call", k.PID(), k.request.from.reason})
}

// handleOutcome wakes those who are waiting for the request, which has just completed. The callee's
// lock may be held.
func (k *Pending) handleOutcome() {
	close(k.done)
	if c := k.collection.Load(); c != nil {
		c.handleOutcome(k)
	}
}

// Collection is a set of requests in progress, each with a label, whose outcomes are received as
// they come in, like OTP's request id collection. The zero Collection is empty and ready to use.
// Any goroutine may add requests; only one at a time may receive.
type Collection struct {
	mu      sync.Mutex
	pending list[*Pending] // no outcome yet
	arrived list[*Pending] // have an outcome that was not received yet
	wake    chan struct{}  // signalled if an outcome has arrived since the last check
	sys     *System        // the system of the first request
}

// Outcome is the outcome of one request of a [Collection].
type Outcome struct {
	Label   any
	Request *Pending
	// Value and Err are the results of Pending.Wait.
	Value any
	Err   error
}

// Add adds a request. A request can be added once, to one collection; after that Add returns
// ErrInCollection.
func (c *Collection) Add(k *Pending, label any) error {
	c.mu.Lock()
	if c.wake == nil {
		c.wake = make(chan struct{}, 1)
	}
	if c.sys == nil {
		c.sys = k.PID().System()
	}
	added := k.collection.CompareAndSwap(nil, c)
	if added {
		k.label = label
		c.pending.push(&k.place, k)
	}
	c.mu.Unlock()
	if !added {
		return ErrInCollection
	}
	if _, done, _ := k.Check(); done {
		c.handleOutcome(k) // the outcome may have arrived before k was added
	}
	return nil
}

// Len returns the number of requests whose outcome was not received yet.
func (c *Collection) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending.n + c.arrived.n
}

// Receive waits for the next outcome and removes it. If ctx ends first, it returns a *WaitError,
// abandons all remaining requests, so that their answers are dropped, and empties the collection.
// ErrNoRequests means that the collection is empty. Like [Collection.Wait], Receive returns
// ErrCallingSelf if a process would wait for itself; this also empties the collection.
func (c *Collection) Receive(ctx context.Context) (Outcome, error) {
	o, err := c.Wait(ctx)
	if err != nil && err != ErrNoRequests { // after ErrNoRequests, keep any requests that were added in the meantime
		c.abandon()
	}
	return o, err
}

// Wait waits for the next outcome and removes it. If ctx ends first, it returns a *WaitError and
// the requests continue: a later Wait gets their outcomes. ErrNoRequests means that the collection
// is empty. ErrCallingSelf means that ctx belongs to a process and all remaining requests are to
// that process, which would wait for itself.
func (c *Collection) Wait(ctx context.Context) (Outcome, error) {
	for {
		o, ok, left := c.take()
		switch {
		case ok:
			return o, nil
		case !left:
			return Outcome{}, ErrNoRequests
		case ctx.Err() != nil:
			return Outcome{}, &WaitError{"requests", nil, context.Cause(ctx)}
		case c.waitsOnlyFor(callerOf(ctx)):
			return Outcome{}, ErrCallingSelf
		}
		select {
		case <-c.wake:
		case <-ctx.Done():
		}
		c.sys.endWait(waiterOf(ctx))
	}
}

// waitsOnlyFor reports whether all pending requests are to p.
func (c *Collection) waitsOnlyFor(p *PID) bool {
	if p == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for n := c.pending.first; n != nil; n = n.next {
		if n.item.PID() != p {
			return false
		}
	}
	return c.arrived.n == 0
}

// Check removes and returns the next outcome without waiting. It returns false if no
// outcome is ready.
func (c *Collection) Check() (Outcome, bool) {
	o, ok, _ := c.take()
	return o, ok
}

// take removes the next outcome if one is ready. left reports whether any requests are still
// waiting for an outcome.
func (c *Collection) take() (o Outcome, ok, left bool) {
	c.mu.Lock()
	k, ok := c.arrived.pop()
	left = c.pending.n > 0
	c.mu.Unlock()
	if !ok {
		return Outcome{}, false, left
	}
	return Outcome{Label: k.label, Request: k, Value: k.request.value, Err: k.request.err}, true, left
}

// handleOutcome makes a completed request available to Wait and Check. A second call for the same
// request does nothing.
//
// It may run under the lock of the process that received the request, so it must not lock that
// process.
func (c *Collection) handleOutcome(k *Pending) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.pending.remove(&k.place) {
		return
	}
	c.arrived.push(&k.place, k)
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// abandon empties the collection.
func (c *Collection) abandon() {
	for {
		c.mu.Lock()
		k, ok := c.pending.pop()
		if !ok {
			c.arrived = list[*Pending]{}
		}
		c.mu.Unlock()
		if !ok {
			return
		}
		k.Abandon()
	}
}
