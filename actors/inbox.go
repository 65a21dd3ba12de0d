package actors

import (
	"slices"
	"sync"
)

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
	taken  int32 // size of the batch being handled
	awake  bool  // a wake-up is on its way, or the process will check again before it becomes idle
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

// spares holds cleared buffers of the sizes in spareSizes. Without them, a process that gets its
// messages in bursts would grow a new buffer for each burst. The garbage collector empties them.
var (
	spareSizes = [...]int{4 * restRoom, 16 * restRoom, busyRoom}
	spares     [len(spareSizes)]sync.Pool
)

// grow returns the items of a full buffer in a spare one that is larger. It leaves small and huge
// buffers to append.
func grow(full []item) []item {
	class := slices.IndexFunc(spareSizes[:], func(size int) bool { return size > len(full) })
	if len(full) < restRoom || class < 0 {
		return full
	}
	larger, ok := spares[class].Get().(*[]item)
	if !ok {
		larger = new(make([]item, 0, spareSizes[class]))
	}
	items := append(*larger, full...)
	clear(full)
	recycle(full)
	return items
}

// recycle offers a buffer to other inboxes. The caller has cleared it, and never uses it again.
func recycle(buffer []item) {
	if class := slices.Index(spareSizes[:], cap(buffer)); class >= 0 {
		spares[class].Put(new(buffer[:0]))
	}
}

// put appends an item, unless the inbox is closed, and reports whether the process must
// be woken up.
func (b *inbox) put(it item) (wake bool) {
	b.mu.Lock()
	if !b.closed {
		if len(b.in) == cap(b.in) {
			b.in = grow(b.in)
		}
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
	b.taken = int32(len(batch))
	if len(batch) > 0 {
		b.in = done[:0]
		if cap(done) > max(4*len(batch), busyRoom) {
			b.in = nil
		}
	} else {
		batch = nil
		b.rest(done)
	}
	b.mu.Unlock()
	return batch
}

// rest marks the process as idle. Of its two empty buffers, it keeps at most one, which is small.
func (b *inbox) rest(done []item) {
	b.awake = false
	if cap(b.in) > restRoom {
		recycle(b.in)
		b.in = nil
	}
	if cap(done) > restRoom {
		recycle(done)
	} else if cap(done) > cap(b.in) {
		b.in = done[:0]
	}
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
	return len(b.in) + int(b.taken)
}
