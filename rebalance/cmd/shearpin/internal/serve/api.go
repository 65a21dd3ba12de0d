package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/page"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/util/strictjson"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const (
	// quick is the timeout for requests that need no node.
	quick = 10 * time.Second
	// long is the timeout for requests that have to wait for the KV nodes.
	long = client.Longest
)

type route struct {
	// pattern is an http.ServeMux pattern.
	pattern string
	// role is the role that callers need.
	role role
	// json is the route's handler. It must finish within timeout, and its result is sent with the
	// HTTP code in status. If the response isn't a single JSON value, the handler goes in the field
	// serve instead.
	json    jsonHandler
	timeout time.Duration
	status  int
	serve   http.HandlerFunc
}

// routes lists all paths; openapi.json describes them. Every request that changes state goes
// through change or create: only admins may do it, and it is audited.
func (m *Manager) routes() []route {
	api := func(method, path string, needed role, timeout time.Duration, status int, w jsonHandler) route {
		return route{pattern: method + " " + client.Prefix + path, role: needed, json: w, timeout: timeout, status: status}
	}
	// ask builds a route for a read-only request that has a body, or takes a long time.
	ask := func(method, path string, timeout time.Duration, w jsonHandler) route {
		return api(method, path, reader, timeout, http.StatusOK, w)
	}
	get := func(path string, w jsonHandler) route { return ask("GET", path, quick, w) }
	change := func(method, path string, timeout time.Duration, w jsonHandler) route {
		return api(method, path, admin, timeout, http.StatusOK, w)
	}
	create := func(path string, timeout time.Duration, w jsonHandler) route {
		return api("POST", path, admin, timeout, http.StatusCreated, w)
	}
	stream := func(path string, needed role, serve http.HandlerFunc) route {
		return route{pattern: "GET " + client.Prefix + path, role: needed, serve: serve}
	}
	metrics := promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
	return []route{
		{pattern: "GET /healthz", role: anybody, json: withoutBody(healthz), timeout: quick, status: http.StatusOK},
		{pattern: "GET /readyz", role: anybody, json: withoutBody(m.readyz), timeout: 2 * time.Second, status: http.StatusOK},
		{pattern: "GET /metrics", role: reader, serve: metrics.ServeHTTP},
		get("/status", withoutBody(m.status)),
		change("POST", "/reload", long, withoutBody(m.reload)),
		get("/tree", withoutBody(m.tree)),
		stream("/events", reader, m.events),
		stream("/live", reader, m.streamLive),
		stream("/diagnostics/{part}", reader, m.diagnose),

		create("/rebalances", quick, withBody(m.rebalance)),
		stream("/rebalances/{id}/progress", reader, m.progress),
		change("POST", "/rebalances/{id}/stop", long, withoutBody(m.stop)),
		change("POST", "/rebalances/{id}/pause", quick, m.runCommand((*rebalance.Run).Pause)),
		change("POST", "/rebalances/{id}/resume", quick, m.runCommand((*rebalance.Run).Resume)),
		change("POST", "/rebalances/{id}/abort-move", long, withBody(m.abortMove)),
		ask("POST", "/plan", long, withBody(m.plan)),
		get("/reports", withoutBody(func(ctx context.Context, _ *http.Request) ([]rebalance.Report, error) {
			return m.cluster.Reports(ctx)
		})),
		get("/reports/{id}", withoutBody(func(ctx context.Context, r *http.Request) (*rebalance.Report, error) {
			return m.cluster.Report(ctx, r.PathValue("id"))
		})),
		get("/throttle", withoutBody(func(context.Context, *http.Request) (rebalance.Throttle, error) {
			return m.cluster.Throttle(), nil
		})),
		change("PUT", "/throttle", quick, withBody(m.setThrottle)),
		change("PATCH", "/throttle", quick, withBody(m.editThrottle)),
		get("/maintenance", withoutBody(m.maintenance)),
		change("PUT", "/maintenance", quick, withBody(m.startMaintenance)),
		change("DELETE", "/maintenance", quick, withoutBody(m.endMaintenance)),
		get("/auto-failover", withoutBody(func(context.Context, *http.Request) (rebalance.AutoFailover, error) {
			return m.cluster.AutoFailover(), nil //nolint:contextcheck // it has a timeout of its own
		})),
		change("PUT", "/auto-failover", quick, withBody(m.setAutoFailover)),
		change("POST", "/auto-failover/reset", quick, m.autoFailoverAfter((*rebalance.Cluster).ResetAutoFailover)),
		change("DELETE", "/auto-failover/rebuild", quick, m.autoFailoverAfter((*rebalance.Cluster).CancelRebuild)),
		get("/auto-failover/incidents", withoutBody(func(context.Context, *http.Request) ([]cluster.Incident, error) {
			return m.cluster.Incidents(), nil
		})),
		get("/retry", withoutBody(m.pendingRetry)),
		change("DELETE", "/retry", quick, withoutBody(m.cancelRetry)),

		get("/nodes", withoutBody(func(ctx context.Context, _ *http.Request) ([]rebalance.Member, error) {
			return m.cluster.Members(ctx)
		})),
		create("/nodes", quick, withBody(m.addNode)),
		change("DELETE", "/nodes/{name}", long, withBody(m.removeNode)),
		change("POST", "/nodes/{name}/add-back", long, withBody(m.addBack)),
		change("PATCH", "/nodes/{name}", long, withBody(m.editNode)),
		change("PATCH", "/nodes", long, withBody(m.editNodes)),
		change("PUT", "/replacement", quick, withBody(m.setReplacement)),
		change("PUT", "/rolling-restart", quick, withBody(m.setRollingRestart)),
		change("POST", "/failover", long, withBody(m.failover)),
		ask("POST", "/failover/check", long, withBody(m.checkFailover)),

		get("/users", withoutBody(func(context.Context, *http.Request) (cluster.Users, error) { return m.cluster.Users(), nil })),
		create("/users", quick, withBody(m.addUser)),
		change("PATCH", "/users", quick, withBody(m.restoreUsers)),
		change("PATCH", "/users/{name}", quick, withBody(m.editUser)),
		change("DELETE", "/users/{name}", quick, withoutBody(m.removeUser)),

		get("/buckets", withoutBody(m.buckets)),
		create("/buckets", long, withBody(m.createBucket)),
		get("/buckets/{name}/map", withoutBody(func(ctx context.Context, r *http.Request) (vbmap.Map, error) {
			return m.cluster.Map(ctx, r.PathValue("name"))
		})),
		get("/buckets/{name}/explain", withoutBody(m.explain)),
		ask("GET", "/buckets/{name}/verify", long, withoutBody(m.verify)),
		change("PATCH", "/buckets/{name}", long, withBody(m.editBucket)),
		ask("POST", "/buckets/{name}/check", long, withBody(m.checkBucketEdit)),
		change("DELETE", "/buckets/{name}", long, m.eraseBucket((*rebalance.Cluster).DeleteBucket)),
		change("POST", "/buckets/{name}/flush", long, m.eraseBucket((*rebalance.Cluster).FlushBucket)),
		get("/buckets/{name}/collections", withoutBody(m.collections)),
		create("/buckets/{name}/collections", long, withBody(m.createCollection)),
		change("PATCH", "/buckets/{name}/collections", long, withBody(m.editCollection)),
		change("DELETE", "/buckets/{name}/collections", long, withBody(m.deleteCollection)),
		change("DELETE", "/buckets/{name}/losses", quick, withoutBody(m.acknowledgeLosses)),
		change("POST", "/buckets/{name}/adopt", long, withBody(m.adopt)),
		change("POST", "/buckets/{name}/ignore", quick, withoutBody(m.ignoreBucket)),
		change("POST", "/buckets/{name}/promote", long, withBody(m.promote)),
		change("POST", "/buckets/{name}/promote-kept", long, withBody(m.promoteKept)),
		create("/buckets/{name}/keep-copy", quick, withBody(m.keepCopy)),
		change("PUT", "/buckets/{name}/backup", quick, withBody(m.recordBackup)),
		change("PUT", "/restoring", quick, withBody(m.setRestoring)),
		stream("/store/backup", admin, m.backup),
		change("POST", "/janitor", long, withoutBody(m.janitor)),
	}
}

func (m *Manager) handler() http.Handler {
	mux := http.NewServeMux()
	for _, route := range m.routes() {
		switch {
		case route.serve != nil:
		case route.role == admin:
			route.serve = m.unlessClosing(answer(route.timeout, route.status, m.blamingStop(m.withAudit(route.json))))
		default:
			route.serve = answer(route.timeout, route.status, m.blamingStop(route.json))
		}
		if strings.Contains(route.pattern, client.Prefix) {
			route.serve = m.onlyLeader(route.serve)
		}
		mux.HandleFunc(route.pattern, m.requireRole(route.role, route.serve))
	}
	for _, pattern := range page.Patterns {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { page.Files(m.config.Managers, w, r) })
	}
	mux.HandleFunc("/", m.requireRole(reader, func(w http.ResponseWriter, r *http.Request) {
		text := fmt.Sprintf("there is no %s %s", r.Method, r.URL.Path)
		refuse(w, &client.Problem{Code: client.CodeNotFound, Text: text, Field: "path", Value: r.URL.Path})
	}))
	return mux
}

func healthz(context.Context, *http.Request) (map[string]string, error) {
	return map[string]string{"status": "ok"}, nil
}

// unlessClosing refuses requests that change something while the manager closes.
func (m *Manager) unlessClosing(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if isClosed(m.closing) {
			refuse(w, errClosing)
			return
		}
		next(w, r)
	}
}

// isClosed reports whether a channel is closed.
func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// errClosing refuses requests that come during Close.
var errClosing = &client.Problem{Code: client.CodeClosing, Text: "the manager is shutting down"}

// answer runs a handler with a timeout, and sends its result.
func answer(timeout time.Duration, status int, job jsonHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		web.Extend(w, timeout)
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		out, err := job.do(ctx, r)
		if err != nil {
			refuse(w, err)
			return
		}
		web.Answer(w, status, out)
	}
}

// jsonHandler answers a request with one JSON value. in and out are the types of the two bodies,
// from which openapi.json is generated; in is nil if the request has no body.
type jsonHandler struct {
	do      func(ctx context.Context, r *http.Request) (any, error)
	in, out reflect.Type
}

// withoutBody adapts a handler for requests without a body.
func withoutBody[Out any](do func(ctx context.Context, r *http.Request) (Out, error)) jsonHandler {
	return jsonHandler{do: func(ctx context.Context, r *http.Request) (any, error) { return do(ctx, r) }, out: reflect.TypeFor[Out]()}
}

// withBody adapts a handler for requests with a JSON body.
func withBody[In, Out any](do func(ctx context.Context, r *http.Request, in In) (Out, error)) jsonHandler {
	return jsonHandler{in: reflect.TypeFor[In](), out: reflect.TypeFor[Out](), do: func(ctx context.Context, r *http.Request) (any, error) {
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
		if body, audited := r.Body.(*auditedBody); audited {
			body.parsed = err == nil
			// A type with its own Format method has a password to hide. Audit its formatted value
			// instead of the raw body.
			if _, hides := any(in).(fmt.Formatter); hides {
				body.start = fmt.Append(nil, in)
			}
		}
	}()
	if err := strictjson.Decode(r.Body, &in); err != nil && !errors.Is(err, io.EOF) {
		return in, decodeError(err)
	}
	return in, nil
}

// decodeError converts err to an error that explains why a request's body could not be decoded.
func decodeError(err error) error {
	if as[*http.MaxBytesError](err) {
		return err
	}
	p := &client.Problem{Code: client.CodeBadRequest, Text: "body: " + err.Error()}
	if kind, ok := errors.AsType[*strictjson.TypeError](err); ok {
		p.Field, p.Value = kind.Field, kind.Value
	}
	return p
}

// queryBool parses the named query parameter into value, if the parameter is present.
func queryBool(r *http.Request, name string, value *bool) (err error) {
	if text := r.URL.Query().Get(name); text != "" {
		if *value, err = strconv.ParseBool(text); err != nil {
			return &web.FieldError{Field: name, Value: strconv.Quote(text), Why: "must be true or false"}
		}
	}
	return nil
}
