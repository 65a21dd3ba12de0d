package dcp

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/supervisor"
)

// Options configure the replications of one bucket into one node.
type Options struct {
	// System runs the processes. Only [Start] needs it. If [actors.Options].ActorSystem is set, the
	// processes also appear as actors in that Proto.Actor system.
	System *actors.System
	Bucket string
	// Consumer is the node that receives the data. The name is used in replication topologies and
	// as the DCP consumer name.
	Consumer string
	// Endpoints looks up how to reach a node. It must be safe for concurrent use.
	Endpoints func(node string) (kv.Endpoint, bool)
	Limits    Limits
	// Connections is the number of replications per producer, 1 to 64. Vbucket vb uses the
	// replication with the number vb mod Connections. The default is 1.
	Connections int
	// RequireTraffic keeps a replication from connecting until both of its nodes have enabled
	// client traffic for the bucket. That gives you time to compare a restarted engine's copies
	// with the others, before it sends or acknowledges any changes. Once you have enabled traffic
	// on the engine, call [Manager.Returned].
	RequireTraffic bool
	// Jitter returns a duration from 0 to its argument, which is added to a retry delay. The
	// default picks one at random. It must be safe for concurrent use.
	Jitter func(time.Duration) time.Duration
	// Log gets one line per state change. By default, nothing is logged.
	Log *slog.Logger
	// Events receives the events of all replications, if set.
	Events *actors.Bus[Event]
	// SupervisorEvents, if set, receives an event whenever one of the manager's supervised
	// processes starts or exits.
	SupervisorEvents *actors.Bus[supervisor.Event]
	// Metrics is where the replications register their metrics while they run, if set. Several
	// managers may share a registerer. If it rejects the metrics, the start fails with a
	// [MetricsError].
	Metrics prometheus.Registerer
}

// maxConnections is the highest number of replications per producer.
const maxConnections = 64

func (o Options) validate() (Options, error) {
	switch {
	case o.Bucket == "":
		return o, errors.New("dcp: Options.Bucket is empty")
	case o.Consumer == "":
		return o, errors.New("dcp: Options.Consumer is empty")
	case o.Endpoints == nil:
		return o, errors.New("dcp: Options.Endpoints is nil")
	case o.Connections < 0 || o.Connections > maxConnections:
		return o, fmt.Errorf("dcp: Options.Connections is %d, must be 0 to %d", o.Connections, maxConnections)
	case o.Limits.Flight > maxFlight:
		return o, fmt.Errorf("dcp: Limits.Flight is %d, must be at most %d", o.Limits.Flight, maxFlight)
	}
	if o.Connections == 0 {
		o.Connections = 1
	}
	o.Log = task.GuardLog(o.Log)
	if o.Jitter == nil {
		o.Jitter = func(d time.Duration) time.Duration { return rand.N(d + 1) }
	}
	o.Limits = o.Limits.withDefaults()
	return o, nil
}

// Limits are the timeouts and capacity limits for the replications of one bucket into one node. A
// zero field selects the default.
//
// Unless stated otherwise, a timeout measures the time without progress, not the total time.
// Timeouts are capped at 30 days. A request that would exceed a capacity limit is refused with an
// [OverloadedError].
type Limits struct {
	// Add limits the wait for the answer to an ADD_STREAM. CONTROL frames on the connection and
	// frames of the vbucket's stream count as progress. Default 30 s.
	Add time.Duration
	// AddAfterRollback replaces Add once the producer has asked for a rollback. Default 10 min.
	AddAfterRollback time.Duration
	// Close is the timeout for the engines' replies to a CLOSE_STREAM. It is also how long an
	// engine gets to end a stream that is left over from an earlier connection. Default 30 s.
	Close time.Duration
	// Takeover is the timeout for the second part of a takeover: from the reply to its ADD_STREAM
	// until the consumer's copy is active. Default 90 s.
	Takeover time.Duration
	// Connect limits each step of a handshake, unless the node's kv.Endpoint overrides
	// it. Default 10 s.
	Connect time.Duration
	// Join is how long a call waits for its replication to connect. Default 30 s.
	Join time.Duration
	// Stall is how long a node may leave data unread, so that nothing more can be written to its
	// socket, before the connection fails. Default 6 min.
	Stall time.Duration
	// Grace is how long a new epoch waits for the calls of older ones before it resets their
	// connections. Default 10 s.
	Grace time.Duration

	// Links is the maximum number of replications. Default 4096.
	Links int
	// Calls is the maximum number of calls to the [Manager] that can be pending at once. The same
	// limit applies to the requests that are waiting for one replication to reopen its connection,
	// as in [Manager.Fence]. Default 65536.
	Calls int
	// Backlog is the maximum number of unanswered vbucket operations per replication. Default
	// 131072, two for every possible vbucket.
	Backlog int
	// Suspects is the maximum number of vbuckets per replication that are set aside because a
	// crash's error names them. Their streams are retried one at a time. Vbuckets beyond the limit
	// are reopened together with the healthy ones. Default 64.
	Suspects int
	// Flight is how many control events a connection remembers for its crash report and
	// [Manager.Flight]. Each takes 32 bytes. The maximum is 65,536. Default 256.
	Flight int
}

// Bounds of [Limits].Flight.
const (
	defaultFlight = 256
	maxFlight     = 1 << 16
)

// longestLimit caps the timeouts, because some are multiplied and must not overflow.
const longestLimit = 30 * 24 * time.Hour

// lastRetry is the maximum backoff between attempts to open a connection.
const lastRetry = 10 * time.Second

// ShutTime is the longest that [Manager.Shut] takes.
func (l Limits) ShutTime() time.Duration { return 2 * l.withDefaults().Close }

// PrepareTime is the longest that [Manager.Prepare] takes.
func (l Limits) PrepareTime() time.Duration { return l.withDefaults().Grace + l.fenceTime() }

// OpenTime is the longest that [Manager.Apply] waits for a stream to open while no progress is
// being made.
func (l Limits) OpenTime() time.Duration {
	l = l.withDefaults()
	return l.Join + max(l.Add, l.AddAfterRollback)
}

// fenceTime is the longest that a fence takes: a complete handshake, plus the backoff before it.
func (l Limits) fenceTime() time.Duration { return 6*l.withDefaults().Connect + lastRetry }

func (l Limits) withDefaults() Limits {
	set := func(d *time.Duration, v time.Duration) {
		if *d <= 0 {
			*d = v
		}
		*d = min(*d, longestLimit)
	}
	set(&l.Add, 30*time.Second)
	set(&l.AddAfterRollback, 10*time.Minute)
	set(&l.Close, 30*time.Second)
	set(&l.Takeover, 90*time.Second)
	set(&l.Connect, 10*time.Second)
	set(&l.Join, 30*time.Second)
	set(&l.Stall, 6*time.Minute)
	set(&l.Grace, 10*time.Second)
	bound := func(n *int, v int) {
		if *n <= 0 {
			*n = v
		}
	}
	bound(&l.Links, 4096)
	bound(&l.Calls, 1<<16)
	bound(&l.Backlog, 1<<17)
	bound(&l.Suspects, 64)
	bound(&l.Flight, defaultFlight)
	return l
}
