package actors

import (
	"runtime"
	"sync"
)

// pool is the default dispatcher. No mailbox ever waits for another, because a goroutine is on its
// way for each mailbox that is scheduled. Two things make that cheaper than a go statement:
//
//   - A few goroutines are kept for reuse. A new goroutine starts with a small stack, and growing
//     that stack doubles the cost of getting from the mailbox to a callback.
//   - A goroutine that has finished with one mailbox takes the next one if it gets there first. The
//     goroutine that is on its way then stands in for a later mailbox. So two processes that talk
//     to each other rarely wake a goroutine.
type pool struct {
	// limit is how many goroutines may be idle.
	limit int

	mu    sync.Mutex
	queue []func()
	// coming counts the goroutines that have been started or woken, but have yet to look at the
	// queue. It is never less than the length of the queue.
	coming int
	// idle counts the goroutines that wait for wake.
	idle   int
	wake   sync.Cond
	closed bool
}

// defaultThroughput is Proto.Actor's default.
const defaultThroughput = 300

func newPool() *pool {
	p := &pool{limit: 2 * runtime.GOMAXPROCS(0)}
	p.wake.L = &p.mu
	return p
}

// Schedule implements Dispatcher.
func (p *pool) Schedule(fn func()) {
	p.mu.Lock()
	p.queue = append(p.queue, fn)
	if p.coming >= len(p.queue) {
		p.mu.Unlock()
		return
	}
	p.coming++
	if p.idle == 0 {
		p.mu.Unlock()
		go p.work()
		return
	}
	p.idle--
	p.wake.Signal()
	p.mu.Unlock()
}

// Throughput implements Dispatcher.
func (p *pool) Throughput() int { return defaultThroughput }

// work is the body of a pool goroutine. A function that calls runtime.Goexit does no harm, because
// no other function counts on a goroutine that is busy.
func (p *pool) work() {
	left := defaultThroughput
	for fn := p.next(true); fn != nil; fn = p.next(false) {
		fn()
		if left--; left == 0 { // like a busy mailbox, let timers and other goroutines run
			left = defaultThroughput
			runtime.Gosched()
		}
	}
}

// next waits for a function to run. It returns nil if there is none, and enough goroutines are idle
// or the pool is closed.
func (p *pool) next(isNew bool) func() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if isNew {
		p.coming--
	}
	for len(p.queue) == 0 {
		if p.closed || p.idle >= p.limit {
			p.queue = nil // it may have grown in a burst
			return nil
		}
		p.idle++
		p.wake.Wait()
		p.coming--
	}
	fn := p.queue[0]
	p.queue[0] = nil
	if len(p.queue) == 1 {
		p.queue = p.queue[:0] // keep the room
	} else {
		p.queue = p.queue[1:]
	}
	return fn
}

// close ends the idle goroutines, and the others once they are done.
func (p *pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.coming, p.idle = p.coming+p.idle, 0
	p.wake.Broadcast()
}
