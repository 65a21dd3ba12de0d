package nodeagent

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// serverOptions configure a [server].
type serverOptions struct {
	// Node is the name of the node.
	Node string
	// Release is the agent's release, for display only. Engine is the address at which the agent
	// reaches its KV engine.
	Release, Engine string
	// User returns the name with which the agent logs in to engines.
	User func() string
	// Workers runs the supervision trees of this node's buckets only.
	Workers *bucketworker.Pool
	// Directory is called when the nodes' addresses have changed, and Returned when another node
	// can be reached again. They must not block.
	Directory func(wire.Directory)
	Returned  func(node string)
	// Requests are handlers for further requests, by name.
	Requests map[string]engine.Handler
	// State is the path of the file that records which manager leads. If it is empty, that record
	// is only kept in memory. Only one agent can have the file open at a time.
	State  string
	Errors *errdata.Codecs
	// Stops relays the node's requests for a handover before it stops. The server tells it when the
	// node joins or leaves a cluster, because a node without a cluster has nothing to hand over. It
	// may be nil.
	Stops *handover.Relay

	Fence *fence

	// Events and SupervisorEvents are forwarded to the manager.
	Events           *actors.Bus[dcp.Event]
	SupervisorEvents *actors.Bus[supervisor.Event]
	Log              *slog.Logger
	// Clock measures the manager's lease. Nil means a clock that keeps running while the machine is
	// suspended.
	Clock actors.Clock
}

// server handles managers' requests. It is an http.Handler.
type server struct {
	serverOptions
	requests map[string]engine.Handler
	// started is when the server started. The agent and its managers express times as milliseconds
	// since then: see [server.clockMS].
	started     time.Time
	file        *stateFile
	mirror      *mirror.File
	events      *eventLog
	unsubscribe []func()
	// encodings caches encoded answers, which saves work while buckets are idle.
	encodings encodings
	// bodies limits the memory for requests that are being read.
	bodies *semaphore.Weighted
	// ctx ends with Close.
	ctx   context.Context
	close context.CancelCauseFunc
	// running tracks the goroutines of orders.
	running task.Group
	// changing is held while the leader is being changed, which may have to wait for the disk.
	changing chan struct{}
	// refused remembers the last manager that was denied a session, and the reason, so that its
	// retries aren't logged again. Only access it while holding s.changing.
	refused refusal
	// The error in unrecorded is set if the agent has failed to write the current leader to its
	// state file. The agent returns it for most requests that change something, because after a
	// restart it would obey the previous leader again. [needsNoRecord] lists the exceptions.
	unrecorded atomic.Pointer[wire.Unrecorded]

	mu         sync.Mutex
	leadership leadership
	orders     orders
	// sessionCtx ends with the leader's session, or when another manager takes over.
	sessionCtx context.Context
	endSession context.CancelCauseFunc
	// directory is the revision of the newest list of engine addresses, a [wire.Directory], that
	// the current leader has sent. Older lists are ignored.
	directory uint64
	// armed is the same for the leader's [wire.Arm] orders.
	armed  uint64
	timer  actors.Stopper
	closed bool
}

var _ http.Handler = (*server)(nil)

var errClosed = errors.New("the agent is shutting down")

// newServer opens the state file. It fails with [ErrStateInUse] if another server has it open.
func newServer(o serverOptions) (*server, error) {
	file, err := openState(o.State, o.Node)
	if err != nil {
		return nil, err
	}
	if o.Clock == nil {
		o.Clock = bootClock{}
	}
	s := &server{
		serverOptions: o, started: o.Clock.Now(), file: file, events: newEventLog(), orders: newOrders(),
		bodies: semaphore.NewWeighted(maxBodies), changing: make(chan struct{}, 1),
		leadership: leadership{
			node: o.Node, instance: rand.Text(), leader: file.slot.leader, lastSessionEnd: o.Clock.Now(), lastHeartbeat: o.Clock.Now(),
		},
	}
	s.openMirror()
	s.requests = s.handlers()
	s.ctx, s.close = context.WithCancelCause(context.Background())
	s.sessionCtx, s.endSession = context.WithCancelCause(s.ctx)
	s.endSession(errClosed) // there is no leader yet
	s.unsubscribe = []func(){
		o.Events.Hear(func(e dcp.Event) { s.logEvent(e) }),
		o.SupervisorEvents.Hear(func(e supervisor.Event) { s.logEvent(e) }),
	}
	return s, nil
}

// Close ends all requests, and drops commands that have not started. It does not stop
// the bucket workers.
func (s *server) Close() error {
	s.mu.Lock()
	already := s.closed
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.mu.Unlock()
	if already {
		return nil
	}
	for _, stop := range s.unsubscribe {
		stop()
	}
	s.close(errClosed)
	s.Workers.Suspend()
	s.running.Wait()
	return s.file.close()
}

// StateSet sends the manager an event that a vbucket copy's state has been set. The bucket workers
// call it, through [bucketworker.Options].
func (s *server) StateSet(bucket, node string, c workercmd.CopyState) {
	s.logEvent(wire.StateSet{Bucket: bucket, Node: node, CopyState: c, At: time.Now()})
}

func (s *server) logEvent(event any) {
	if line, ok := wire.EncodeEvent(event, s.Errors); ok {
		s.events.add(line)
	}
}

// Status is the state of an agent and its manager.
type Status struct {
	// Cluster is the UUID of the agent's cluster. It is empty if the agent doesn't belong to one.
	Cluster string
	// Instance identifies this run of the agent. It is chosen at random at each start.
	Instance string
	// Silence is how long the agent has been without a manager, 0 if it has one.
	Silence time.Duration
	// Orphaned are the vbuckets that were being moved when the manager went away, by bucket. They
	// are not replicated until there is a manager again.
	Orphaned map[string][]uint16
}

// statusTimeout is how long Status waits for the bucket workers. They answer at once, unless the
// machine is overloaded.
const statusTimeout = time.Second

// Status returns the current state. It may be called from any goroutine.
func (s *server) Status() Status {
	s.mu.Lock()
	now, l := s.Clock.Now(), &s.leadership
	s.expire(now)
	status := Status{Cluster: l.Cluster, Instance: l.instance}
	if l.session == "" {
		status.Silence = max(now.Sub(l.lastSessionEnd), 1)
	}
	s.mu.Unlock()
	if status.Silence > 0 {
		ctx, cancel := context.WithTimeout(s.ctx, statusTimeout)
		defer cancel()
		status.Orphaned = s.Workers.Orphaned(ctx)
	}
	return status
}

// HasLeader reports whether the agent obeys a manager now. It does not block.
func (s *server) HasLeader() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire(s.Clock.Now())
	return s.leadership.session != "" && s.unrecorded.Load() == nil
}

// leaderSilence returns the time since a leader's last heartbeat.
func (s *server) leaderSilence() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Clock.Now().Sub(s.leadership.lastHeartbeat)
}

// tick ends the session if it has expired, and discards the stored replies that are too old.
func (s *server) tick() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.Clock.Now()
	s.timer = nil
	s.expire(now)
	s.orders.forget(now)
	s.schedule(now)
}

// schedule sets the timer for the next call of [server.tick], if there is a session or a stored
// answer that can expire. s.mu must be held.
//
// The delay is at most a second, even if nothing expires that soon. Timers stop while the machine
// is suspended, so a longer timer would fire long after the expiry.
func (s *server) schedule(now time.Time) {
	if s.timer != nil || s.closed || (s.leadership.session == "" && len(s.orders.answered) == 0) {
		return
	}
	pause := time.Second
	if s.leadership.session != "" {
		pause = min(pause, max(s.leadership.until.Sub(now), 0))
	}
	s.timer = s.Clock.AfterFunc(pause, func() {
		_ = task.Guard(s.Log, func() error { s.tick(); return nil }) // requests check the lease too
	})
}

// expire ends the session if its lease has run out. s.mu must be held.
func (s *server) expire(now time.Time) {
	session := s.leadership.session
	if !s.leadership.expire(now) {
		return
	}
	s.Log.Warn("manager_silent", "term", s.leadership.Term.String(), "manager", s.leadership.Manager)
	s.dropRequests(&wire.NoSession{Session: session})
}

// dropRequests cancels the leading manager's requests, because its session is over. Commands that
// the bucket workers have already sent to an engine aren't affected. s.mu must be held.
func (s *server) dropRequests(reason error) {
	s.endSession(reason)
	s.Workers.Suspend()
}

// bootClock is a clock that keeps running while the machine is suspended. With a clock that stops,
// the agent would still accept a session after waking up, although the manager's lease on the store
// may have expired meanwhile.
type bootClock struct{ actors.RealClock }

func (bootClock) Now() time.Time { return timing.BootTime() }
