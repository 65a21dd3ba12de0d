package serve

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

const (
	// maxBody bounds a request, in bytes, and maxPlan an admin's request with a plan: the largest bucket makes some 20 MiB.
	maxBody = 1 << 20
	maxPlan = 64 << 20
	// maxRequests limits the concurrent requests of each class of callers on one address.
	maxRequests = 64
)

// door rejects cross-site requests, and identifies the callers of all others. The routes check permissions.
type door struct {
	inside http.Handler
	// access has the tokens for TCP. It is nil on the unix socket, where the connection identifies the caller.
	access *atomic.Pointer[access]
	// anyHost accepts requests whose Host header names another machine.
	anyHost bool
	// room has an entry for each request in progress. Streams have their own quota because they last long, and admins have one so that readers can't lock
	// them out.
	room, streams, admins chan struct{}
}

// newDoor returns the door for one address. Each has its own quotas, so that callers over TCP cannot lock out those on the unix socket.
func newDoor(inside http.Handler) *door {
	return &door{
		inside: inside, room: make(chan struct{}, maxRequests), streams: make(chan struct{}, maxRequests), admins: make(chan struct{}, maxRequests),
	}
}

func (d *door) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := d.check(r); err != nil {
		refuse(w, err)
		return
	}
	if d.access != nil {
		if c, known := d.access.Load().caller(r); known {
			r = r.WithContext(withCaller(r.Context(), c))
		}
	}
	path, isAdmin := strings.TrimPrefix(r.URL.Path, client.Prefix), callerOf(r.Context()).role == admin
	share := d.room
	switch {
	case path == "/live", path == "/events" && r.URL.Query().Has("follow"):
		share = d.streams
	case isAdmin:
		share = d.admins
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
		limit *= 2 // the stored users alone may reach the usual limit
	}
	r.Body = http.MaxBytesReader(w, r.Body, limit)
	d.inside.ServeHTTP(w, r)
}

// check says why a request is refused, or nil. Over the unix socket the Host header does not matter, unless a browser has sent the
// request: ssh may have forwarded a port to the socket, where nobody needs a token, and any site can point its name at that port.
func (d *door) check(r *http.Request) *client.Problem {
	if status, err := web.Check(r, web.Callers{AnyHost: d.anyHost || d.access == nil && !fromBrowser(r), OwnPage: true}); err != nil {
		p := &client.Problem{Code: client.CodeForbidden, Text: err.Error(), Field: err.Field, Value: fmt.Sprint(err.Value)}
		if status == http.StatusUnsupportedMediaType {
			p.Code = client.CodeNotJSON
		}
		if err.Field == "Host" && d.access != nil {
			p.Text += "; behind a proxy, set control.anywhere: true"
		}
		return p
	}
	return nil
}

// fromBrowser reports whether a request over the unix socket may be a browser's. A script can change the User-Agent header, but not the port in Host, nor
// Connection. Programs have no reason to name a port.
func fromBrowser(r *http.Request) bool {
	_, port, _ := net.SplitHostPort(r.Host)
	return r.Header.Get("Origin") != "" || strings.HasPrefix(r.UserAgent(), "Mozilla/") ||
		port != "" && strings.EqualFold(r.Header.Get("Connection"), "keep-alive")
}

// work answers a request. in and out are the types of the two bodies, which a test compares with openapi.json; in is nil if there is none.
type work struct {
	do      func(ctx context.Context, r *http.Request) (any, error)
	in, out reflect.Type
}

// giving wraps a handler for requests without a body.
func giving[Out any](do func(ctx context.Context, r *http.Request) (Out, error)) work {
	return work{do: func(ctx context.Context, r *http.Request) (any, error) { return do(ctx, r) }, out: reflect.TypeFor[Out]()}
}

// reading wraps a handler for requests with a JSON body.
func reading[In, Out any](do func(ctx context.Context, r *http.Request, in In) (Out, error)) work {
	return work{in: reflect.TypeFor[In](), out: reflect.TypeFor[Out](), do: func(ctx context.Context, r *http.Request) (any, error) {
		in, err := read[In](r)
		if err != nil {
			return nil, err
		}
		return do(ctx, r, in)
	}}
}

// read decodes the JSON value in a request's body. A missing body counts as an empty object.
func read[T any](r *http.Request) (in T, err error) {
	defer func() {
		if body, audited := r.Body.(*notedBody); audited {
			body.understood = err == nil
			if _, hides := any(in).(fmt.Formatter); hides { // such types have a password
				body.start = fmt.Append(nil, in)
			}
		}
	}()
	decoder := json.NewDecoder(r.Body)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&in); errors.Is(err, io.EOF) {
		return in, nil
	} else if err != nil {
		return in, unreadable(err)
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return in, &client.Problem{Code: client.CodeBadRequest, Text: "body: there is something after the JSON value"}
	}
	return in, nil
}

// unreadable says why a body could not be decoded.
func unreadable(err error) error {
	var long *http.MaxBytesError
	if errors.As(err, &long) {
		return err
	}
	p := &client.Problem{Code: client.CodeBadRequest, Text: "body: " + err.Error()}
	var kind *json.UnmarshalTypeError
	if errors.As(err, &kind) {
		p.Field, p.Value = kind.Field, kind.Value
	}
	return p
}
