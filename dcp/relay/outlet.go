package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// outlet is the writing end of a socket. Two goroutines write to it. One forwards the frames from
// the other socket, and the other writes the frames from [Relay.Inject] when there is no traffic to
// forward.
//
// A writer holds the outlet's write lock, and only releases it between frames. Whoever acquires the
// lock first writes any injected frames, so that heavy traffic can't starve them.
type outlet struct {
	side    Side
	conn    net.Conn
	socket  net.Conn      // the destination: conn, or the socket under batched
	batched *recordSocket // nil unless conn is TLS over UnderTLS
	records bool          // other TLS: conn takes a record at a time, and is unusable after a write timeout
	stall   time.Duration
	limit   int

	writeLock chan struct{} // a channel, because it serves waiters in order
	signal    chan struct{} // wakes writeInjected

	accepted atomic.Uint64 // bytes that the socket has accepted

	// Guarded by writeLock.
	deadline time.Time
	spare    []byte

	mu       sync.Mutex
	queue    []byte // injected frames that no writer has taken yet
	inFlight int    // injected bytes that a writer has taken but the socket has not accepted
	stopped  bool
}

// keepQueue is the largest injection queue, in bytes, that is kept for reuse.
const keepQueue = 4 << 10

func newOutlet(side Side, conn net.Conn, stall time.Duration, limit int) *outlet {
	socket, batched := conn, recordSocketOf(conn)
	if batched != nil {
		socket = batched.hold()
	}
	_, records := socket.(*tls.Conn)
	return &outlet{
		side: side, conn: conn, socket: socket, batched: batched, records: records, stall: stall, limit: limit,
		writeLock: make(chan struct{}, 1), signal: make(chan struct{}, 1),
	}
}

func (o *outlet) inject(frames []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.stopped:
		return ErrStopped
	case len(o.queue)+o.inFlight+len(frames) > o.limit:
		return ErrInjectFull
	}
	o.queue = append(o.queue, frames...)
	select {
	case o.signal <- struct{}{}:
	default:
	}
	return nil
}

// hasInjected reports whether injected frames are waiting for the write lock.
func (o *outlet) hasInjected() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.queue) > 0
}

// unwritten is the number of injected bytes that the socket has not accepted.
func (o *outlet) unwritten() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.queue) + o.inFlight
}

// close closes the socket without blocking. With TLS it closes the underlying socket first, so that
// the close_notify alert cannot block on a peer that does not read.
func (o *outlet) close() {
	o.mu.Lock()
	o.stopped = true
	o.queue = nil
	o.mu.Unlock()
	if under, ok := o.conn.(interface{ NetConn() net.Conn }); ok {
		_ = under.NetConn().Close()
	}
	_ = o.conn.Close()
}

// writeInjected writes injected frames as they come, until ctx ends or the socket fails.
func (o *outlet) writeInjected(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-o.signal:
		}
		if err := o.takeWatched(ctx); err != nil {
			return err
		}
		o.give()
	}
}

// take acquires the write lock and writes the injected frames. If it returns an error, the caller
// does not hold the write lock.
func (o *outlet) take(ctx context.Context) error {
	select {
	case o.writeLock <- struct{}{}:
		return o.drainOrGive()
	default:
	}
	select {
	case o.writeLock <- struct{}{}:
		return o.drainOrGive()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// takeWatched acquires the write lock like take, but fails with [ErrStalled] if nothing is written
// to the socket for the whole stall timeout. Write deadlines don't cover this wait, because the
// lock's holder may be blocked on reading the rest of a frame from the other socket.
func (o *outlet) takeWatched(ctx context.Context) error {
	select {
	case o.writeLock <- struct{}{}:
		return o.drainOrGive()
	default:
	}
	ticker := time.NewTicker(o.stall / 8)
	defer ticker.Stop()
	accepted, waiting := o.accepted.Load(), time.Now()
	for {
		select {
		case o.writeLock <- struct{}{}:
			return o.drainOrGive()
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ticker.C:
		}
		if now := o.accepted.Load(); now != accepted {
			accepted, waiting = now, time.Now()
		} else if time.Since(waiting) >= o.stall {
			return &Failure{Side: o.side, Err: ErrStalled}
		}
	}
}

// drainOrGive must be called right after acquiring the write lock. It writes the queued injected
// frames, and releases the lock if that fails.
func (o *outlet) drainOrGive() error {
	if err := o.drain(); err != nil {
		o.give()
		return err
	}
	return nil
}

// give releases the write lock.
func (o *outlet) give() { <-o.writeLock }

// drain writes all injected frames. The caller holds o.writeLock.
func (o *outlet) drain() error {
	for {
		o.mu.Lock()
		frames := o.queue
		if len(frames) == 0 {
			o.mu.Unlock()
			return nil
		}
		o.queue, o.inFlight = o.spare, len(frames)
		o.mu.Unlock()
		err := o.write(frames)
		o.spare = nil
		if cap(frames) <= keepQueue {
			o.spare = frames[:0]
		}
		o.mu.Lock()
		o.inFlight = 0
		o.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

// tlsRecord is the largest write to a TLS connection, in bytes: one record.
const tlsRecord = 16 << 10

// write writes all of b, or returns a *[Failure]. The caller has the write lock.
func (o *outlet) write(b []byte) error {
	if o.batched == nil {
		return o.send(b)
	}
	class := classFor(min(len(b), tlsBatch) * 17 / 16) // with the overhead of the records
	space := takeBuffer(class)
	defer giveBuffer(class, space)
	for piece := range slices.Chunk(b, tlsBatch) {
		records, err := o.batched.encrypt(o.conn, piece, space)
		if err != nil {
			return &Failure{Side: o.side, Err: err}
		}
		if err := o.send(records); err != nil {
			return err
		}
	}
	return nil
}

// send writes all of b to the socket.
func (o *outlet) send(b []byte) error {
	w := o.begin()
	for len(b) > 0 {
		piece := b
		if o.records {
			piece = b[:min(len(b), tlsRecord)]
		}
		if err := w.arm(); err != nil {
			return err
		}
		n, err := o.socket.Write(piece)
		b = b[n:]
		if err := w.judge(n, err); err != nil {
			return err
		}
	}
	return nil
}

// stallWatch detects a socket that stops accepting bytes during a series of writes.
type stallWatch struct {
	o            *outlet
	now, waiting time.Time // waiting: when the last byte was accepted
}

func (o *outlet) begin() stallWatch {
	now := time.Now()
	return stallWatch{o: o, now: now, waiting: now}
}

// arm sets the deadline for the next write. The deadline is normally much shorter than the stall
// timeout, so that a blocked write returns regularly and [stallWatch.judge] can check for progress.
//
// Setting a deadline is costly, so arm keeps the current one while enough time remains.
func (w *stallWatch) arm() error {
	o := w.o
	span := o.stall / 8
	limit := w.waiting.Add(o.stall)
	left := o.deadline.Sub(w.now)
	switch {
	case o.records && left >= o.stall:
		return nil
	case o.records:
		// With TLS but without [UnderTLS], a write that times out breaks the connection. So instead
		// of a short deadline, set one that covers the whole stall timeout.
		o.deadline = limit.Add(span)
	case left >= span/2 && !o.deadline.After(limit):
		return nil
	default:
		o.deadline = w.now.Add(span)
		if limit.Before(o.deadline) {
			o.deadline = limit
		}
	}
	if err := o.conn.SetWriteDeadline(o.deadline); err != nil {
		return &Failure{Side: o.side, Err: err}
	}
	return nil
}

// judge is called after each write, with the write's results. It returns a *[Failure] if the write
// has failed or the socket has accepted nothing for the whole stall timeout. Otherwise the caller
// may keep writing, even after a deadline error.
func (w *stallWatch) judge(n int, err error) error {
	w.o.accepted.Add(uint64(n))
	switch {
	case err == nil:
		if w.o.records {
			w.now = time.Now()
			w.waiting = w.now
		}
		return nil
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return &Failure{Side: w.o.side, Err: err}
	}
	w.now = time.Now()
	switch {
	case w.o.records:
		return &Failure{Side: w.o.side, Err: ErrStalled}
	case n > 0:
		w.waiting = w.now
	case w.now.Sub(w.waiting) >= w.o.stall:
		return &Failure{Side: w.o.side, Err: ErrStalled}
	}
	return nil
}
