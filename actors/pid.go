package actors

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
)

// PID identifies a process, even after its death. A restarted process has a new PID, so comparing
// two *PID compares incarnations. Safe for concurrent use. A nil *PID behaves like a dead process.
//
// Messages sent with the methods of PID have no sender. Inside a callback, use the methods of
// [Context], which stop working the moment the process dies.
type PID struct {
	sys    *System
	id     uint64
	name   string
	kind   *string             // shared with the other processes that were started with the same option
	parent atomic.Pointer[PID] // cleared at death, or each incarnation would keep all of its ancestors in memory
	queue  queue
	inbox  inbox
	place  node[*PID] // in System.processes
	// foreign is the same value as impl if the process wraps an actor. Unlike impl, it may be read
	// by any goroutine.
	foreign *actorProcess

	// impl and context may only be used by the goroutine that runs the callbacks. If the process
	// dies while no callback is running, the goroutine that completes the exit may clear both
	// fields.
	impl    Process
	context Context

	// state holds the flags below. Once the process is dead, only the goroutine that runs its
	// callbacks may change them.
	state atomic.Uint32

	// mu is the first lock that exit takes. The process also holds it for each send, so a send
	// either completes before the death becomes visible, or does nothing. To lock two PIDs, lock
	// the one with the lower id first.
	mu       sync.Mutex
	helpers  int32 // running goroutines started by Go, and the wrapped actor
	reason   error
	watchers list[watcher] // monitors, and calls waiting for an answer
	links    list[*link]
	owned    list[resource]  // released at death: its own monitors, requests, timers
	starter  slot            // until the start has succeeded or failed
	life     *processContext // created on first use
	nextDead *PID            // links processes that die in one exit
}

const (
	running       uint32 = 1 << iota // a callback is running
	dead                             // reason is set and final
	lingering                        // dead, but a callback is still running
	trapping                         // exit signals arrive as messages
	halting                          // Proto.Actor's Stop was received; it takes priority over queued messages
	initialized                      // the start has succeeded
	initOverdue                      // the process was killed because its init timeout had expired
	stopAsked                        // a request to stop has been put into the mailbox
	stopUnawaited                    // that request came from a Stop whose context had already ended
)

// processContext is the process's context.
type processContext struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	// untilStop is created on first use: see [PID.stopRequest].
	untilStop *processContext
}

// watcher is notified when the process that it watches dies. handleDown is called
// without locks held.
type watcher interface{ handleDown(p *PID, reason error) }

// resource is something to release when its process dies. abandon is called without locks held.
type resource interface{ abandon() }

// Name returns the registered name, or "".
func (p *PID) Name() string {
	if p == nil {
		return ""
	}
	return p.name
}

// Kind returns the kind given to WithKind, or "".
func (p *PID) Kind() string {
	if p == nil || p.kind == nil {
		return ""
	}
	return *p.kind
}

// System returns the process's system; nil for a nil PID.
func (p *PID) System() *System {
	if p == nil {
		return nil
	}
	return p.sys
}

// String returns the process's name, or its kind and number, for logs and errors.
func (p *PID) String() string {
	switch {
	case p == nil:
		return "#0"
	case p.name != "":
		return p.name
	default:
		return p.Kind() + "#" + strconv.FormatUint(p.id, 10)
	}
}

// LogValue is String, for slog.
func (p *PID) LogValue() slog.Value { return slog.StringValue(p.String()) }

// Alive reports whether the process has not exited yet. It is alive while Init runs.
func (p *PID) Alive() bool { return p != nil && p.state.Load()&dead == 0 }

// Reason returns the exit reason of a dead process, and nil for a living one.
func (p *PID) Reason() error {
	if p == nil {
		return NoProcess
	}
	if p.Alive() {
		return nil
	}
	return p.reason
}

// MailboxLen returns the number of waiting messages, including those that were dequeued in the same
// batch as the current message.
func (p *PID) MailboxLen() int {
	if !p.Alive() {
		return 0
	}
	return p.inbox.size()
}

// Lingering returns the number of callbacks and goroutines that a dead process still has running; 0
// for a living one. See System.Lingering.
func (p *PID) Lingering() int {
	if p == nil || p.Alive() {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	n := int(p.helpers)
	if p.state.Load()&lingering != 0 {
		n++
	}
	return n
}

// alwaysClosed is the Done channel of a nil PID.
var alwaysClosed = func() <-chan struct{} { c := make(chan struct{}); close(c); return c }()

// Done returns a channel that is closed once the process is dead and its name is free.
func (p *PID) Done() <-chan struct{} {
	if p == nil {
		return alwaysClosed
	}
	return p.lifetime().Done()
}

// lifetime returns the process's context, which is cancelled when the process dies, with the exit
// reason as its cause.
func (p *PID) lifetime() context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.life == nil {
		ctx, cancel := context.WithCancelCause(context.Background())
		p.life = &processContext{ctx: ctx, cancel: cancel}
		if !p.Alive() {
			cancel(p.reason)
		}
	}
	return p.life.ctx
}

// Send sends msg to HandleInfo. It does nothing if the process is dead.
func (p *PID) Send(msg any) { p.post(plain, msg) }

// Cast sends msg to HandleCast. It does nothing if the process is dead.
func (p *PID) Cast(msg any) { p.post(casted, msg) }

// Exit sends an exit signal without a sender.
//
//   - Killed ends the process at once, whatever it is doing and whether it traps exits or not.
//   - If the process does not trap exits, any other reason also ends it at once, except Normal (or
//     nil), which is ignored.
//   - If it traps exits, the signal waits its turn in the mailbox. A process without a parent then
//     runs Terminate (or HandleStop) and exits; one with a parent gets Exit{PID: nil} in
//     HandleInfo.
func (p *PID) Exit(reason error) { signal(nil, p, reason) }

// Kill is Exit(Killed). When Kill returns, a callback of the process may still be running, but its
// Context no longer has any effect; see the package documentation.
func (p *PID) Kill() { p.Exit(Killed) }

// Stop ends the process in an orderly way: the process handles the messages already queued, runs
// Terminate (or HandleStop) and exits with reason. Stop returns nil once the process has exited
// with that reason. Otherwise it returns the actual exit reason, NoProcess if it was already dead,
// or a *WaitError if ctx ended. A nil reason means Normal.
//
// If the process traps exits, as a supervisor does, ctx only limits the wait: the process is asked
// to stop even if ctx has already ended, and [System.Close] lets that stop finish. Any other
// process is left alone if ctx has already ended.
func (p *PID) Stop(ctx context.Context, reason error) error {
	return stop(ctx, callerOf(ctx), p, reason)
}

func typeAttr(msg any) slog.Attr { return slog.String("type", fmt.Sprintf("%T", msg)) }

// list is an intrusive doubly linked list: adding and removing an item needs neither an allocation
// nor a search. Unlike a map it keeps the order of insertion, so that simulations are repeatable.
// The zero list is empty. The owner's lock guards it.
type list[T any] struct {
	first *node[T]
	n     int
}

// node is an item's place in a list; the item embeds it. The first node's prev is the last node,
// which saves each list a pointer.
type node[T any] struct {
	prev, next *node[T]
	in         *list[T]
	item       T
}

// push appends item. n is its node and must not be in a list.
func (l *list[T]) push(n *node[T], item T) {
	n.item, n.in = item, l
	if first := l.first; first != nil {
		n.prev, n.next = first.prev, nil
		first.prev.next, first.prev = n, n
	} else {
		n.prev, n.next, l.first = n, nil, n
	}
	l.n++
}

// remove removes n and reports whether it was in the list.
func (l *list[T]) remove(n *node[T]) bool {
	if n.in != l {
		return false
	}
	if n == l.first {
		l.first = n.next
	} else {
		n.prev.next = n.next
	}
	if n.next != nil {
		n.next.prev = n.prev
	} else if l.first != nil {
		l.first.prev = n.prev
	}
	n.prev = nil
	n.next = nil
	n.in = nil
	l.n--
	return true
}

// pop removes the first item; ok is false if the list is empty.
func (l *list[T]) pop() (item T, ok bool) {
	n := l.first
	if n == nil {
		return item, false
	}
	l.remove(n)
	return n.item, true
}
