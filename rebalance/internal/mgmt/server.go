// Package mgmt is the HTTP API for client libraries: it checks their login, sends the settings and
// the vbucket map of a bucket, and lets them manage its scopes and collections.
package mgmt

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/util/connlimit"
	"github.com/shearpin/shearpin/rebalance/internal/util/httpguard"
	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

const (
	// maxConns limits connections, because the manager needs file descriptors for the nodes.
	// maxRequests limits concurrent short requests, and maxStreams limits concurrent streams.
	maxConns    = 1024
	maxRequests = 64
	maxStreams  = 512
	// answerLimit is the timeout for preparing a response. writeLimit is the timeout for sending a
	// response, or each map of a stream.
	answerLimit = 10 * time.Second
	writeLimit  = 30 * time.Second
	// streamLimit is how long a stream lasts. Clients then reconnect, and have to log in again.
	streamLimit = 5 * time.Minute
)

// Server serves clients until it is closed.
type Server struct {
	source    Source
	manifests Collections // nil if clients can't change collections here
	log       *slog.Logger
	hosts     []string
	encrypt   *tls.Config // nil without TLS
	logins    logins
	http      http.Server
	life      context.Context // the parent of all requests and feeds
	end       context.CancelFunc
	handling  sync.WaitGroup
	work      task.Group
	requests  chan struct{}
	streams   chan struct{}
	// The fields changes and permissions are semaphores. The first limits the queued requests to
	// change collections, and the second limits the concurrent checks of their users' permissions.
	changes, permissions chan struct{}

	mu     sync.Mutex
	closed bool
	feeds  map[string]*feed
}

// Start serves clients on a listener until Close, with TLS unless encrypt is nil. hosts are this
// machine's names for clients, besides those in its certificate.
func Start(listener net.Listener, encrypt *tls.Config, hosts []string, source Source, log *slog.Logger) *Server {
	s := &Server{
		source: source, log: log, hosts: hosts, encrypt: encrypt, feeds: map[string]*feed{},
		requests: make(chan struct{}, maxRequests), streams: make(chan struct{}, maxStreams),
		changes: make(chan struct{}, maxChanges), permissions: make(chan struct{}, maxChecks),
	}
	s.logins.init(source)
	s.life, s.end = context.WithCancel(context.Background())
	s.http = http.Server{
		Handler: httpguard.Handler(s.handler(), log), TLSConfig: encrypt, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second, WriteTimeout: answerLimit + writeLimit, IdleTimeout: time.Minute,
		MaxHeaderBytes: 16 << 10, BaseContext: func(net.Listener) context.Context { return s.life },
	}
	connlimit.Set(&s.http, openfiles.Share(maxConns))
	s.work.Start(func() error {
		if encrypt != nil {
			return s.http.ServeTLS(listener, "", "")
		}
		return s.http.Serve(listener)
	}, func(err error) {
		task.Report(s.log, err)
		if !errors.Is(err, http.ErrServerClosed) {
			s.log.Error("management_port_lost", "err", err)
		}
	})
	return s
}

// Close closes all connections and waits for the requests in progress.
func (s *Server) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.end()
	err := s.http.Close()
	s.handling.Wait()
	s.work.Wait()
	return err
}

// begin reports whether a new request may start. If so, the caller must call s.handling.Done when
// the request ends.
func (s *Server) begin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.handling.Add(1)
	}
	return !s.closed
}

func (s *Server) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /whoami", s.withAdmission(func(_ context.Context, w http.ResponseWriter, r *http.Request, _ string) {
		user, _, _ := r.BasicAuth() // clients check that the manager accepts them
		writeJSON(w, struct {
			ID     string `json:"id"`
			Domain string `json:"domain"`
		}{user, "local"})
	}))
	for path, find := range map[string]finder{
		"/pools":                          s.version,
		"/pools/default":                  s.nodes,
		"/pools/default/nodeServices":     s.source.ClientMap,
		"/pools/default/b/{bucket}":       s.source.ClientMap,
		"/pools/default/buckets/{bucket}": s.bucket,
	} {
		mux.HandleFunc("GET "+path, s.withAdmission(func(ctx context.Context, w http.ResponseWriter, _ *http.Request, bucket string) {
			s.answer(ctx, w, bucket, find)
		}))
	}
	mux.HandleFunc("GET /pools/default/buckets", s.withAdmission(s.buckets))
	mux.HandleFunc("GET /pools/default/buckets/{$}", s.withAdmission(s.buckets)) // the Java SDK adds a slash
	mux.HandleFunc("GET /pools/default/bs/{bucket}", s.stream)
	mux.HandleFunc("GET /pools/default/bucketsStreaming/{bucket}", s.stream) // SDKs try this after a 404 from the route above
	mux.Handle("/v1/", http.NotFoundHandler())                               // the control API has another port
	if s.manifests, _ = s.source.(Collections); s.manifests != nil {
		s.collectionRoutes(mux)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !s.begin() {
			return
		}
		defer s.handling.Done()
		if !s.isLocalHost(r.Host) || r.Header.Get("Origin") != "" {
			refuse(w, http.StatusForbidden, "web pages may not send requests")
			return
		}
		if _, pattern := mux.Handler(r); pattern == "" {
			refuseUnsupported(w, r, mux)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

func setJSON(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
}

func writeJSON(w http.ResponseWriter, v any) {
	setJSON(w)
	_ = json.NewEncoder(w).Encode(v) //nolint:errchkjson // fails only if the client has disconnected
}

func refuse(w http.ResponseWriter, status int, why string) {
	if status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Basic realm="shearpin"`)
	}
	http.Error(w, why, status)
}

// admit reports whether the user may access the bucket. If not, it sends the error response.
func (s *Server) admit(w http.ResponseWriter, r *http.Request, bucket string) bool {
	return s.admitWithin(s.logins.unverified, w, r, bucket)
}

// admitWithin is like admit, but lets the caller choose the semaphore that limits how many requests
// may be waiting for their login to be checked.
func (s *Server) admitWithin(room chan struct{}, w http.ResponseWriter, r *http.Request, bucket string) bool {
	user, password, _ := r.BasicAuth()
	ctx, cancel := context.WithTimeout(r.Context(), answerLimit)
	defer cancel()
	err := s.logins.check(ctx, room, user, password, bucket)
	switch {
	case err == nil:
		return true
	case errors.Is(err, ErrUnknownUser):
		refuse(w, http.StatusUnauthorized, ErrUnknownUser.Error())
	case errors.Is(err, ErrNoAccess):
		refuse(w, http.StatusNotFound, noBucket)
	case errors.Is(err, errTooManyLogins):
		refuse(w, http.StatusServiceUnavailable, errTooManyLogins.Error())
	default:
		s.log.Info("login_not_checked", "user", user, "err", err)
		refuse(w, http.StatusServiceUnavailable, "no node can check this login")
	}
	return false
}

// acquireSlot reserves a slot for a request in the argument room, which is a semaphore. If no slot
// is free, it sends the error response.
func acquireSlot(w http.ResponseWriter, room chan struct{}) (leave func(), entered bool) {
	select {
	case room <- struct{}{}:
		return func() { <-room }, true
	default:
		refuse(w, http.StatusServiceUnavailable, "too many requests at the same time")
		return nil, false
	}
}

// withAdmission returns a handler that checks the login, limits concurrent requests and applies the
// timeouts.
func (s *Server) withAdmission(answer func(ctx context.Context, w http.ResponseWriter, r *http.Request, bucket string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		leave, entered := acquireSlot(w, s.requests)
		if !entered {
			return
		}
		defer leave()
		bucket := r.PathValue("bucket")
		if !s.admit(w, r, bucket) {
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), answerLimit)
		defer cancel()
		answer(ctx, w, r, bucket)
	}
}

// finder is a function that returns the JSON body of a response. The bucket's name is empty if the
// request names no bucket.
type finder func(ctx context.Context, bucket string) ([]byte, error)

// answer calls the given [finder], and sends its result, or its error, as the HTTP response.
func (s *Server) answer(ctx context.Context, w http.ResponseWriter, bucket string, find finder) {
	text, err := find(ctx, bucket)
	switch {
	case errors.Is(err, store.ErrNotFound):
		refuse(w, http.StatusNotFound, noBucket)
	case errors.Is(err, errSilent):
		refuse(w, http.StatusServiceUnavailable, errSilent.Error())
	case err != nil:
		s.log.Warn("map_not_read", "bucket", bucket, "err", err)
		refuse(w, http.StatusServiceUnavailable, "cannot read the map")
	default:
		setJSON(w)
		_, _ = w.Write(text) // fails only if the client has disconnected
	}
}

// feed shares the configuration of one bucket among all streams that follow it, so that each change
// is read only once.
type feed struct {
	followers int
	end       context.CancelFunc
	// text is the bucket's latest configuration, or nil until one has been read. Followers wait on
	// the channel fresh, which is closed when the configuration changes or the feed ends.
	text  []byte
	fresh chan struct{}
	ended bool
}

// feedInterval is the minimum time between two configurations that are streamed to clients. A
// rebalance changes the map very often, and clients only need the latest one.
const feedInterval = 250 * time.Millisecond

// stream sends the configuration of a bucket now and after each change, each followed
// by four line feeds.
func (s *Server) stream(w http.ResponseWriter, r *http.Request) {
	leave, entered := acquireSlot(w, s.streams)
	if !entered {
		return
	}
	defer leave()
	bucket := r.PathValue("bucket")
	if !s.admit(w, r, bucket) {
		return
	}
	f := s.follow(bucket) //nolint:contextcheck // others may follow too, so the feed does not end with this request
	defer s.unfollow(bucket, f)
	ctx, cancel := context.WithTimeout(r.Context(), streamLimit)
	defer cancel()
	controller, began := http.NewResponseController(w), false
	if controller.SetReadDeadline(time.Time{}) != nil { // the request's own deadline would end the stream
		return
	}
	for {
		s.mu.Lock()
		text := f.text
		fresh := f.fresh
		over := f.ended
		s.mu.Unlock()
		switch {
		case over && !began:
			refuse(w, http.StatusNotFound, noBucket)
			return
		case over:
			return
		case text != nil:
			if !began {
				setJSON(w)
				began = true
			}
			if controller.SetWriteDeadline(time.Now().Add(writeLimit)) != nil {
				return
			}
			_, err := w.Write(text)
			if _, endErr := io.WriteString(w, "\n\n\n\n"); err != nil || endErr != nil || controller.Flush() != nil {
				return
			}
		}
		select {
		case <-fresh:
		case <-ctx.Done():
			return
		}
	}
}

// follow subscribes to a bucket's feed. The first follower starts the feed.
func (s *Server) follow(bucket string) *feed {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.feeds[bucket]
	if f == nil {
		f = &feed{fresh: make(chan struct{})}
		s.feeds[bucket] = f
		var ctx context.Context
		ctx, f.end = context.WithCancel(s.life)
		s.work.Start(func() error { s.feed(ctx, bucket, f); return nil }, func(crash error) { task.Report(s.log, crash) })
	}
	f.followers++
	return f
}

// unfollow unsubscribes from a feed. The feed ends when its last follower leaves.
func (s *Server) unfollow(bucket string, f *feed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.followers--
	if f.followers == 0 {
		f.end()
		if s.feeds[bucket] == f {
			delete(s.feeds, bucket)
		}
	}
}

// feed reads the bucket's configuration after each change, and passes it to the clients that are
// streaming it. It runs until the last of those clients has left, or until a read fails. After a
// failure their streams end, and the clients reconnect.
func (s *Server) feed(ctx context.Context, bucket string, f *feed) {
	defer s.update(bucket, f, nil)
	changes, err := s.source.Watch(ctx, bucket)
	if err != nil {
		s.log.Warn("map_not_followed", "bucket", bucket, "err", err)
		return
	}
	for {
		text, err := s.source.ClientMap(ctx, bucket)
		if err != nil {
			return
		}
		s.update(bucket, f, text)
		if !timing.Sleep(ctx, feedInterval) {
			return
		}
		if _, more := <-changes; !more {
			return
		}
	}
}

// update publishes text to the feed's followers. A nil text ends the feed.
func (s *Server) update(bucket string, f *feed, text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if text != nil && bytes.Equal(text, f.text) {
		return
	}
	f.text, f.ended = text, text == nil
	if f.ended && s.feeds[bucket] == f {
		delete(s.feeds, bucket)
	}
	close(f.fresh)
	f.fresh = make(chan struct{})
}
