package interop

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/support/realtime"
)

// link is the network in front of a node. It can hang: connections stay open, and new ones are
// accepted, but nothing passes any more. That concerns managers only. Clients use another route, so
// they may go on writing to a node that its manager has lost.
type link struct {
	t        testing.TB
	addr, to string
	all      sync.WaitGroup
	// in leads to the node, and out away from it.
	in, out wire

	mu       sync.Mutex
	listener net.Listener
	open     map[net.Conn]bool
	// passes is closed while traffic passes.
	passes chan struct{}
	// latency is how long each piece of data takes.
	latency time.Duration
	over    bool
}

func newLink(t testing.TB, to string) *link {
	t.Helper()
	return newLinkAt(t, freeAddress(t), to)
}

func newLinkAt(t testing.TB, addr, to string) *link {
	t.Helper()
	l := &link{t: t, addr: addr, to: to, open: map[net.Conn]bool{}, passes: make(chan struct{})}
	close(l.passes)
	t.Cleanup(func() {
		l.mu.Lock()
		l.over = true
		for conn := range l.open {
			_ = conn.Close()
		}
		l.mu.Unlock()
		l.release()
		l.refuse()
		l.all.Wait()
	})
	l.accept()
	return l
}

// accept lets connections in: the node listens.
func (l *link) accept() {
	l.t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", l.addr)
	require.NoError(l.t, err)
	l.mu.Lock()
	l.listener = listener
	l.mu.Unlock()
	l.all.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			l.all.Go(func() { l.carry(near) })
		}
	})
}

// refuse rejects all connections, as if the node had exited.
func (l *link) refuse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.listener != nil {
		assert.NoError(l.t, l.listener.Close())
		l.listener = nil
	}
}

func (l *link) hang() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.passes = make(chan struct{})
}

func (l *link) setLatency(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latency = d
}

// release ends the hang, and also delivers the data that was held back.
func (l *link) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-l.passes:
	default:
		close(l.passes)
	}
}

func (l *link) keep(conn net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.over {
		_ = conn.Close()
		return false
	}
	l.open[conn] = true
	return true
}

func (l *link) drop(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = conn.Close()
	delete(l.open, conn)
}

// carry serves one connection. The first thing that anybody sends is a HELLO with their name.
func (l *link) carry(near net.Conn) {
	if !l.keep(near) {
		return
	}
	defer l.drop(near)
	first := make([]byte, 4<<10)
	n, err := near.Read(first)
	if err != nil {
		return
	}
	client := bytes.Contains(first[:n], []byte("gocb")) && !bytes.Contains(first[:n], []byte(distantSDK))
	if !client {
		l.wait()
	}
	far, err := (&net.Dialer{Timeout: testTimeout}).DialContext(context.Background(), "tcp", l.to)
	if err != nil || !l.keep(far) {
		return
	}
	defer l.drop(far)
	var toFar, toNear io.WriteCloser = far, near
	if !client && l.in.slowness != nil {
		realtime.Latency(l.in.slowness().delay) // TCP's handshake
		toFar, toNear = l.in.before(far), l.out.before(near)
	}
	if _, err := toFar.Write(first[:n]); err != nil {
		return
	}
	var back sync.WaitGroup
	back.Go(func() { l.copy(toNear, far, client) })
	l.copy(toFar, near, client)
	back.Wait()
}

func (l *link) wait() {
	l.mu.Lock()
	passes, latency := l.passes, l.latency
	l.mu.Unlock()
	<-passes
	realtime.Latency(latency)
}

// copy forwards data from one end, and closes both at the end of input.
func (l *link) copy(to io.WriteCloser, from net.Conn, client bool) {
	defer func() { _, _ = to.Close(), from.Close() }()
	chunk := make([]byte, 64<<10)
	for {
		n, err := from.Read(chunk)
		if !client {
			l.wait()
		}
		if n > 0 {
			if _, err := to.Write(chunk[:n]); err != nil {
				return
			}
		}
		if err != nil {
			return
		}
	}
}

// Connections through a link that hangs stay open, and continue afterwards.
func TestConnectionsSurviveHangingLink(t *testing.T) {
	server, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = server.Close() })
	go func() {
		for {
			conn, err := server.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(conn, conn) }()
		}
	}()
	l := newLink(t, server.Addr().String())
	output := func(conn net.Conn, text string, within time.Duration) error {
		_, err := conn.Write([]byte(text))
		require.NoError(t, err)
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(within)))
		echo := make([]byte, len(text))
		_, err = io.ReadFull(conn, echo)
		return err
	}
	dial := func() net.Conn {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", l.addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	manager, client := dial(), dial()
	require.NoError(t, output(manager, "manager", testTimeout))
	require.NoError(t, output(client, "gocb", testTimeout))
	l.hang()
	require.Error(t, output(manager, "held", 50*time.Millisecond))
	require.Error(t, output(dial(), "new", 50*time.Millisecond))
	require.NoError(t, output(client, "free", testTimeout))
	l.release()
	require.NoError(t, output(manager, "", testTimeout))
	echo := make([]byte, 4)
	require.NoError(t, manager.SetReadDeadline(time.Now().Add(testTimeout)))
	_, err = io.ReadFull(manager, echo)
	require.NoError(t, err)
	require.Equal(t, "held", string(echo))
}

// distantSDK is the user agent of an SDK that links treat like any other connection.
const distantSDK = "distant"
