package kv

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
)

// The delay before connecting again doubles with each failure, between these limits.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 10 * time.Second
	// maxAbsence is the upper limit, instead of maxBackoff, after a failure that is likely to be
	// temporary; see [MayReturn].
	maxAbsence = time.Second
	// shortLife is the minimum lifetime of a connection. One that breaks sooner counts
	// as a failed attempt.
	shortLife = time.Second
)

// Session keeps one [Client] connected to a node, and reconnects when the connection is lost. All
// callers share that client. Safe for concurrent use.
type Session struct {
	// endpoint is called for each new connection. node is the endpoint's node name,
	// which never changes.
	endpoint func() Endpoint
	node     string
	bucket   string
	log      *slog.Logger
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc
	wg       task.Group

	mu       sync.Mutex
	client   *Client // may be dead
	since    time.Time
	failures int
	last     time.Time // time of the last failure
	absent   bool      // after the last failure, the node may be back at any moment
	cause    string    // the error of the last attempt, empty if it succeeded
	attempt  *attempt
	closed   bool
}

// attempt is a connection attempt, shared by all who wait for it.
type attempt struct {
	// now is closed to skip the rest of the backoff and start the attempt immediately.
	now    chan struct{}
	done   chan struct{}
	client *Client
	err    error
}

// NewSession returns a session that connects on first use. bucket may be empty, and log may be nil.
func NewSession(ep Endpoint, bucket string, log *slog.Logger) *Session {
	ep.Mechanisms = slices.Clone(ep.Mechanisms)
	return NewSessionFrom(func() Endpoint { return ep }, bucket, log)
}

// NewSessionFrom is [NewSession] for an endpoint that may change. The session calls endpoint before
// each connection, so a new address or password applies to the next connection and does not disturb
// the current one. The node's name must stay the same. endpoint must not block.
func NewSessionFrom(endpoint func() Endpoint, bucket string, log *slog.Logger) *Session {
	log = task.GuardLog(log)
	node := endpoint().Node
	s := &Session{endpoint: endpoint, node: node, bucket: bucket, log: log.With("part", "session", "node", node, "bucket", bucket)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Format prints the node and the bucket for every verb, so that fmt never reads the fields.
func (s *Session) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "session with %v of %q", s.endpoint(), s.bucket)
}

// Client returns the connected client. If there is none, it makes one attempt to connect, which
// concurrent callers share. If the previous attempt failed, the new one starts after a backoff with
// jitter. The backoff starts at 100 ms and doubles up to 10 s, or only up to 1 s if [MayReturn] is
// true for the failure. If ctx ends, the attempt continues for the next caller. After
// [Session.Close], the error wraps [ErrClosed].
func (s *Session) Client(ctx context.Context) (*Client, error) {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil, &closedError{node: s.node}
	}
	if s.isAlive() {
		defer s.mu.Unlock()
		return s.client, nil
	}
	if s.attempt == nil {
		a := &attempt{now: make(chan struct{}), done: make(chan struct{})}
		s.attempt = a
		wait := s.backoff(time.Now())
		s.wg.Start(func() error { return s.connect(a, wait) }, func(err error) { s.endAttempt(a, err) })
	}
	a := s.attempt
	s.mu.Unlock()
	select {
	case <-a.done:
		return a.client, a.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// isAlive reports whether the client can be used, and counts a failure if its connection broke soon
// after it was opened. s.mu is held.
func (s *Session) isAlive() bool {
	if s.client == nil {
		return false
	}
	select {
	case <-s.client.Done():
	default:
		return true
	}
	now := time.Now()
	if now.Sub(s.since) < shortLife {
		s.failures++
		s.last, s.absent = now, true
	} else {
		s.failures = 0
	}
	task.Report(s.log, s.client.Err())
	s.log.Info("kv_disconnected", "err", s.client.Err())
	_ = s.client.Close() // its goroutines are ending already
	s.client = nil
	return false
}

// backoff is the delay before the next attempt. s.mu is held.
func (s *Session) backoff(now time.Time) time.Duration {
	if s.failures == 0 {
		return 0
	}
	longest := maxBackoff
	if s.absent {
		longest = maxAbsence
	}
	d := min(minBackoff<<min(s.failures-1, 16), longest)
	d = d/2 + rand.N(d/2+1)
	return max(0, d-now.Sub(s.last))
}

func (s *Session) connect(a *attempt, wait time.Duration) (err error) {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-a.now:
	case <-s.ctx.Done():
	}
	if s.ctx.Err() != nil {
		return &closedError{node: s.node}
	}
	a.client, err = Connect(s.ctx, s.endpoint(), s.bucket)
	return err
}

func (s *Session) endAttempt(a *attempt, err error) {
	task.Report(s.log, err)
	a.err = err
	s.mu.Lock()
	defer s.mu.Unlock()
	defer close(a.done)
	s.attempt = nil
	switch {
	case s.closed:
		if a.client != nil {
			_ = a.client.Close()
		}
		a.client, a.err = nil, &closedError{node: s.node}
	case a.err != nil:
		s.failures++
		s.last, s.absent = time.Now(), MayReturn(a.err)
		level := slog.LevelInfo
		if a.err.Error() == s.cause { // callers that poll would otherwise fill the log for as long as the node is down
			level = slog.LevelDebug
		}
		s.cause = a.err.Error()
		s.log.Log(s.ctx, level, "kv_connect_failed", "err", a.err, "failures", s.failures)
	default:
		s.client = a.client
		s.since = time.Now()
		s.cause = ""
		s.log.Debug("kv_connected")
	}
}

// Retry resets the backoff, so that a delayed attempt to connect starts at once. Call it when the
// node may be back.
func (s *Session) Retry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures = 0
	if s.attempt == nil {
		return
	}
	select {
	case <-s.attempt.now:
	default:
		close(s.attempt.now)
	}
}

// Reset closes the live client, if any. Its calls fail, and the next caller gets a new connection.
func (s *Session) Reset() {
	s.mu.Lock()
	client := s.client
	s.client, s.failures = nil, 0
	s.mu.Unlock()
	if client != nil {
		_ = client.Close()
		task.Report(s.log, client.Err())
	}
}

// Close closes the live client and cancels an attempt in progress, whose callers get an error that
// wraps [ErrClosed]. It returns when all goroutines of the session have ended.
func (s *Session) Close() error {
	s.mu.Lock()
	s.closed = true
	client := s.client
	s.client = nil
	s.mu.Unlock()
	s.cancel()
	if client != nil {
		_ = client.Close()
		task.Report(s.log, client.Err())
	}
	s.wg.Wait()
	return nil
}
