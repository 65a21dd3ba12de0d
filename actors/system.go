package actors

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors/task"
)

// Each process borrows one thing from Proto.Actor: a mailbox, which runs the process's callbacks
// one at a time and only uses a goroutine while there is work.
//
// Processes have Erlang's links, monitors and exit signals, which don't fit the lifecycle of
// Proto.Actor's actors. That is why a process is a type of its own. The files proto*.go make it
// look like one to real actors.

// Dispatcher runs the mailboxes of a system. Schedule must return before fn runs: senders call it
// with locks held. Throughput is the number of messages after which a mailbox yields.
type Dispatcher interface {
	Schedule(fn func())
	Throughput() int
}

// Options configure a [System]. The zero value works.
type Options struct {
	// Clock provides the time and timers. Nil means RealClock.
	Clock Clock
	// Logger gets the processes' logs and crashes. Nil discards them, except that a supervisor
	// without a parent reports to slog.Default() if it gives up.
	Logger *slog.Logger
	// Dispatcher runs the mailboxes. Nil runs each mailbox that has messages in a goroutine, and
	// keeps a few goroutines for reuse until the system is closed.
	Dispatcher Dispatcher
	// ActorSystem is the program's Proto.Actor system. Processes have addresses in it, and events
	// appear on its EventStream. If it is nil, an ActorSystem is created on first use, for example
	// by [System.ActorSystem]. The ActorSystem's Shutdown method stops neither actors nor
	// processes; use [System.Close].
	ActorSystem *actor.ActorSystem
	// NamePrefix is prepended to process names in the ActorSystem, so that several systems can
	// share one ActorSystem.
	NamePrefix string
}

// System is a set of processes with their names and clock. A process belongs to one system; systems
// are independent of each other. Safe for concurrent use.
type System struct {
	mailbox    actor.MailboxProducer
	dispatcher Dispatcher
	resumer    Resumer // the dispatcher, if it is a Resumer
	clock      Clock
	log        *slog.Logger

	prefix   string
	bridge   atomic.Pointer[bridge] // nil until there is an ActorSystem
	bridging sync.Once

	lastID atomic.Uint64
	// slots holds empty channels for [System.newSlot]. Each system has its own, because a channel
	// can't leave the synctest bubble in which it was made.
	slots *sync.Pool

	// mu guards the fields below. Code that holds it may send a message, which takes the locks of
	// an inbox and of the dispatcher. It must not take any other lock.
	mu        sync.Mutex
	names     map[string]*PID
	processes list[*PID]
	lingering int
	closed    bool
	// emptied is closed when the system is closed and nothing in it is running.
	emptied chan struct{}
}

// NewSystem returns an empty system. It uses no goroutine until a process has work, and
// none after Close.
func NewSystem(o Options) *System {
	s := &System{
		clock:      o.Clock,
		log:        task.GuardLog(o.Logger),
		dispatcher: o.Dispatcher,
		prefix:     o.NamePrefix,
		names:      make(map[string]*PID),
		emptied:    make(chan struct{}),
		slots:      &sync.Pool{New: func() any { return make(slot, 1) }},
		// Proto.Actor's lock-free mailbox allocates for every message, but holds no memory when it
		// is empty. That suits us, because we only send wake-ups through it. The ring-buffer
		// mailbox would account for a quarter of an idle process's memory.
		mailbox: actor.UnboundedLockfree(),
	}
	if s.clock == nil {
		s.clock = RealClock{}
	}
	if s.dispatcher == nil {
		p := newPool()
		s.dispatcher = p
		// End the pool's goroutines if the system is dropped without being closed.
		runtime.AddCleanup(s, func(p *pool) { p.close() }, p)
	}
	s.resumer, _ = s.dispatcher.(Resumer)
	if o.ActorSystem != nil {
		s.bridge.Store(newBridge(s, o.ActorSystem))
	}
	return s
}

// Log returns the logger that was given in [Options], or one that discards everything.
func (s *System) Log() *slog.Logger { return s.log }

// queue is a process's mailbox in Proto.Actor.
type queue = actor.Mailbox

func (s *System) newQueue(p *PID) queue {
	q := s.mailbox()
	q.RegisterHandlers((*invoker)(p), s.dispatcher)
	q.Start()
	return q
}

// slot is a channel that tells a goroutine the outcome of a call or a start. Exactly one sender
// wins the right to use it, and sends once. So the waiter may put it back into System.slots when it
// has received that value, or has won the right itself: nothing can arrive in it after that.
type slot chan error

func (s *System) newSlot() slot { return s.slots.Get().(slot) }

// endPool ends the goroutines of the system's own dispatcher.
func (s *System) endPool() {
	if p, ok := s.dispatcher.(*pool); ok {
		p.close()
	}
}

// post puts a message into p's inbox unless p is dead.
func (p *PID) post(k kind, msg any) {
	if p.Alive() && p.inbox.put(item{k, msg}) {
		p.queue.PostUserMessage(wakeUp{})
	}
}

// wakeUp is the only message that mailboxes carry.
type wakeUp struct{}

// invoker is a PID with the methods that its Proto.Actor mailbox calls.
type invoker PID

var _ actor.MessageInvoker = (*invoker)(nil)

// InvokeSystemMessage is never called. Proto.Actor's system messages overtake ordinary ones, so we
// don't use them: exit signals must arrive in order with other messages.
func (i *invoker) InvokeSystemMessage(any) {}

// EscalateFailure is called by the mailbox if InvokeUserMessage panics, which would be a bug in
// this package.
func (i *invoker) EscalateFailure(reason, _ any) { (*PID)(i).exit(NewPanicError(reason)) }

// Whereis returns the living process registered under name, or nil. A nil *PID behaves
// like a dead process.
func (s *System) Whereis(name string) *PID {
	s.mu.Lock()
	defer s.mu.Unlock()
	holder := s.names[name]
	if !holder.Alive() {
		// A process is marked dead just before its name is freed, and others may already have seen
		// it die.
		return nil
	}
	return holder
}

// Processes returns the living processes in the order in which they were started.
func (s *System) Processes() []*PID {
	s.mu.Lock()
	defer s.mu.Unlock()
	alive := make([]*PID, 0, s.processes.n)
	for n := s.processes.first; n != nil; n = n.next {
		if n.item.Alive() {
			alive = append(alive, n.item)
		}
	}
	return alive
}

// Lingering returns the number of callbacks and goroutines of dead processes that are still
// running. Go cannot stop a goroutine from outside: if a killed process is in a callback, it counts
// here until the callback returns.
func (s *System) Lingering() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lingering
}

// Close kills every process, refuses further starts, and waits until nothing in the system is
// running, including goroutines started by [Context.Go]. If ctx ends first, it returns a
// *CloseError and may be called again. Do not call it from a process of the system. Close does not
// stop a supervision tree in order; stop its top supervisor first.
//
// If [PID.Stop] has asked a process to stop with a context that had already ended, as after a
// signal, Close first lets that stop run for up to 1 min. It does so even if ctx has already ended
// too.
//
// Close does not wait for subscribers of the EventStream. A subscriber may therefore call Close,
// and may receive the last events after Close has returned.
func (s *System) Close(ctx context.Context) error {
	s.finishStops(ctx)
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	// Oldest first: a supervisor that outlived its children would restart them.
	for _, p := range s.Processes() {
		p.exit(Killed)
	}
	s.mu.Lock()
	s.checkEmptied()
	s.mu.Unlock()
	defer s.endPool() // also if callbacks linger, because nobody may call Close again
	select {
	case <-s.emptied:
	case <-ctx.Done():
	}
	select {
	case <-s.emptied: // even if ctx has ended too
	default:
		return &CloseError{s.Lingering(), context.Cause(ctx)}
	}
	return nil
}

// register adds p to the system, registers its name if it has one, and starts it. Its first message
// is in the mailbox before anybody can find p by name, so nothing can overtake Init.
func (s *System) register(p *PID) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return ErrSystemClosed
	case !p.Alive():
		return p.reason // its starter has died
	case p.name != "":
		// If the holder is dead, its name is about to be freed anyway.
		if holder := s.names[p.name]; holder.Alive() {
			return &AlreadyStartedError{Name: p.name, PID: holder}
		}
		s.names[p.name] = p
	}
	s.processes.push(&p.place, p)
	p.post(ours, boot{})
	return nil
}

// freeName frees p's name, unless another process has it by now.
func (s *System) freeName(p *PID) {
	if p.name == "" {
		return
	}
	s.mu.Lock()
	if s.names[p.name] == p {
		delete(s.names, p.name)
	}
	s.mu.Unlock()
}

// unregister removes p from the system.
func (s *System) unregister(p *PID) {
	s.mu.Lock()
	s.processes.remove(&p.place)
	s.checkEmptied()
	s.mu.Unlock()
}

// addLingering adds n, which may be negative, to the number of callbacks and goroutines that have
// outlived their process.
func (s *System) addLingering(n int) {
	s.mu.Lock()
	s.lingering += n
	s.checkEmptied()
	s.mu.Unlock()
}

// checkEmptied wakes Close if nothing is left. Called with mu held.
func (s *System) checkEmptied() {
	if !s.closed || s.processes.n > 0 || s.lingering > 0 {
		return
	}
	select {
	case <-s.emptied:
	default:
		close(s.emptied)
	}
}

// Clock provides the time and timers of a system. The default is [RealClock]; actortest has one
// that is stepped by hand.
type Clock interface {
	Now() time.Time
	// AfterFunc calls f once, after d, in a goroutine of the clock's choice, but never before
	// AfterFunc has returned.
	AfterFunc(d time.Duration, f func()) Stopper
}

// Stopper stops a timer of a Clock.
type Stopper interface {
	// Stop cancels the timer and reports whether it did so before the timer fired.
	Stop() bool
}

// RealClock is the real time. Inside a testing/synctest bubble, it is the bubble's fake time.
type RealClock struct{}

// Now returns time.Now().
func (RealClock) Now() time.Time { return time.Now() }

// AfterFunc is time.AfterFunc.
func (RealClock) AfterFunc(d time.Duration, f func()) Stopper { return time.AfterFunc(d, f) }

// Resumer is a Dispatcher that lets only one goroutine run at a time and decides which one, as
// actortest.Simulation does. A Resumer also schedules the functions passed to [Context.Go].
//
// This package calls Resume whenever a goroutine has finished waiting for an answer or for a
// process to start. Resume blocks until that goroutine may continue. After any other kind of wait,
// a callback must call [Context.Resumed].
//
// The argument of Resume identifies the waiting process, or the waiting function that Go started,
// and is 0 for any other goroutine. Runs with the same schedule use the same IDs.
type Resumer interface {
	Dispatcher
	Resume(who uint64)
}

// Resumed blocks until the [Resumer] lets the calling callback continue, so that a simulation runs
// only one goroutine at a time. Call it right after waiting on something outside this package, such
// as a channel. Without a Resumer, it does nothing.
func (c *Context) Resumed() { c.self.sys.endWait(c.self.id) }

// endWait blocks the calling goroutine until the [Resumer], if there is one, lets it continue. Call
// it after every wait, such as the wait for a reply.
func (s *System) endWait(who uint64) {
	if s != nil && s.resumer != nil {
		s.resumer.Resume(who)
	}
}

// helperID wraps the context of a function that [Context.Go] starts in a simulation. It adds an ID,
// which identifies the function in calls to [Resumer.Resume].
type helperID struct {
	context.Context
	id uint64
}

type helperKey struct{}

func (h helperID) Value(key any) any {
	if key == (helperKey{}) {
		return h.id
	}
	return h.Context.Value(key)
}

// waiterOf returns the ID by which a [Resumer] knows the goroutine that is using ctx. That is the
// ID of a process, or of a function started by [Context.Go], or 0 for any other goroutine.
func waiterOf(ctx context.Context) uint64 {
	if p := callerOf(ctx); p != nil {
		return p.id
	}
	id, _ := ctx.Value(helperKey{}).(uint64)
	return id
}

// runHelper runs a function passed to [Context.Go] in a new goroutine. In a simulation, the
// dispatcher decides when it begins.
func (p *PID) runHelper(ctx context.Context, fn func(ctx context.Context) any) {
	if p.sys.resumer == nil {
		go p.help(ctx, fn)
		return
	}
	h := helperID{ctx, p.sys.lastID.Add(1)}
	p.sys.dispatcher.Schedule(func() { p.help(h, fn) }) //nolint:contextcheck // h is ctx, and tells who waits
}
