package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
)

// URL returns the URL of the agent request with the given name, such as "hello". The host name is a
// placeholder, so the URL only works with an HTTP client that [Client] has returned.
func URL(request string) string { return "http://agent/v1/" + request }

// Client returns a client for the agent of a node. The client uses a single connection, which dial
// opens on demand and reopens if it is lost. The URL's host is ignored. Requests have no timeouts
// except those of their contexts.
//
// CloseIdleConnections closes the connection as soon as it has no more requests.
func Client(node string, dial func(ctx context.Context) (net.Conn, error), peers func() (*tls.Config, error)) *http.Client {
	return &http.Client{
		Transport:     &roundTripper{node: node, dial: dial, peers: peers},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// Socket returns the path of the unix socket in an agent's address, such as
// unix:/run/shearpin/n1.sock.
func Socket(addr string) (path string, ok bool) { return strings.CutPrefix(addr, "unix:") }

// Dial connects to the agent at addr. A nil dial means a net.Dialer.
func Dial(ctx context.Context, dial func(ctx context.Context, network, addr string) (net.Conn, error), addr string) (net.Conn, error) {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	if path, ok := Socket(addr); ok {
		return dial(ctx, "unix", path)
	}
	return dial(ctx, "tcp", addr)
}

// RefusedError means that an agent did not accept our certificate.
type RefusedError struct {
	Node string
	Err  error
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("the agent of %s does not accept this manager's certificate: %v", e.Node, e.Err)
}

func (e *RefusedError) Unwrap() error { return e.Err }

// roundTripper is the connection to an agent. It avoids the pool of [http.Transport], which opens
// one connection for each request that arrives before the first is established.
type roundTripper struct {
	node  string
	dial  func(ctx context.Context) (net.Conn, error)
	peers func() (*tls.Config, error)

	mu sync.Mutex
	// current is the connection for new requests; nil if they need a new one.
	current *connection
}

// connection is a connection that may still be opening. conn and err are valid once done is closed.
type connection struct {
	done   chan struct{}
	cancel context.CancelFunc
	conn   *http.ClientConn
	err    error
	// refused is set if the agent has rejected our certificate. With TLS 1.3, the handshake
	// succeeds on our side first, and the rejection only arrives afterwards.
	refused atomic.Pointer[RefusedError]

	// c.waiting is the number of unanswered requests. c.retired is set once the connection must not
	// be used for new requests. Both are guarded by roundTripper.mu.
	waiting int
	retired bool
}

// RoundTrip implements [http.RoundTripper].
func (rt *roundTripper) RoundTrip(r *http.Request) (*http.Response, error) {
	c := rt.acquire() //nolint:contextcheck // the connection outlives the request
	defer rt.release(c)
	select {
	case <-c.done:
	case <-r.Context().Done():
		return nil, context.Cause(r.Context())
	}
	if c.err != nil {
		if refused := c.refused.Load(); refused != nil {
			return nil, refused
		}
		return nil, c.err
	}
	answer, err := c.conn.RoundTrip(r)
	if err == nil {
		return answer, nil
	}
	if refused := c.refused.Load(); refused != nil {
		err = refused
	}
	if c.conn.Available() == 0 { // it is closed, or accepts no further requests
		rt.retire(c)
	}
	return nil, err
}

// acquire returns the current connection, or starts to open one. Requests that arrive meanwhile
// share it.
func (rt *roundTripper) acquire() *connection {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if c := rt.current; c != nil && !c.hasEnded() {
		c.waiting++
		return c
	}
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	c := &connection{done: make(chan struct{}), cancel: cancel, waiting: 1}
	rt.current = c
	task.Start(func() (err error) {
		settings := http.Transport{
			DialContext:        func(ctx context.Context, _, _ string) (net.Conn, error) { return rt.open(ctx, c) },
			DisableCompression: true, MaxResponseHeaderBytes: maxHeader,
		}
		settings.HTTP2, settings.Protocols = protocol()
		c.conn, err = settings.NewClientConn(ctx, "http", "agent:1") // open has already set up TLS
		return err
	}, func(err error) {
		defer cancel()
		c.err = err
		close(c.done)
		if c.err == nil {
			c.conn.SetStateHook(func(*http.ClientConn) { rt.closeIfIdle(c) })
		}
		rt.closeIfIdle(c)
	})
	return c
}

func (c *connection) hasEnded() bool {
	select {
	case <-c.done:
		return c.err != nil || c.conn.Err() != nil
	default:
		return false
	}
}

func (rt *roundTripper) release(c *connection) {
	rt.mu.Lock()
	c.waiting--
	rt.mu.Unlock()
	rt.closeIfIdle(c)
}

// retire stops new requests from using c.
func (rt *roundTripper) retire(c *connection) {
	rt.mu.Lock()
	c.retired = true
	if rt.current == c {
		rt.current = nil
	}
	rt.mu.Unlock()
	rt.closeIfIdle(c)
}

// closeIfIdle closes c if it is retired and has no more requests.
func (rt *roundTripper) closeIfIdle(c *connection) {
	rt.mu.Lock()
	idle := c.retired && c.waiting == 0
	rt.mu.Unlock()
	if !idle {
		return
	}
	c.cancel()
	select {
	case <-c.done:
		if c.err == nil && c.conn.InFlight() == 0 { // InFlight includes answers whose bodies are still being read
			_ = c.conn.Close()
		}
	default:
	}
}

// CloseIdleConnections is called by [http.Client.CloseIdleConnections].
func (rt *roundTripper) CloseIdleConnections() {
	rt.mu.Lock()
	c := rt.current
	rt.mu.Unlock()
	if c != nil {
		rt.retire(c)
	}
}

// open opens a secure connection: one that uses TLS, or a plain one that stays on this machine.
func (rt *roundTripper) open(ctx context.Context, c *connection) (net.Conn, error) {
	if rt.peers == nil {
		conn, err := rt.dial(ctx)
		if err == nil && !isLocal(conn.RemoteAddr()) {
			return nil, errors.Join(&PlainError{Addr: conn.RemoteAddr().String()}, conn.Close()) // nothing was sent
		}
		return conn, err
	}
	config, err := clientTLS(rt.node, rt.peers)
	if err != nil {
		return nil, err
	}
	conn, err := rt.dial(ctx)
	if err != nil {
		return nil, err
	}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, withLikelyCause(err)
	}
	return &refusalWatcher{Conn: secure, node: rt.node, refused: &c.refused}, nil
}

// withLikelyCause adds a hint to the error of a failed TLS handshake, if it looks as if the agent
// doesn't use TLS. Such an agent takes the handshake for a malformed request, and closes the
// connection.
func withLikelyCause(err error) error {
	var broken *net.OpError
	hungUp := errors.Is(err, io.EOF) || (errors.As(err, &broken) && broken.Op == "read" && !broken.Timeout())
	if hungUp || errors.As(err, new(tls.RecordHeaderError)) {
		return fmt.Errorf("the agent may have no TLS certificates configured (peer_tls): %w", err)
	}
	return err
}

// alertTimeout limits the read that follows a failed write. That read looks for a TLS alert that
// says why the other end has closed the connection. The timeout is short, because any alert is
// already in the receive buffer.
const alertTimeout = 100 * time.Millisecond

// refusalWatcher wraps a TLS connection to an agent, to notice when the agent rejects our
// certificate. If the agent sends a TLS alert, the watcher stores it as a [RefusedError].
type refusalWatcher struct {
	net.Conn
	node    string
	refused *atomic.Pointer[RefusedError]
}

func (w *refusalWatcher) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		w.refused.Store(&RefusedError{Node: w.node, Err: err})
	}
	return n, err
}

func (w *refusalWatcher) Write(p []byte) (int, error) {
	n, err := w.Conn.Write(p)
	if err != nil { // the other end has closed the connection, and may have sent the reason
		_ = w.SetReadDeadline(time.Now().Add(alertTimeout))
		_, _ = w.Read(make([]byte, 1))
	}
	return n, err
}
