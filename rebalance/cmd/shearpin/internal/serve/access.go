package serve

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// role is the permission that a route requires. The zero value is the strictest, in case a route
// doesn't set one.
type role uint8

const (
	// admin may change things.
	admin role = iota
	// reader may read everything.
	reader
	// anybody needs no token.
	anybody
)

func (r role) String() string { return [...]string{"admin", "read", "none"}[r] }

// caller is the sender of a request.
type caller struct {
	// who is the name of a token, or the user of a process on this machine. Empty if unknown.
	who string
	// from is the caller's network address or, for a local caller, its process.
	from string
	role role
	// tokens is the set of tokens that authenticated the caller; nil on the unix socket.
	tokens *access
}

type callerKey struct{}

// callerOf returns who sent the request that ctx belongs to.
func callerOf(ctx context.Context) caller {
	c, known := ctx.Value(callerKey{}).(caller)
	if !known {
		c.role = anybody
	}
	return c
}

// withCaller adds the caller to the context of a connection to the unix socket, or of a request
// over TCP.
func withCaller(ctx context.Context, c caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// identifyPeer identifies the process at the other end of a unix socket. Only the socket's owner
// and root can connect.
func identifyPeer(ctx context.Context, conn net.Conn) context.Context {
	c, isUnix := conn.(*net.UnixConn)
	if !isUnix {
		return ctx
	}
	from := caller{who: "owner of the socket", from: "unix socket", role: admin}
	if uid, pid, ok := peer(c); ok {
		from.who, from.from = fmt.Sprintf("uid %d", uid), fmt.Sprintf("unix socket, pid %d", pid)
	}
	return withCaller(ctx, from)
}

// access holds the tokens and the TLS configuration of the TCP listener. It is replaced as a whole.
type access struct {
	callers []config.Caller
	tls     *tls.Config // nil without TLS
}

// loadAccess reads the tokens and the certificate of the TCP listener. The new tokens also apply to
// open connections. After an error, nothing changes.
func (m *Manager) loadAccess(c *config.Config) error {
	callers, err := c.Callers()
	if err != nil {
		return err
	}
	encrypt, err := c.ControlTLS(m.log)
	if err != nil {
		return err
	}
	if before := m.access.Load(); before != nil && (before.tls == nil) != (encrypt == nil) {
		return fmt.Errorf("%s: control.tls: switching TLS on or off requires a restart", c.Path)
	}
	m.access.Store(&access{callers, encrypt})
	return nil
}

// caller returns the owner of a request's token. The comparison takes constant time.
func (a *access) caller(r *http.Request) (found caller, known bool) {
	shown, isToken := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	digest := sha256.Sum256([]byte(shown))
	for _, c := range a.callers {
		if subtle.ConstantTimeCompare(digest[:], c.Digest[:]) == 1 && isToken {
			found, known = caller{who: c.Name, from: r.RemoteAddr, role: reader, tokens: a}, true
			if c.Role == config.Admin {
				found.role = admin
			}
		}
	}
	return found, known
}

// withTLS wraps listener in TLS if TLS is configured. New connections always get the latest
// certificate.
func (m *Manager) withTLS(listener net.Listener) net.Listener {
	if m.access.Load().tls == nil {
		return listener
	}
	return tls.NewListener(listener, &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"},
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return m.access.Load().tls.GetCertificate(hello)
		},
	})
}

// wrongTokenLog logs requests with a wrong token, which come from an attacker or from a program
// that somebody forgot to update. Such requests can arrive at any rate, so wrongTokenLog writes at
// most one line a minute.
type wrongTokenLog struct {
	mu    sync.Mutex
	next  time.Time
	count int
}

func (l *wrongTokenLog) record(log *slog.Logger, from string, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.count++
	if now.Before(l.next) {
		return
	}
	log.Warn("wrong_token", "from", from, "times", l.count)
	l.next, l.count = now.Add(time.Minute), 0
}

// serverLog receives an HTTP server's error log. It lowers TLS handshake errors to the debug level,
// because anybody who can reach the address could otherwise fill the log with them.
type serverLog struct{ slog.Handler }

func (l serverLog) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "http: TLS handshake error") {
		r.Level = slog.LevelDebug
	}
	if !l.Enabled(ctx, r.Level) {
		return nil
	}
	return l.Handler.Handle(ctx, r)
}

// requireRole wraps a handler so that it serves only callers with at least the needed role.
func (m *Manager) requireRole(needed role, next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch c := callerOf(r.Context()); {
		case c.role <= needed:
			next(w, r)
		case c.role == anybody:
			if r.Header.Get("Authorization") != "" {
				m.wrongTokens.record(m.log, r.RemoteAddr, time.Now())
			}
			w.Header().Set("WWW-Authenticate", "Bearer")
			w.Header().Set("Connection", "close") // free the connection, because their number is limited
			refuse(w, &client.Problem{Code: client.CodeUnauthorised, Text: "Authorization: the token is missing or wrong"})
		default:
			err := &client.Problem{
				Code: client.CodeForbidden, Text: fmt.Sprintf("the token %q has the role %s; this needs %s", c.who, c.role, needed),
			}
			m.audit(c, describe(r, nil), r.URL.Query().Get(client.ReasonKey), err)
			refuse(w, err)
		}
	}
}
