package engine

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// healthChecker holds the connection for health checks of the engine, which all managers share.
// While the engine is frozen, the connection attempt stays pending, so that the engine counts as up
// as soon as it responds.
type healthChecker struct {
	life    context.Context // the parent of all attempts
	connect func(ctx context.Context) (health.Connection, error)
	// timeout is how long the engine may take to answer the first request on a new connection,
	// which asks for its version.
	timeout time.Duration
	log     *slog.Logger

	mu      sync.Mutex
	current *attempt
	work    task.Group
}

// attempt is an attempt to connect. The fields after done are valid once done is closed.
type attempt struct {
	number  uint64
	done    chan struct{}
	engine  health.Connection
	version string
	err     error
	// bucketLock is held while the buckets are being checked, which only one request
	// can do at a time.
	bucketLock chan struct{}
}

// state is the agent's reply to a request that checks the engine's health. If Waiting is true, the
// engine hasn't responded yet, and the manager should repeat the request.
type state struct {
	Waiting    bool   `json:"waiting,omitempty"`
	Connection uint64 `json:"connection,omitempty"`
	Version    string `json:"version,omitempty"`
}

// attempt returns the latest attempt to connect to the engine, which may be in progress or have
// succeeded. If it has failed, or its connection has broken, a new attempt is started and returned.
func (c *healthChecker) attempt() *attempt {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.current
	if last != nil && !last.hasEnded() {
		return last
	}
	a := &attempt{number: 1, done: make(chan struct{}), bucketLock: make(chan struct{}, 1)}
	if last != nil {
		a.number += last.number
	}
	c.current = a
	c.work.Start(func() (err error) {
		last.close()
		if a.engine, err = c.connect(c.life); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.life, c.timeout)
		defer cancel()
		if a.version, err = a.engine.Version(ctx); err != nil {
			_ = a.engine.Close()
		}
		return err
	}, func(err error) {
		task.Report(c.log, err)
		a.err = err
		close(a.done)
	})
	return a
}

// close closes the connection, if there was one. The attempt must be over.
func (a *attempt) close() {
	if a != nil && a.err == nil {
		_ = a.engine.Close()
	}
}

// hasEnded reports whether the attempt has failed, or its connection has ended.
func (a *attempt) hasEnded() bool {
	select {
	case <-a.done:
	default:
		return false
	}
	if a.err != nil {
		return true
	}
	select {
	case <-a.engine.Done():
		return true
	default:
		return false
	}
}

// connection returns the connection with the given number, or nil if it has ended.
func (c *healthChecker) connection(number uint64) *attempt {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a := c.current; a != nil && a.number == number && !a.hasEnded() {
		return a
	}
	return nil
}

func (c *healthChecker) close() {
	c.work.Wait()
	c.current.close()
}

// An engine that has just started may take up to certificateTimeout to get its certificate. After
// that, a missing certificate counts as a problem.
const (
	certificateTimeout = 2 * time.Second
	handshakeInterval  = 100 * time.Millisecond
)

// openHealth opens the connection for health checks. If the engine has a TLS port for clients, at
// e.LocalTLS, openHealth also waits until a handshake succeeds there. An engine that clients can't
// connect to isn't healthy.
func (e *Engine) openHealth(ctx context.Context) (health.Connection, error) {
	engine, err := health.Connector(func(string) (kv.Endpoint, bool) { return e.Endpoint(), true }, e.Frozen, e.IdleSince)(ctx, e.Node)
	if err == nil {
		e.Stops.EngineConnected()
	}
	if err != nil || e.LocalTLS == "" {
		return engine, err
	}
	waiting, cancel := context.WithTimeout(ctx, certificateTimeout)
	defer cancel()
	for {
		// A failed name lookup is no evidence of a problem with the engine.
		if err = e.handshake(waiting); err == nil || errors.Is(err, resolve.ErrUnresolved) {
			return engine, nil
		}
		select {
		case <-time.After(handshakeInterval):
		case <-engine.Done(): // only a new attempt shows the cause
			_ = engine.Close()
			return e.openHealth(ctx)
		case <-waiting.Done():
			_ = engine.Close()
			return nil, &health.Trouble{
				Problem: cluster.NodeTLS,
				Reason:  fmt.Sprintf("its engine runs, but accepts no TLS on %s; see the log of its agent", e.LocalTLS),
			}
		}
	}
}

func (e *Engine) handshake(ctx context.Context) error {
	dial := e.Endpoint().Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	conn, err := dial(ctx, "tcp", e.LocalTLS)
	if err != nil {
		return err
	}
	client := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // nothing is sent, and the certificate is for another address
	defer func() { _ = client.Close() }()
	return client.HandshakeContext(ctx)
}

// errBroken means that the connection for health checks has ended.
var errBroken = &health.Trouble{Problem: cluster.NodeOther, Reason: "the connection between agent and engine has broken"}

func (e *Engine) healthConnect(ctx context.Context, _ string, _ Question) (any, error) {
	a := e.checker.attempt() //nolint:contextcheck // the attempt outlives this request
	select {
	case <-a.done:
	case <-ctx.Done():
		return state{Waiting: true}, nil
	}
	if a.err != nil {
		trouble := health.Diagnose(a.err)
		trouble.Stopping = e.Meter.Stopping() || e.Stops.Mark().BySystemd
		if trouble.Stopping {
			select {
			case e.ReportedStopping <- struct{}{}:
			default:
			}
		}
		if trouble.Problem == cluster.NodeRefused {
			trouble.Exited = e.Meter.HasExited()
			if last := e.Meter.LastError(); last != "" {
				trouble.Reason += ". Its last error: " + printable.Line(last)
			}
		}
		return nil, &trouble
	}
	return state{Connection: a.number, Version: a.version}, nil
}

func (e *Engine) healthNoop(ctx context.Context, _ string, q Question) (any, error) {
	a := e.checker.connection(q.Connection)
	if a == nil {
		return nil, errBroken
	}
	err := a.engine.Noop(ctx)
	if err != nil && ctx.Err() == nil {
		_ = a.engine.Close()
		return nil, errBroken
	}
	return state{Waiting: err != nil}, nil
}

// awaitHealthLost handles a manager's long poll for the end of a health check connection. It
// returns when that connection to the engine has broken. If the request times out first, the reply
// has Waiting set.
func (e *Engine) awaitHealthLost(ctx context.Context, _ string, q Question) (any, error) {
	a := e.checker.connection(q.Connection)
	if a == nil {
		return state{}, nil
	}
	select {
	case <-a.engine.Done():
		return state{}, nil
	case <-ctx.Done():
		return state{Waiting: true}, nil
	}
}

func (e *Engine) healthUnready(ctx context.Context, _ string, q Question) (any, error) {
	return checkBuckets(ctx, e, q, health.Connection.Unready)
}

func (e *Engine) healthUsage(ctx context.Context, _ string, q Question) (any, error) {
	all, err := checkBuckets(ctx, e, q, health.Connection.Usage)
	if err != nil {
		return nil, err
	}
	for bucket, usage := range all { // measured after the bucket check, which a hanging disk must not block
		usage.Disk.Measure(e.Meter)
		all[bucket] = usage
	}
	return all, nil
}

func (e *Engine) healthMachine(ctx context.Context, _ string, _ Question) (any, error) {
	report := health.Report{Report: e.Meter.Report(), Stop: e.Stops.Mark()}
	if e.AddProblems != nil {
		e.AddProblems(ctx, &report)
	}
	return report, nil
}

// checkBuckets calls check on the connection that q names, once no other request is checking
// buckets over that connection.
func checkBuckets[T any](
	ctx context.Context, e *Engine, q Question, check func(health.Connection, context.Context, []string) (T, error),
) (none T, _ error) {
	a := e.checker.connection(q.Connection)
	if a == nil {
		return none, errBroken
	}
	select {
	case a.bucketLock <- struct{}{}:
		defer func() { <-a.bucketLock }()
		return check(a.engine, ctx, q.Buckets)
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}

// Health returns a function that opens connections for health checks, like [health.Connector], but
// through the nodes' agents. The duration is how long an engine may be silent before it counts as
// frozen. An agent has a quarter of that time to reply, or its node is reported as
// cluster.NodeNoAgent.
func Health(call Caller, frozen time.Duration) func(ctx context.Context, node string) (health.Connection, error) {
	return func(ctx context.Context, node string) (health.Connection, error) { //nolint:contextcheck // the connection outlives the call
		h := &remoteHealth{call: call, node: node, timeout: frozen / 4, done: make(chan struct{})}
		err := h.connect(ctx)
		if broken := new(health.Trouble); errors.As(err, &broken) && *broken == *errBroken { // only a new attempt shows the cause
			err = h.connect(ctx)
		}
		if err != nil {
			return nil, err
		}
		var listening context.Context
		listening, h.end = context.WithCancel(context.Background())
		h.waiting.Go(func() {
			defer close(h.done)
			h.awaitLoss(listening)
		})
		return h, nil
	}
}

// remoteHealth implements [health.Connection] with requests to a node's agent.
type remoteHealth struct {
	call    Caller
	node    string
	timeout time.Duration
	number  uint64
	version string
	done    chan struct{}
	end     context.CancelFunc
	waiting task.Group
}

// connect waits until the engine has answered. An open connection alone proves nothing, because the
// agent may have opened it before the engine froze.
func (h *remoteHealth) connect(ctx context.Context) error {
	state, err := h.ask(ctx, "health_connect")
	if err != nil {
		return err
	}
	h.number, h.version = state.Connection, state.Version
	return h.Noop(ctx)
}

// ask sends a health check request to the agent, and repeats it for as long as the agent replies
// that it is still waiting for the engine. The agent itself must reply to each request within
// h.timeout.
func (h *remoteHealth) ask(ctx context.Context, name string) (state state, err error) {
	for ctx.Err() == nil {
		state, err = h.once(ctx, name)
		if !state.Waiting || err != nil {
			return state, err
		}
	}
	return state, context.Cause(ctx)
}

func (h *remoteHealth) once(ctx context.Context, name string) (state state, err error) {
	asking, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	err = h.call(asking, h.node, name, "", Question{LimitMS: (h.timeout * 3 / 4).Milliseconds(), Connection: h.number}, &state)
	switch {
	case err == nil, errors.As(err, new(*health.Trouble)):
		return state, err
	case ctx.Err() != nil:
		return state, context.Cause(ctx)
	case errors.As(err, new(net.Error)): // the state of the connection to the agent has the details
		return state, &health.Trouble{Problem: cluster.NodeNoAgent, Reason: "its agent does not answer"}
	}
	return state, &health.Trouble{Problem: cluster.NodeNoAgent, Reason: err.Error()}
}

// awaitLoss blocks until the connection between agent and engine ends, or the agent can no longer
// report on it.
func (h *remoteHealth) awaitLoss(ctx context.Context) {
	for current := (state{Waiting: true}); current.Waiting && ctx.Err() == nil; {
		current = state{}
		q := Question{LimitMS: longPoll.Milliseconds(), Connection: h.number}
		if err := h.call(ctx, h.node, "health_lost", "", q, &current); err != nil {
			return
		}
	}
}

// longPoll is the timeout of a request that waits at the agent until a connection to the engine
// ends. If the connection is still open after that time, the agent says so, and the manager asks
// again.
const longPoll = 5 * time.Minute

func (h *remoteHealth) Noop(ctx context.Context) error {
	_, err := h.ask(ctx, "health_noop")
	return err
}

func (h *remoteHealth) Version(context.Context) (string, error) { return h.version, nil }

func (h *remoteHealth) Unready(ctx context.Context, buckets []string) (loading map[string]bool, err error) {
	err = h.call(ctx, h.node, "health_unready", "", Question{Connection: h.number, Buckets: buckets}, &loading)
	return loading, err
}

func (h *remoteHealth) Usage(ctx context.Context, buckets []string) (usage map[string]health.Usage, err error) {
	err = h.call(ctx, h.node, "health_usage", "", Question{Connection: h.number, Buckets: buckets}, &usage)
	return usage, err
}

func (h *remoteHealth) Machine(ctx context.Context) (report *health.Report, err error) {
	err = h.call(ctx, h.node, "health_machine", "", Question{}, &report)
	return report, err
}

func (h *remoteHealth) Done() <-chan struct{} { return h.done }

func (h *remoteHealth) Close() error {
	h.end()
	h.waiting.Wait()
	return nil
}
