// Package web contains the code that this command's HTTP servers share: which requests they accept,
// and how they respond.
package web

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/connlimit"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// readTimeout bounds receiving a request; writeTimeout bounds sending an answer, or one
// line of a stream.
const (
	readTimeout  = 30 * time.Second
	writeTimeout = 30 * time.Second
)

// maxConns bounds the connections of a server. Each needs memory and a file descriptor before its
// peer has shown a token.
const maxConns = 256

// NewServer returns a server with timeouts and limits, so that slow or numerous clients cannot tie
// it up. A TLS handshake has the same timeout as a request's header.
func NewServer(handler http.Handler) *http.Server {
	server := &http.Server{
		Handler: handler, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: readTimeout, WriteTimeout: writeTimeout,
		IdleTimeout: time.Minute, MaxHeaderBytes: 16 << 10,
	}
	connlimit.Set(server, maxConns)
	return server
}

// Serve serves a TCP address until end is called, which does not wait for open requests. If serving
// fails before that, failed is called with the error. Serve uses TLS if the server has a TLSConfig.
func Serve(server *http.Server, listen string, failed func(err error)) (addr string, end func(), err error) {
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", listen)
	if err != nil {
		return "", func() {}, err
	}
	if server.TLSConfig != nil {
		listener = tls.NewListener(listener, server.TLSConfig)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			failed(err)
		}
	}()
	return listener.Addr().String(), func() {
		_ = server.Close() // requests still open do not matter now
		<-ended
	}, nil
}

// Extend moves the write deadline, so that the handler has the given time for its work, plus the
// usual time for sending the answer.
func Extend(w http.ResponseWriter, limit time.Duration) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(limit + writeTimeout)) // on failure the usual limit stays
}

// FieldError is a bad field in a request.
type FieldError struct {
	// Field says which field is bad: a path within the body, or the name of a header or parameter.
	// Value is the rejected value, or nil if the explanation in Why already quotes it.
	Field string
	Value any
	Why   string
}

func (e *FieldError) Error() string {
	if e.Value == nil {
		return e.Field + ": " + e.Why
	}
	return fmt.Sprintf("%s: %v: %s", e.Field, e.Value, e.Why)
}

// Callers says which callers a server accepts in addition to programs on this machine.
type Callers struct {
	// AnyHost accepts every Host header.
	AnyHost bool
	// OwnPage accepts requests from a page that was loaded from the server's own address.
	OwnPage bool
}

// Check guards against requests that another site's page could make a browser on this machine send.
// With the error, it returns the HTTP status to respond with.
//
// It checks the Host and Origin headers, which give away a page that has pointed its own domain
// name at this machine. It also requires request bodies to be JSON, which another site can't send
// without a CORS preflight.
func Check(r *http.Request, allowed Callers) (status int, err *FieldError) {
	origin, kind := r.Header.Get("Origin"), r.Header.Get("Content-Type")
	reads := r.Method == http.MethodGet || r.Method == http.MethodHead
	media, parameters, _ := mime.ParseMediaType(kind) // media is empty if that fails
	switch {
	case !allowed.AnyHost && !loopback.Is(r.Host):
		return http.StatusForbidden, &FieldError{"Host", r.Host, "is not this machine"}
	case origin != "" && !allowed.OwnPage:
		return http.StatusForbidden, &FieldError{"Origin", origin, "requests from browsers are refused"}
	case origin != "" && origin != "https://"+r.Host && (origin != "http://"+r.Host || r.TLS != nil): // a proxy may have terminated TLS
		return http.StatusForbidden, &FieldError{"Origin", origin, "cross-site requests are refused"}
	case reads, kind == "" && r.ContentLength == 0 && !strings.HasPrefix(r.UserAgent(), "Mozilla/"):
		// generated clients omit Content-Type if there is no body
	case media != "application/json" || !strings.EqualFold(cmp.Or(parameters["charset"], "utf-8"), "utf-8"):
		return http.StatusUnsupportedMediaType, &FieldError{"Content-Type", strconv.Quote(kind), "must be application/json"}
	}
	return http.StatusOK, nil
}

// Answer sends v as JSON.
func Answer(w http.ResponseWriter, status int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		// Only our own types get here, and all of them can be encoded.
		panic(err)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}
