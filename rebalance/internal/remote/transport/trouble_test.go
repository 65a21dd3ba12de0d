package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// wire is a network between a manager and an agent, in memory: time does not pass while
// anybody works.
type wire struct {
	accepted chan net.Conn
	closed   chan struct{}
	once     sync.Once

	mu sync.Mutex
	// conns are the manager's ends. broken is the error of a dial, nil if it works.
	conns  []*breakableConn
	broken error
}

// breakableConn is a connection that can fall silent: the writes of both ends are lost.
type breakableConn struct {
	net.Conn
	cut atomic.Bool
}

func (c *breakableConn) Write(p []byte) (int, error) {
	if c.cut.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *breakableConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil || !c.cut.Load() {
			return n, err
		}
	}
}

func newWire() *wire { return &wire{accepted: make(chan net.Conn), closed: make(chan struct{})} }

func (w *wire) Accept() (net.Conn, error) {
	select {
	case conn := <-w.accepted:
		return conn, nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

func (w *wire) Close() error {
	w.once.Do(func() { close(w.closed) })
	return nil
}

func (w *wire) Addr() net.Addr { return &net.UnixAddr{} }

func (w *wire) dial(ctx context.Context) (net.Conn, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.broken != nil {
		return nil, w.broken
	}
	near, far := net.Pipe()
	select {
	case w.accepted <- far:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	w.conns = append(w.conns, &breakableConn{Conn: near})
	return w.conns[len(w.conns)-1], nil
}

// serve runs an agent until stop is called.
func (w *wire) serve(h http.Handler) (stop func()) {
	server := Server(h, nil)
	server.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelWarn)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = server.Serve(w)
	}()
	return func() {
		_ = server.Close()
		<-ended
	}
}

// later calls f in a goroutine and returns a channel for its answer.
func later(f func() (string, error)) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := f()
		done <- err
	}()
	return done
}

func TestHourLongRequestDoesNotTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWire()
		defer w.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			select {
			case <-time.After(time.Hour):
			case <-r.Context().Done():
				assert.Fail(t, "cut off")
			}
		}))()
		client := Client("n1", w.dial, nil)
		defer client.CloseIdleConnections()
		_, err := say(t, client, "take your time")
		require.NoError(t, err)
		assert.Len(t, w.conns, 1)
	})
}

// On loopback nobody has to show a certificate, and a connection may be silent for ever.
func TestIdleConnectionsDoNotLockOutManagers(t *testing.T) {
	peers := issued(t, []string{"m1"}, []string{"n1"})
	for name, c := range map[string]struct{ manager, agent func() (*tls.Config, error) }{
		"with TLS": {peers("manager-m1"), peers("agent-n1")}, "on loopback": {},
	} {
		t.Run(name, func(t *testing.T) {
			dial, dialled := agent(t, echo, c.agent)
			commanding := Client("n1", dial, c.manager)
			defer commanding.CloseIdleConnections()
			_, err := say(t, commanding, "hello")
			require.NoError(t, err)
			var silent []net.Conn
			for range maxConns {
				conn, err := dial(t.Context())
				require.NoError(t, err)
				defer conn.Close()
				silent = append(silent, conn)
			}
			require.NoError(t, silent[0].SetReadDeadline(time.Now().Add(time.Minute)))
			_, err = silent[0].Read(make([]byte, 1))
			require.NotErrorIs(t, err, os.ErrDeadlineExceeded, "the first has to make room")
			next := Client("n1", dial, c.manager)
			defer next.CloseIdleConnections()
			for _, manager := range []*http.Client{commanding, next} {
				_, err = say(t, manager, "hello")
				require.NoError(t, err)
			}
			assert.Len(t, silent, int(dialled.Load())-2, "nobody had to connect again")
		})
	}
}

func TestADeadConnectionIsNoticedAtBothEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWire()
		gone := make(chan time.Duration, 2)
		defer w.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			begin := time.Now()
			<-r.Context().Done()
			gone <- time.Since(begin)
		}))()
		client := Client("n1", w.dial, nil)
		defer client.CloseIdleConnections()
		begin := time.Now()
		asked := later(func() (string, error) { return say(t, client, "hello") })
		synctest.Wait()
		w.conns[0].cut.Store(true)
		require.Error(t, <-asked)
		assert.LessOrEqual(t, time.Since(begin), pingAfter+pingTimeout)
		assert.LessOrEqual(t, <-gone, pingAfter+pingTimeout)

		asked = later(func() (string, error) { return say(t, client, "hello again") })
		synctest.Wait()
		assert.Len(t, w.conns, 2, "the next request has a connection of its own")
		_ = w.conns[1].Close()
		require.Error(t, <-asked)
		<-gone
	})
}

func TestConcurrentRequestsShareConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const all = 300 // more than most servers allow by themselves
		w := newWire()
		var waiting sync.WaitGroup
		waiting.Add(all)
		defer w.serve(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			waiting.Done()
			waiting.Wait()
		}))()
		client := Client("n1", w.dial, nil)
		defer client.CloseIdleConnections()
		var asked []<-chan error
		for range all {
			asked = append(asked, later(func() (string, error) { return say(t, client, "hello") }))
		}
		for _, one := range asked {
			require.NoError(t, <-one)
		}
		assert.Len(t, w.conns, 1)
	})
}

func TestAnAgentThatCannotBeReachedIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWire()
		w.broken = errors.New("no route")
		defer w.serve(echo)()
		client := Client("n1", w.dial, nil)
		defer client.CloseIdleConnections()
		for range 3 {
			_, err := say(t, client, "hello")
			require.ErrorIs(t, err, w.broken)
		}
		w.broken = nil
		_, err := say(t, client, "hello")
		require.NoError(t, err)
	})
}

func TestACancelledRequestDoesNotEndTheDialForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWire() // nobody accepts yet
		client := Client("n1", w.dial, nil)
		defer client.CloseIdleConnections()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		first := later(func() (string, error) { return sayIn(ctx, client, "hello") })
		second := later(func() (string, error) { return say(t, client, "hello") })
		require.ErrorIs(t, <-first, context.DeadlineExceeded)
		defer w.serve(echo)()
		require.NoError(t, <-second)
	})
}

func TestRequestToUnresponsiveAgentTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWire()
		go func() {
			conn, _ := w.Accept()
			_, _ = io.Copy(io.Discard, conn)
		}()
		client := Client("n1", w.dial, nil)
		defer client.CloseIdleConnections()
		begin := time.Now()
		_, err := say(t, client, "hello")
		require.Error(t, err)
		assert.LessOrEqual(t, time.Since(begin), handshakeTimeout+pingAfter+pingTimeout)
	})
}

func TestClosingAConnectionWaitsForItsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWire()
		goOn := make(chan struct{})
		defer w.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			<-goOn
			echo(w, r)
		}))()
		client := Client("n1", w.dial, nil)
		asked := later(func() (string, error) { return say(t, client, "hello") })
		synctest.Wait()
		client.CloseIdleConnections()
		synctest.Wait()
		_, err := w.conns[0].Write(nil)
		require.NoError(t, err)
		close(goOn)
		require.NoError(t, <-asked)
		synctest.Wait()
		_, err = w.conns[0].Write([]byte{0})
		require.ErrorIs(t, err, io.ErrClosedPipe)
	})
}

func TestRemoteConnectionsRequireTLS(t *testing.T) {
	for _, addr := range []string{":0", "0.0.0.0:0", "[::]:0", "192.0.2.1:0"} {
		_, err := Listen(t.Context(), addr, nil)
		var plain *PlainError
		require.ErrorAs(t, err, &plain, addr)
	}
	client := Client("n1", func(context.Context) (net.Conn, error) {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = far.Close() })
		return farAway{near}, nil
	}, nil)
	_, err := client.Post(URL("hello"), "", strings.NewReader("secret")) //nolint:bodyclose // there is no answer
	var plain *PlainError
	require.ErrorAs(t, err, &plain)
}

// farAway is a connection to another machine.
type farAway struct{ net.Conn }

func (farAway) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 11299} }

// An agent that is shutting down takes no new requests, but finishes the running ones.
func TestStoppingAgentDoesNotBlockItsSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, next := newWire(), newWire()
		at := old
		goOn := make(chan struct{})
		first := Server(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-goOn }), nil)
		ended := make(chan error, 2)
		go func() { ended <- first.Serve(old) }()
		client := Client("n1", func(ctx context.Context) (net.Conn, error) { return at.dial(ctx) }, nil)
		defer client.CloseIdleConnections()
		long := later(func() (string, error) { return say(t, client, "a long one") })
		synctest.Wait()
		go func() { ended <- first.Shutdown(context.WithoutCancel(t.Context())) }()
		synctest.Wait()

		at = next
		defer next.serve(echo)()
		_, err := say(t, client, "too late for the old one")
		require.Error(t, err)
		heard, err := say(t, client, "once more")
		require.NoError(t, err)
		assert.Equal(t, "once more", heard)
		close(goOn)
		require.NoError(t, <-long)
		require.ErrorIs(t, <-ended, http.ErrServerClosed)
		require.NoError(t, <-ended)
	})
}

func TestClosingAConnectionCancelsAnAbandonedDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := Client("n1", newWire().dial, nil) // nobody ever accepts
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		begin := time.Now()
		_, err := sayIn(ctx, client, "hello")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		client.CloseIdleConnections()
		synctest.Wait()
		assert.Equal(t, time.Second, time.Since(begin))
	})
}
