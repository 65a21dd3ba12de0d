package dcp

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
	"github.com/shearpin/shearpin/supervisor"
)

// replicationEnv is shared by the processes of one replication. It is complete once the supervisor
// has started them, and read-only afterwards.
type replicationEnv struct {
	replication Replication
	limits      Limits
	endpoints   func(node string) (kv.Endpoint, bool)
	log         *slog.Logger
	events      *actors.Bus[Event]
	tree        *actors.Bus[supervisor.Event]
	manager     *actors.PID
	jitter      func(time.Duration) time.Duration // Options.Jitter
	// requireTraffic is Options.RequireTraffic.
	requireTraffic bool
	snappy         compression
	meter          *replicationMeter
	traffic        *replicationTraffic
	// replicator is the process that runs this replication, to which both connection processes
	// report. It is set before they start.
	replicator atomic.Pointer[actors.PID]
	// flight is the flight recorder of the current consumer connection.
	flight atomic.Pointer[flightRecorder]
	// reached is the address at which we last connected to the producer.
	reached atomic.Pointer[string]
}

// hasAddressChanged reports whether the producer's address has changed since the last connection to
// it. The old address may now belong to another node with the same bucket.
func (e *replicationEnv) hasAddressChanged() bool {
	endpoint, known := e.endpoints(e.replication.Producer)
	reached := e.reached.Load()
	return known && reached != nil && *reached != endpoint.Addr
}

func (e *replicationEnv) logger(part string) *slog.Logger {
	return e.log.With("part", part, "bucket", e.replication.Bucket, "producer", e.replication.Producer,
		"consumer", e.replication.Consumer, "conn", e.replication.Conn)
}

const (
	firstRetry = 100 * time.Millisecond
	// absentRetry is the maximum backoff after a temporary failure, for example while the node is
	// down or starting. Other failures back off for longer, up to lastRetry.
	absentRetry = time.Second
)

// connector opens the socket of a connection process. It retries by itself, so that a node that is
// down doesn't use up the supervisor's restarts.
type connector struct {
	env      *replicationEnv
	role     string
	attempts int
	// pause is the backoff timer for the next attempt. It is running while waiting is true.
	pause   actors.Timer
	waiting bool
}

// Messages from a connection process to itself and to its replicator.
type (
	// retryConnect tells a process that is backing off to try connecting now. If its hurry field is
	// set, the backoff also starts again from the shortest delay.
	retryConnect  struct{ hurry bool }
	socketOpened  struct{ conn net.Conn }
	connectFailed struct{ err error }

	connStarted struct {
		role string
		pid  *actors.PID
	}
	connOpened struct {
		role string
		pid  *actors.PID
		conn net.Conn
	}
	connRefused struct {
		role string
		err  error
	}
	streamEnd struct {
		vb     uint16
		reason mcbp.EndReason
	}
)

// begin tells the replicator that this connection process has started, and makes the first attempt
// to connect.
func (cn *connector) begin(c *actors.Context) {
	c.Send(cn.env.replicator.Load(), connStarted{role: cn.role, pid: c.Self()})
	cn.attempt(c)
}

// attempt opens the socket in the background. The socket closes when the process ends.
func (cn *connector) attempt(c *actors.Context) {
	process := c.Ctx()
	c.Go(func(ctx context.Context) any {
		conn, err := cn.dial(ctx)
		if err != nil {
			return connectFailed{err: err}
		}
		context.AfterFunc(process, func() { kv.Abort(conn) })
		return socketOpened{conn: conn}
	})
}

func (cn *connector) dial(ctx context.Context) (net.Conn, error) {
	replication := cn.env.replication
	node, open := replication.Consumer, kv.DCPOpen{
		Bucket: replication.Bucket, Name: replication.Name(), Role: kv.Consumer, ConsumerName: replication.Consumer,
	}
	if cn.role == RoleProducer {
		node, open = replication.Producer, kv.DCPOpen{Bucket: replication.Bucket, Name: replication.Name(), Role: kv.Producer}
	}
	open.RequireTraffic = cn.env.requireTraffic
	endpoint, err := endpointOf(cn.env.endpoints, node, cn.env.limits)
	if err != nil {
		return nil, err
	}
	if endpoint.TLS != nil || endpoint.TLSSource != nil {
		endpoint.Dial = underTLS(endpoint.Dial)
	}
	if cn.role == RoleConsumer {
		conn, granted, err := kv.NegotiateDCP(ctx, endpoint, open)
		if err == nil {
			cn.env.snappy.atConsumer(granted.Snappy)
		}
		return conn, err
	}
	open.WithoutSnappy = cn.env.snappy.hasRefused()
	conn, granted, err := kv.NegotiateDCP(ctx, endpoint, open)
	if err == nil && granted.Snappy && cn.env.snappy.hasRefused() { // the consumer refused Snappy while the producer was connecting
		kv.Abort(conn)
		open.WithoutSnappy = true
		conn, granted, err = kv.NegotiateDCP(ctx, endpoint, open)
	}
	if err == nil {
		cn.env.snappy.atProducer(granted.Snappy)
		cn.env.reached.Store(&endpoint.Addr)
	}
	return conn, err
}

type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// underTLS returns a dialer whose sockets let the relay read and write TLS records in batches.
func underTLS(dial dialFunc) dialFunc {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		socket, err := dial(ctx, network, addr)
		if err != nil || socket == nil { // package kv reports a missing socket
			return nil, err
		}
		return relay.UnderTLS(socket), nil
	}
}

// endpointOf looks up the endpoint of node. If the endpoint sets no StepTimeout, Limits.Connect is
// used as the timeout for each step of the handshake.
func endpointOf(endpoints func(string) (kv.Endpoint, bool), node string, limits Limits) (kv.Endpoint, error) {
	endpoint, ok := endpoints(node)
	if !ok {
		return endpoint, fmt.Errorf("%w: %q", ErrUnknownNode, node)
	}
	if endpoint.StepTimeout <= 0 {
		endpoint.StepTimeout = limits.withDefaults().Connect
	}
	return endpoint, nil
}

// handleFailure schedules the next attempt and tells the replicator why this one failed.
func (cn *connector) handleFailure(c *actors.Context, err error) {
	c.Send(cn.env.replicator.Load(), connRefused{role: cn.role, err: err})
	longest := lastRetry
	if kv.MayReturn(err) {
		longest = absentRetry
	}
	wait := backoff(cn.attempts, firstRetry, longest, cn.env.jitter)
	if cn.attempts == 0 {
		cn.env.logger("connection").Info("connection_refused", "role", cn.role, "err", err, "retry_in", wait)
	}
	cn.attempts++
	cn.pause, cn.waiting = c.SendAfter(wait, retryConnect{}), true
}

// retry cuts the current backoff short, if any.
func (cn *connector) retry(c *actors.Context, r retryConnect) {
	if r.hurry {
		cn.attempts = 0
		cn.pause.Stop()
	}
	if cn.waiting {
		cn.waiting = false
		cn.attempt(c)
	}
}

// handleOpened hands the socket to the replicator.
func (cn *connector) handleOpened(c *actors.Context, conn net.Conn) {
	cn.env.logger("connection").Info("connection_open", "role", cn.role, "attempts", cn.attempts+1)
	c.Send(cn.env.replicator.Load(), connOpened{role: cn.role, pid: c.Self(), conn: conn})
}

// backoff returns the delay before a retry. The delay doubles with each attempt, from first up to
// last, plus up to 25% jitter so that replications don't retry in lockstep.
func backoff(attempt int, first, last time.Duration, jitter func(time.Duration) time.Duration) time.Duration {
	d := last
	if attempt < 20 {
		d = min(first<<attempt, last)
	}
	return d + jitter(d/4)
}

// compression keeps the two ends of a replication in agreement about Snappy. Either node may refuse
// the feature, and a consumer that has refused it can't read compressed documents. So once the
// consumer has refused, we no longer ask the producer for it. The two ends connect concurrently, so
// the producer may have agreed already. In that case both connections are closed and reopened.
//
// A compression is kept across reconnects, so that the refusal is remembered. It is safe for
// concurrent use.
type compression struct {
	mu              sync.Mutex
	consumerRefused bool
	producerAgreed  bool
}

func (c *compression) atConsumer(agreed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.consumerRefused = !agreed
}

func (c *compression) atProducer(agreed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.producerAgreed = agreed
}

// hasRefused reports whether the consumer has refused Snappy, in which case it must not be
// requested from the producer.
func (c *compression) hasRefused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.consumerRefused
}

// check returns a FeatureMismatch if the producer agreed to Snappy and the consumer refused it. It
// is called before the two ends are connected to each other.
func (c *compression) check(replication Replication) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.producerAgreed && c.consumerRefused {
		return &FeatureMismatch{Feature: mcbp.FeatureSnappy, Producer: replication.Producer, Consumer: replication.Consumer}
	}
	return nil
}
