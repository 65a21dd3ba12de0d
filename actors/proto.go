package actors

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"sync"

	"github.com/asynkron/protoactor-go/actor"
)

// This file implements the bridge, which makes the processes of a [System] visible in a Proto.Actor
// ActorSystem. A system that never uses an ActorSystem has no bridge, and only pays for an atomic
// load on each start and exit.

// ActorSystem returns the Proto.Actor system that was given in [Options]. If none was given, the
// first call creates one, which takes a few milliseconds and 3 MB of memory.
func (s *System) ActorSystem() *actor.ActorSystem { return s.ensureBridge().actors }

// Actor returns the address of this incarnation in the system's [System.ActorSystem], even after
// its death; nil for a nil PID. See the package documentation for what can be sent to it.
func (p *PID) Actor() *actor.PID {
	if p == nil {
		return nil
	}
	b := p.sys.ensureBridge()
	b.expose(p)
	return b.actors.NewLocalPID(b.idOf(p))
}

// Crashed appears on the EventStream when a process that had started has exited abnormally, as
// defined by [IsNormal].
type Crashed struct {
	PID    *PID
	Reason error
}

// Publish puts an event on the EventStream of [System.ActorSystem]. It does nothing if s has no
// ActorSystem.
//
// Publish doesn't wait: a dedicated goroutine delivers the events of s in order. If subscribers
// fall 65,536 events behind, newer events are dropped, and the loss is logged.
func Publish[T any](s *System, event T) {
	if b := s.bridge.Load(); b != nil {
		b.publish(event)
	}
}

type bridge struct {
	sys    *System
	actors *actor.ActorSystem
	shared *sharedState
	// root is a context without the middleware that the program may have given to actors.Root.
	root *actor.RootContext
	// id sets the addresses of this system's processes apart from those of other systems.
	id string
	// Answers and events use separate queues, so that an event subscriber can wait for an answer.
	// If the answer queue is full, further answers become dead letters.
	answers, events outbox

	// mu guards the fields below. If a process's lock is needed too, take mu first.
	mu       sync.Mutex
	adapters map[*PID]*adapter
	// names maps each name to its adapters. An old incarnation may still have its adapter when the
	// next one starts.
	names map[string][]*adapter
}

// maxQueued bounds an outbox.
const maxQueued = 1 << 16

func newBridge(s *System, actors *actor.ActorSystem) *bridge {
	shared := sharedIn(actors)
	return &bridge{
		sys: s, actors: actors, shared: shared, root: actor.NewRootContext(actors, nil), id: shared.nextID(),
		answers: outbox{log: s.log, overflow: "answers_dropped"}, events: outbox{log: s.log, overflow: "events_dropped"},
		adapters: map[*PID]*adapter{}, names: map[string][]*adapter{},
	}
}

// ensureBridge returns the system's bridge, creating it on first use.
func (s *System) ensureBridge() *bridge {
	s.bridging.Do(func() {
		if s.bridge.Load() != nil {
			return
		}
		b := newBridge(s, actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger {
			return slog.New(redactingHandler{s.log.Handler()})
		})))
		s.bridge.Store(b)
		for _, p := range s.Processes() {
			p.announce()
		}
	})
	return s.bridge.Load()
}

// redactingHandler keeps the content of messages out of Proto.Actor's log, because it
// may be secret.
type redactingHandler struct{ slog.Handler }

func (h redactingHandler) Handle(ctx context.Context, record slog.Record) error {
	if record.Message != "[DeadLetter]" {
		return h.Handler.Handle(ctx, record)
	}
	shown := slog.NewRecord(record.Time, record.Level, record.Message, record.PC)
	record.Attrs(func(attr slog.Attr) bool {
		if attr.Key == "message" && attr.Value.Kind() != slog.KindLogValuer {
			attr = typeAttr(attr.Value.Any())
		}
		shown.AddAttrs(attr)
		return true
	})
	return h.Handler.Handle(ctx, shown)
}

// announce registers p's name in the ActorSystem, if the system has one. It returns false if the
// name is already taken in the ActorSystem.
func (p *PID) announce() bool {
	b := p.sys.bridge.Load()
	return b == nil || p.name == "" || b.expose(p) != nil || !p.Alive()
}

func (b *bridge) idOf(p *PID) string { return p.Kind() + b.id + "." + strconv.FormatUint(p.id, 10) }

// expose gives a process an address in the ActorSystem, unless it already has one, and returns the
// adapter that receives messages at that address. It returns nil if the process is dead, or if
// something else in the ActorSystem has its name.
func (b *bridge) expose(p *PID) *adapter {
	b.mu.Lock()
	defer b.mu.Unlock()
	if a := b.adapters[p]; a != nil {
		return a
	}
	registry, a := b.actors.ProcessRegistry, &adapter{bridge: b, process: p}
	if !p.watch(&a.at, a) {
		b.shared.record(b.idOf(p), p.Reason())
		return nil
	}
	if p.name != "" {
		if _, free := registry.Add(&alias{bridge: b, name: p.name}, b.sys.prefix+p.name); !free && b.names[p.name] == nil {
			p.unwatch(&a.at)
			return nil
		}
		b.names[p.name] = append(b.names[p.name], a)
	}
	registry.Add(a, b.idOf(p))
	b.adapters[p] = a
	return a
}

// withdraw removes a process's address from the ActorSystem. It returns false if the address had
// already been removed. It first records the exit reason, so that [ExitReason] has it by the time
// that a watcher asks.
func (b *bridge) withdraw(a *adapter, reason error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	p, registry := a.process, b.actors.ProcessRegistry
	if b.adapters[p] != a {
		return false
	}
	delete(b.adapters, p)
	b.shared.record(b.idOf(p), reason)
	registry.Remove(b.actors.NewLocalPID(b.idOf(p)))
	if p.name == "" {
		return true
	}
	if taken := new(AlreadyStartedError); !errors.As(reason, &taken) || taken.Name != p.name { // skip a process that failed to get the name
		b.shared.record(b.sys.prefix+p.name, reason)
	}
	b.names[p.name] = slices.DeleteFunc(b.names[p.name], func(other *adapter) bool { return other == a })
	if len(b.names[p.name]) == 0 {
		delete(b.names, p.name)
		registry.Remove(b.actors.NewLocalPID(b.sys.prefix + p.name))
	}
	return true
}

func (b *bridge) publish(event any) { b.events.add(func() { b.actors.EventStream.Publish(event) }) }

// deadLetter publishes a message that can't be delivered. It may be called with locks held.
func (b *bridge) deadLetter(to *actor.PID, msg any) {
	b.events.add(func() { b.actors.DeadLetter.SendUserMessage(to, msg) })
}

// handleDied is called for each exit. It publishes a Crashed event if the exit was abnormal and the
// system is not closing.
func (b *bridge) handleDied(p *PID) {
	b.sys.mu.Lock()
	closing := b.sys.closed
	b.sys.mu.Unlock()
	if !IsNormal(p.reason) && !closing {
		b.publish(Crashed{p, p.reason})
	}
}

// process finds the receiver of a message, which may be the dead letter process.
func (b *bridge) process(pid *actor.PID) actor.Process {
	process, _ := b.actors.ProcessRegistry.Get(pid)
	return process
}

// outbox runs queued functions in order, in a goroutine that exists only while there are functions
// to run. The functions call application code, which may block or panic, and so must not run under
// our locks or in the middle of a process's exit.
type outbox struct {
	log *slog.Logger
	// overflow is the message to log after functions have been dropped from a full queue.
	overflow string

	mu      sync.Mutex
	queue   []func()
	dropped int
	running bool
}

// add queues f, or reports false if the queue is full.
func (o *outbox) add(f func()) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.queue) >= maxQueued {
		o.dropped++
		return false
	}
	o.push(f)
	return true
}

// force queues f even if the queue is full. It is used for the message that ends a watch,
// Terminated or Unwatch, because that message must not be lost. There is only one such message for
// each watch, so the queue can't grow without bound.
func (o *outbox) force(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.push(f)
}

func (o *outbox) push(f func()) {
	o.queue = append(o.queue, f)
	if !o.running {
		o.running = true
		go o.run()
	}
}

func (o *outbox) run() {
	returned := false
	defer func() {
		if !returned {
			o.log.Warn("subscriber_crashed", slog.String("part", "process"), slog.Any("err", panicReason(recover())))
			go o.run()
		}
	}()
	for f := o.next(); f != nil; f = o.next() {
		f()
	}
	returned = true
}

func (o *outbox) next() (f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.queue) > 0 {
		f = o.queue[0]
		o.queue[0] = nil
		o.queue = o.queue[1:]
		return f
	}
	if dropped := o.dropped; dropped > 0 {
		o.dropped = 0
		return func() { o.log.Warn(o.overflow, slog.String("part", "process"), slog.Int("events", dropped)) } //nolint:sloglint // one of two constants
	}
	o.queue, o.running = nil, false
	return nil
}
