// Package transport connects managers and agents: by HTTP/2 with mutual TLS, or without TLS on
// loopback.
//
// A certificate carries its identity in a URI: shearpin:manager or shearpin:agent:n1. Certificates
// are signed by the cluster's own CA; host names are not checked. Both ends get their certificates
// from a function that is called for each connection, such as the Config of
// [github.com/shearpin/shearpin/dcp/kv.TLSFiles]. A nil function means no TLS.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/connlimit"
)

// A connection that has been idle for pingAfter is pinged, and closed unless the ping is answered
// within pingTimeout. TCP alone would keep a dead connection for minutes.
const (
	pingAfter   = 2 * time.Second
	pingTimeout = 3 * time.Second
)

// maxStreams is the maximum number of concurrent requests on a connection. It is high, because
// every vbucket move in progress may have a long-running request open.
const maxStreams = 4096

// maxConns is the maximum number of connections to an agent. A manager needs only a few.
const maxConns = 64

// maxHeader is the maximum size of a request's or response's header in bytes. Ours are small.
const maxHeader = 16 << 10

// handshakeTimeout is the timeout for opening a connection, including the TLS handshake. On the
// agent's side of the connection, the timeout covers only the TLS handshake.
const handshakeTimeout = 5 * time.Second

func protocol() (*http.HTTP2Config, *http.Protocols) {
	both := &http.Protocols{}
	both.SetHTTP2(true)
	both.SetUnencryptedHTTP2(true)
	return &http.HTTP2Config{
		MaxConcurrentStreams: maxStreams, StrictMaxConcurrentRequests: true,
		SendPingTimeout: pingAfter, PingTimeout: pingTimeout, WriteByteTimeout: pingAfter + pingTimeout,
	}, both
}

// Listen opens an agent's port. Without TLS it must be on a loopback address.
func Listen(ctx context.Context, addr string, peers func() (*tls.Config, error)) (net.Listener, error) {
	if peers == nil {
		resolved, err := net.ResolveTCPAddr("tcp", addr)
		if err != nil {
			return nil, err
		}
		if !isLocal(resolved) {
			return nil, &PlainError{Addr: addr}
		}
		addr = resolved.String()
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return Secure(listener, peers)
}

// Secure is [Listen] for an existing listener. It closes the listener if it returns an error.
func Secure(listener net.Listener, peers func() (*tls.Config, error)) (net.Listener, error) {
	switch {
	case peers != nil:
		return tls.NewListener(listener, serverTLS(peers)), nil
	case !isLocal(listener.Addr()):
		return nil, errors.Join(&PlainError{Addr: listener.Addr().String()}, listener.Close())
	}
	return listener, nil
}

// Server returns the server of an agent. Call its Serve with a listener from [Listen]. Requests
// have no timeout. Other agents may only send the requests that forAgents names.
func Server(h http.Handler, peers func() (*tls.Config, error), forAgents ...string) *http.Server {
	s := &http.Server{MaxHeaderBytes: maxHeader, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil && r.TLS.ServerName == fromAgent && !slices.Contains(forAgents, strings.TrimPrefix(r.URL.Path, "/v1/")) {
			http.Error(w, "only a manager may send this request", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})}
	s.HTTP2, s.Protocols = protocol()
	if peers != nil {
		// ReadHeaderTimeout is also the timeout of the TLS handshake. It is only set with TLS,
		// because without TLS some Go releases apply it to the whole connection.
		s.ReadHeaderTimeout = handshakeTimeout
		s.Protocols.SetUnencryptedHTTP2(false)
	}
	connlimit.Set(s, maxConns)
	return s
}

// PlainError means that an address can be reached from other machines, and so must not be used
// without TLS.
type PlainError struct{ Addr string }

func (e *PlainError) Error() string {
	return fmt.Sprintf("%s can be reached from other machines: managers and agents need certificates on such an address", e.Addr)
}

// isLocal reports whether only this machine can connect to or from an address.
func isLocal(addr net.Addr) bool {
	switch addr := addr.(type) {
	case *net.TCPAddr:
		return addr.IP.IsLoopback()
	case *net.UnixAddr:
		return true
	default:
		return addr != nil && addr.Network() == "pipe"
	}
}
