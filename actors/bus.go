package actors

import (
	"slices"
	"sync"
)

// Bus delivers typed events to all subscribers, in the same order to each. Publishing never blocks:
// a subscription that is read too slowly drops events and counts them. Use [Bus.Forward] to deliver
// every event to a process without loss. The zero Bus is ready to use, and a nil *Bus discards
// everything. Safe for concurrent use.
type Bus[T any] struct {
	mu   sync.Mutex
	subs []subscriber[T]
	// ended is set by [Bus.EndSubscriptions].
	ended bool
}

// subscriber takes an event without blocking. It is called with bus.mu held.
type subscriber[T any] interface{ deliver(T) }

// NewBus returns a bus without subscribers.
func NewBus[T any]() *Bus[T] { return &Bus[T]{} }

// Publish delivers an event to the current subscribers.
func (b *Bus[T]) Publish(event T) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range b.subs {
		s.deliver(event)
	}
}

func (b *Bus[T]) add(s subscriber[T]) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.subs = append(b.subs, s)
}

// remove unsubscribes s, and reports whether s was subscribed.
func (b *Bus[T]) remove(s subscriber[T]) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.subs, s)
	if i >= 0 {
		b.subs = slices.Delete(b.subs, i, i+1)
	}
	return i >= 0
}

// Subscription is a buffered channel of events.
type Subscription[T any] struct {
	bus     *Bus[T]
	c       chan T
	dropped uint64 // guarded by bus.mu
}

// Subscribe opens a subscription that buffers up to buffer unread events, at least one. Close it
// when done.
func (b *Bus[T]) Subscribe(buffer int) *Subscription[T] {
	s := &Subscription[T]{bus: b, c: make(chan T, max(buffer, 1))}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended {
		close(s.c)
	} else {
		b.subs = append(b.subs, s)
	}
	return s
}

// EndSubscriptions closes every [Subscription], including those that are opened later. A publisher
// calls it when it has stopped for good. It doesn't affect [Bus.Hear] and [Bus.Forward].
func (b *Bus[T]) EndSubscriptions() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
	b.subs = slices.DeleteFunc(b.subs, func(s subscriber[T]) bool {
		subscription, ok := s.(*Subscription[T])
		if ok {
			close(subscription.c)
		}
		return ok
	})
}

func (s *Subscription[T]) deliver(event T) {
	select {
	case s.c <- event:
	default:
		s.dropped++
	}
}

// C returns the channel of events. [Subscription.Close] and [Bus.EndSubscriptions] close the
// channel.
func (s *Subscription[T]) C() <-chan T { return s.c }

// Dropped returns the number of events lost because the buffer was full.
func (s *Subscription[T]) Dropped() uint64 {
	s.bus.mu.Lock()
	defer s.bus.mu.Unlock()
	return s.dropped
}

// Close ends the subscription. Buffered events can still be read. Closing twice is fine.
func (s *Subscription[T]) Close() {
	if s.bus.remove(s) {
		close(s.c)
	}
}

// Hear calls f with every event until cancel is called. f runs in the publisher's goroutine, so it
// must not block or use the bus.
func (b *Bus[T]) Hear(f func(T)) (cancel func()) {
	if b == nil {
		return func() {}
	}
	s := &listener[T]{f}
	b.add(s)
	return func() { b.remove(s) }
}

type listener[T any] struct{ callback func(T) }

func (l *listener[T]) deliver(event T) { l.callback(event) }

// forward is a subscriber that sends the events to a process as messages.
type forward[T any] struct {
	bus  *Bus[T]
	pid  *PID
	wrap func(T) any
	at   node[watcher]
}

// Forward sends every event to pid as a plain message, lossless and in order, until cancel is
// called or pid dies. A message sent before cancel may still arrive after it. wrap turns an event
// into the message, or drops it by returning nil; if wrap is nil, the event itself is the message.
// The publisher calls wrap, which must not block or use the bus. If wrap panics or calls
// runtime.Goexit, pid exits, as it would for a function passed to [Context.Go]. Goexit ends the
// publisher's goroutine too; Go has no way to stop that.
func (b *Bus[T]) Forward(pid *PID, wrap func(T) any) (cancel func()) {
	f := &forward[T]{bus: b, pid: pid, wrap: wrap}
	b.add(f)
	if !pid.watch(&f.at, f) {
		b.remove(f)
	}
	return func() {
		if b.remove(f) {
			pid.unwatch(&f.at)
		}
	}
}

func (f *forward[T]) deliver(event T) {
	if !f.pid.Alive() { // a dead process stays subscribed for a moment
		return
	}
	if f.wrap == nil {
		f.pid.Send(event)
		return
	}
	returned := false
	defer func() {
		if !returned {
			f.pid.post(ours, helperCrash{panicReason(recover())})
		}
	}()
	if msg := f.wrap(event); msg != nil {
		f.pid.Send(msg)
	}
	returned = true
}

func (f *forward[T]) handleDown(*PID, error) { f.bus.remove(f) }
