// Package lateconn delays what a connection sends, as TCP does: in order, and also after Close
// unless SetLinger(0) was called.
package lateconn

import (
	"bytes"
	"net"
	"sync"
	"time"
)

// New returns a connection on which each write takes at least as long to arrive as delay says.
func New(to net.Conn, delay func(sent []byte) time.Duration) net.Conn {
	c := &conn{Conn: to, delay: delay, delivered: make(chan struct{}), discarded: make(chan struct{})}
	close(c.delivered)
	return c
}

type conn struct {
	net.Conn
	delay     func([]byte) time.Duration
	discarded chan struct{}

	mu sync.Mutex
	// delivered is closed when everything that was written so far has arrived or was discarded.
	delivered        chan struct{}
	closed, discards bool
}

// enqueue calls f after everything earlier. The caller holds mu.
func (c *conn) enqueue(f func()) {
	earlier, done := c.delivered, make(chan struct{})
	c.delivered = done
	go func() {
		defer close(done)
		<-earlier
		f()
	}()
}

func (c *conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	due, sent := time.After(c.delay(p)), bytes.Clone(p)
	c.enqueue(func() {
		select {
		case <-due:
			_, _ = c.Conn.Write(sent) // the reader notices a broken connection
		case <-c.discarded:
		}
	})
	return len(p), nil
}

// Read hides the deadline with which Close interrupts it, or a reader might try again for ever.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	return n, err
}

// SetWriteDeadline has nothing to do, because Write never blocks.
func (*conn) SetWriteDeadline(time.Time) error { return nil }

func (c *conn) SetLinger(seconds int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.discards = seconds == 0
	return nil
}

func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	c.closed = true
	if c.discards {
		defer close(c.discarded)
		return c.Conn.Close()
	}
	c.enqueue(func() { _ = c.Conn.Close() })
	return c.SetReadDeadline(time.Now())
}
