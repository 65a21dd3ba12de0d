package actors

import "sync"

// inbox holds the messages of a process until the process handles them. Proto.Actor's mailbox is
// used only to schedule the process and to carry wake-ups, because its queues are unsuitable: they
// either never shrink after a burst or allocate for every message, they unpack some message types,
// and they treat a nil message as the end of the queue.
//
// The process takes all waiting messages at once, so senders and receiver contend for the lock only
// once per batch.
type inbox struct {
	mu     sync.Mutex
	in     []item
	taken  int  // size of the batch being handled
	awake  bool // a wake-up is on its way, or the process will check again before it becomes idle
	closed bool
}

// item is a message and its kind.
type item struct {
	kind kind
	msg  any
}

type kind uint8

const (
	plain  kind = iota // for HandleInfo
	casted             // for HandleCast
	called             // a *call, for HandleCall
	ours               // a message of this package, see handleOurs
)

// These limit how much spare capacity an inbox keeps, in messages: restRoom while the process is
// idle, and busyRoom while it is busy. Under heavy load, [inbox.take] lets the capacity exceed
// busyRoom.
const (
	restRoom = 16
	busyRoom = 1024
)

// put appends an item, unless the inbox is closed, and reports whether the process must
// be woken up.
func (b *inbox) put(it item) (wake bool) {
	b.mu.Lock()
	if !b.closed {
		b.in = append(b.in, it)
		wake = !b.awake
		b.awake = true
	}
	b.mu.Unlock()
	return wake
}

// take removes and returns all waiting items as one batch, oldest first. The caller passes in the
// previous batch, whose memory is reused for new items unless it is much larger than needed.
//
// If take returns no items, the process counts as idle, and the next put reports that it must be
// woken.
func (b *inbox) take(done []item) []item {
	clear(done)
	b.mu.Lock()
	batch := b.in
	b.taken = len(batch)
	if len(batch) > 0 {
		b.in = done[:0]
		if cap(done) > max(4*len(batch), busyRoom) {
			b.in = nil
		}
	} else {
		if cap(b.in) == 0 {
			b.in = done[:0]
		}
		if cap(b.in) > restRoom {
			b.in = nil
		}
		b.awake = false
	}
	b.mu.Unlock()
	return batch
}

// close drops all messages, present and future.
func (b *inbox) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed, b.in = true, nil
}

// size returns the number of waiting messages, including those of the current batch.
func (b *inbox) size() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.in) + b.taken
}
