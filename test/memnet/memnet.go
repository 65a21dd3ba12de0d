// Package memnet is an in-memory network for tests. It works in the virtual time of
// testing/synctest, and its connections can be slow, stall and break.
package memnet

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// window is how many bytes may be in transit in one direction of a connection.
const window = 256 << 10

// Observer is the name of a dialer whose connections have no latency.
const Observer = "observer"

// Network connects dialers with listeners, by address. A dialer has a name, so that a fault can
// affect only its connections.
type Network struct {
	mu        sync.Mutex
	latency   time.Duration // from 0 to this, random for each write
	rng       *rand.Rand
	listeners map[string]*listener
	conns     map[*conn]struct{}
	// closed are the addresses that a dialer cannot reach, by dialer; stalled those with a stalled
	// connection.
	closed  map[[2]string]bool
	stalled map[[2]string]bool
	// rejected has the errors with which a firewall answers the attempts to connect on a route.
	rejected map[[2]string]error
	// slow are the routes on which the dialer receives slowly, and slowOut those on
	// which it sends slowly.
	slow, slowOut map[[2]string]bool
}

// New returns a network that delays each write by a random time up to latency.
func New(seed uint64, latency time.Duration) *Network {
	return &Network{
		latency: latency, rng: rand.New(rand.NewPCG(seed, 1)), listeners: map[string]*listener{},
		conns: map[*conn]struct{}{}, closed: map[[2]string]bool{}, stalled: map[[2]string]bool{},
		slow: map[[2]string]bool{}, slowOut: map[[2]string]bool{}, rejected: map[[2]string]error{},
	}
}

type address string

func (address) Network() string  { return "pipe" } // no other machine can be at the end of it
func (a address) String() string { return string(a) }

// Listen returns a listener for an address, replacing any earlier listener.
func (n *Network) Listen(addr string) net.Listener {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := &listener{network: n, addr: addr, arrived: make(chan net.Conn), gone: make(chan struct{})}
	n.listeners[addr] = l
	return l
}

// Forward hands the connections of a real socket to the listener with the same address, and returns
// the error of the socket's Accept. No fault affects these connections. They are closed if nothing
// listens, or if done is closed before they are accepted.
func (n *Network) Forward(socket net.Listener, done <-chan struct{}) error {
	for {
		c, err := socket.Accept()
		if err != nil {
			return err
		}
		n.mu.Lock()
		l := n.listeners[socket.Addr().String()]
		n.mu.Unlock()
		if l != nil {
			select {
			case l.arrived <- c:
				continue
			case <-l.gone:
			case <-done:
			}
		}
		c.Close()
	}
}

// Dialer returns a dial function for the dialer named who.
func (n *Network) Dialer(who string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, _, addr string) (net.Conn, error) {
		n.mu.Lock()
		l, way := n.listeners[addr], [2]string{who, addr}
		if rejection := n.rejected[way]; l == nil || n.closed[way] || rejection != nil {
			n.mu.Unlock()
			return nil, &net.OpError{Op: "dial", Net: "memnet", Addr: address(addr), Err: cmp.Or[error](rejection, syscall.ECONNREFUSED)}
		}
		late := n.late
		if who == Observer {
			late = time.Now
		}
		present, back := newHalf(late), newHalf(late)
		ours := &conn{network: n, way: way, in: back, out: present, local: address(who), remote: address(addr)}
		theirs := &conn{network: n, way: way, in: present, out: back, local: address(addr), remote: address(who)}
		n.conns[ours] = struct{}{}
		if n.stalled[way] {
			ours.stall(true)
		}
		back.slowDown(n.slow[way])
		present.slowDown(n.slowOut[way])
		n.mu.Unlock()
		select {
		case l.arrived <- theirs:
			return ours, nil
		case <-l.gone:
			_ = ours.Close()
			return nil, &net.OpError{Op: "dial", Net: "memnet", Addr: address(addr), Err: syscall.ECONNREFUSED}
		case <-ctx.Done():
			_ = ours.Close()
			return nil, context.Cause(ctx)
		}
	}
}

// late is when something sent now arrives.
func (n *Network) late() time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Add(time.Duration(n.rng.Int64N(int64(n.latency) + 1)))
}

// SetLatency changes the latency of [New], also for open connections.
func (n *Network) SetLatency(latency time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.latency = latency
}

// Reset breaks all connections from who to an address.
func (n *Network) Reset(who, addr string) {
	for _, c := range n.between(who, addr) {
		c.reset()
	}
}

// Forbid resets the connections from who to addr, and refuses new ones until it is called with
// forbidden set to false.
func (n *Network) Forbid(who, addr string, forbidden bool) {
	n.mu.Lock()
	n.closed[[2]string{who, addr}] = forbidden
	n.mu.Unlock()
	if forbidden {
		n.Reset(who, addr)
	}
}

// Reject makes new connections from who to addr fail with an error, until it is called with nil. It
// leaves open connections alone.
func (n *Network) Reject(who, addr string, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rejected[[2]string{who, addr}] = err
}

// Stall holds up all data between who and addr until it is called with stalled set to false.
func (n *Network) Stall(who, addr string, stalled bool) {
	n.mu.Lock()
	n.stalled[[2]string{who, addr}] = stalled
	n.mu.Unlock()
	for _, c := range n.between(who, addr) {
		c.stall(stalled)
	}
}

// Slow halves the speed at which who receives from addr, until it is called with slow set to false.
// Data keeps arriving, but falls further and further behind: what is sent after 10 s arrives after
// 20 s.
func (n *Network) Slow(who, addr string, slow bool) {
	n.mu.Lock()
	n.slow[[2]string{who, addr}] = slow
	n.mu.Unlock()
	for _, c := range n.between(who, addr) {
		c.in.slowDown(slow)
	}
}

// SlowSending is like [Network.Slow], for the data that the dialer named who sends to addr.
func (n *Network) SlowSending(who, addr string, slow bool) {
	n.mu.Lock()
	n.slowOut[[2]string{who, addr}] = slow
	n.mu.Unlock()
	for _, c := range n.between(who, addr) {
		c.out.slowDown(slow)
	}
}

// Lose holds up the data of the open connections from who to addr forever, like a firewall that has
// dropped their state. New connections work.
func (n *Network) Lose(who, addr string) {
	for _, c := range n.between(who, addr) {
		c.stall(true)
	}
}

// Connections counts the connections that who has open to an address.
func (n *Network) Connections(who, addr string) int { return len(n.between(who, addr)) }

func (n *Network) between(who, addr string) (found []*conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c.way == [2]string{who, addr} {
			found = append(found, c)
		}
	}
	return found
}

type listener struct {
	network *Network
	addr    string
	arrived chan net.Conn
	gone    chan struct{}
	once    sync.Once
}

func (l *listener) Addr() net.Addr { return address(l.addr) }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.arrived:
		return c, nil
	case <-l.gone:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	err := net.ErrClosed
	l.once.Do(func() {
		close(l.gone)
		err = nil
	})
	return err
}

// conn is one end of a connection. The network keeps the dialer's.
type conn struct {
	network       *Network
	way           [2]string
	in, out       *half
	local, remote address
}

func (c *conn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }
func (c *conn) LocalAddr() net.Addr         { return c.local }
func (c *conn) RemoteAddr() net.Addr        { return c.remote }

func (c *conn) Close() error {
	c.network.mu.Lock()
	delete(c.network.conns, c)
	c.network.mu.Unlock()
	c.in.change(func(h *half) { h.unread = true })
	c.out.change(func(h *half) { h.finished = true })
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.change(func(h *half) { h.readBy = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.change(func(h *half) { h.writeBy = t })
	return nil
}

func (c *conn) reset() {
	for _, h := range []*half{c.in, c.out} {
		h.change(func(h *half) { h.broken = true })
	}
}

func (c *conn) stall(stalled bool) {
	for _, h := range []*half{c.in, c.out} {
		h.change(func(h *half) { h.stalled = stalled })
	}
}

// half is one direction of a connection.
type half struct {
	late func() time.Time

	mu      sync.Mutex
	changed *sync.Cond
	pieces  []piece
	size    int
	// finished: the writer has closed; unread: the reader has closed; broken: reset.
	finished, unread, broken, stalled bool
	readBy, writeBy                   time.Time
	// slowSince is zero at full speed.
	slowSince time.Time
}

// piece is the data of one write.
type piece struct {
	bytes []byte
	at    time.Time
}

func newHalf(late func() time.Time) *half {
	h := &half{late: late}
	h.changed = sync.NewCond(&h.mu)
	return h
}

func (h *half) change(f func(*half)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f(h)
	h.changed.Broadcast()
}

func (h *half) slowDown(slow bool) {
	h.change(func(h *half) {
		switch {
		case slow == !h.slowSince.IsZero():
		case slow:
			h.slowSince = time.Now()
		default:
			h.slowSince = time.Time{}
			for i := range h.pieces {
				h.pieces[i].at = time.Now()
			}
		}
	})
}

// wait waits for a change, or until the first of the times; the caller holds the lock.
func (h *half) wait(until ...time.Time) {
	for _, t := range until {
		if !t.IsZero() {
			timer := time.AfterFunc(time.Until(t), func() { h.change(func(*half) {}) })
			defer timer.Stop()
		}
	}
	h.changed.Wait()
}

func passed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func (h *half) read(b []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		var next time.Time
		switch {
		case h.unread:
			return 0, net.ErrClosed
		case h.broken:
			return 0, syscall.ECONNRESET
		case passed(h.readBy):
			return 0, os.ErrDeadlineExceeded
		case h.stalled:
		case len(h.pieces) > 0 && passed(h.pieces[0].at):
			n := copy(b, h.pieces[0].bytes)
			if h.pieces[0].bytes = h.pieces[0].bytes[n:]; len(h.pieces[0].bytes) == 0 {
				h.pieces = h.pieces[1:]
			}
			h.size -= n
			h.changed.Broadcast()
			return n, nil
		case len(h.pieces) > 0:
			next = h.pieces[0].at
		case h.finished:
			return 0, io.EOF
		}
		h.wait(h.readBy, next)
	}
}

func (h *half) write(b []byte) (int, error) {
	at := h.late()
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		switch {
		case h.finished:
			return 0, net.ErrClosed
		case h.broken, h.unread:
			return 0, syscall.EPIPE
		case passed(h.writeBy):
			return 0, os.ErrDeadlineExceeded
		case h.size > 0 && h.size+len(b) > window:
			h.wait(h.writeBy)
			continue
		}
		if !h.slowSince.IsZero() {
			at = at.Add(time.Since(h.slowSince))
		}
		if n := len(h.pieces); n > 0 && at.Before(h.pieces[n-1].at) {
			at = h.pieces[n-1].at // keep the order
		}
		h.pieces = append(h.pieces, piece{append([]byte(nil), b...), at})
		h.size += len(b)
		h.changed.Broadcast()
		return len(b), nil
	}
}
