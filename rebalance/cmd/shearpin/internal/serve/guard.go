package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

const (
	// maxBody bounds a request's body, in bytes. maxPlan bounds an admin's request with a plan,
	// which takes some 20 MiB for the largest bucket.
	maxBody = 1 << 20
	maxPlan = 64 << 20
	// maxRequests limits the concurrent requests of each class of callers on one address.
	maxRequests = 64
)

// guard rejects cross-site requests, and identifies the callers of all others. The routes check
// permissions.
type guard struct {
	listener net.Listener
	next     http.Handler
	// access holds the tokens for TCP. It is nil on the unix socket, where the connection
	// identifies the caller.
	access *atomic.Pointer[access]
	// anyHost accepts requests whose Host header names another machine.
	anyHost bool
	// These semaphores limit the requests in progress. Streams have their own quota because they
	// last long, and admins have one so that readers can't lock them out.
	requests, streams, admins chan struct{}
}

// newGuard returns the guard for one listener. Each has its own quotas, so that callers over TCP
// cannot lock out those on the unix socket.
func newGuard(listener net.Listener, next http.Handler) *guard {
	return &guard{
		listener: listener, next: next,
		requests: make(chan struct{}, maxRequests), streams: make(chan struct{}, maxRequests), admins: make(chan struct{}, maxRequests),
	}
}

func (g *guard) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := g.check(r); err != nil {
		refuse(w, err)
		return
	}
	if g.access != nil {
		if c, known := g.access.Load().caller(r); known {
			r = r.WithContext(withCaller(r.Context(), c))
		}
	}
	path, isAdmin := strings.TrimPrefix(r.URL.Path, client.Prefix), callerOf(r.Context()).role == admin
	share := g.requests
	switch {
	case path == "/live", path == "/events" && r.URL.Query().Has("follow"):
		share = g.streams
	case isAdmin:
		share = g.admins
	}
	select {
	case share <- struct{}{}:
		defer func() { <-share }()
	default:
		refuse(w, &client.Problem{Code: client.CodeBusy, Text: "too many requests at the same time"})
		return
	}
	limit := int64(maxBody)
	if isAdmin && (path == "/rebalances" || path == "/plan") {
		limit = maxPlan
	} else if isAdmin && path == "/users" && r.Method == http.MethodPatch {
		// This request restores all users from a backup. The users' records alone may reach the
		// usual limit on a body's size, so double that limit.
		limit *= 2
	}
	r.Body = http.MaxBytesReader(w, r.Body, limit)
	g.next.ServeHTTP(w, r)
}

// check returns the reason for refusing r, or nil.
//
// On the unix socket, it only checks the Host header if the request comes from a browser. A browser
// can reach the socket through a port that ssh forwards. The socket requires no token, so without
// the check any web site could use the API by pointing its own domain name at that port.
func (g *guard) check(r *http.Request) *client.Problem {
	if status, err := web.Check(r, web.Callers{AnyHost: g.anyHost || (g.access == nil && !fromBrowser(r)), OwnPage: true}); err != nil {
		p := &client.Problem{Code: client.CodeForbidden, Text: err.Error(), Field: err.Field, Value: fmt.Sprint(err.Value)}
		if status == http.StatusUnsupportedMediaType {
			p.Code = client.CodeNotJSON
		}
		if err.Field == "Host" && g.access != nil {
			p.Text += "; behind a proxy, set control.anywhere: true"
		}
		return p
	}
	return nil
}

// fromBrowser reports whether a request on the unix socket may come from a browser, which can reach
// the socket through a forwarded TCP port.
func fromBrowser(r *http.Request) bool {
	_, port, _ := net.SplitHostPort(r.Host)
	// A page's script can change User-Agent. But browsers also send "Connection: keep-alive" and a
	// port in the Host header, which scripts can't change. Other clients of a unix socket have no
	// reason to name a port.
	return r.Header.Get("Origin") != "" || strings.HasPrefix(r.UserAgent(), "Mozilla/") ||
		(port != "" && strings.EqualFold(r.Header.Get("Connection"), "keep-alive"))
}

// closeListeners closes listeners that have not been served yet.
func closeListeners(guards []*guard) {
	for _, g := range guards {
		_ = g.listener.Close()
	}
}

// listen opens the listeners of the control API. Connections queue until they are served.
func (m *Manager) listen(ctx context.Context) (all []*guard, err error) {
	handler := m.handler()
	c := m.config.Control
	if c.Socket != "" {
		listener, err := listenSocket(ctx, m.config.Resolve(c.Socket))
		if err != nil {
			return all, err
		}
		m.background.Go(func() { listener.keep(m.life, m.log) })
		all = append(all, newGuard(listener, handler))
	}
	if c.Listen != "" {
		if err := m.loadAccess(m.config); err != nil {
			return all, err
		}
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", c.Listen)
		if err != nil {
			return all, fmt.Errorf("control: %w", err)
		}
		tcp := newGuard(m.withTLS(listener), handler)
		tcp.access, tcp.anyHost = &m.access, c.Anywhere || c.TLS != nil
		all, m.addr = append(all, tcp), listener.Addr().String()
	}
	return all, nil
}

// serve serves the listeners until the manager closes.
func (m *Manager) serve(guards []*guard) {
	for _, g := range guards {
		server := web.NewServer(g)
		server.ErrorLog = slog.NewLogLogger(serverLog{m.log.Handler()}, slog.LevelWarn)
		server.BaseContext = func(net.Listener) context.Context { return m.life }
		server.ConnContext = identifyPeer
		m.servers = append(m.servers, server)
		m.background.Go(func() {
			if err := server.Serve(g.listener); !errors.Is(err, http.ErrServerClosed) {
				m.fail(fmt.Errorf("control: %w", err))
			}
		})
	}
}
