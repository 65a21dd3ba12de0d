package dcp

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/supervisor"
)

// The child IDs of a replication's processes, as they appear in a [supervisor.Event] or a
// [supervisor.Node]. Each process also has its ID as its kind; see [actors.WithKind].
const (
	// ReplicatorID identifies the process that receives the manager's requests for a replication.
	// When a connection crashes, this process survives and reports the crash.
	ReplicatorID = "replicator"
	// ProducerConnectionID is the connection to the node that sends.
	ProducerConnectionID = "producer connection"
	// ConsumerConnectionID identifies the process that connects to the node that receives the data.
	// That process crashes, to force a reconnect, if the producer ends a stream before the consumer
	// has answered its ADD_STREAM. The stream's state on the consumer is unknown in that case.
	ConsumerConnectionID = "consumer connection"
)

// Supervisor returns the name of the supervisor of the replicator, as in
// [supervisor.Event].Supervisor.
func (r Replication) Supervisor() string { return "link " + r.Name() }

// ConnectionSupervisor returns the name of the supervisor of the two connections.
func (r Replication) ConnectionSupervisor() string { return "connections " + r.Name() }

// ReplicationOf returns the replication whose process an event is about. It returns false for any
// other process.
func ReplicationOf(e supervisor.Event) (Replication, bool) {
	r, ok := e.Tag.(Replication)
	return r, ok
}

// If the connections crash more often than this, the replication gives up.
const (
	connRestarts      = 3
	connRestartPeriod = 10 * time.Second
)

// replicationSpec is the supervision tree of one replication:
//
//	link supervisor              rest_for_one, intensity 0
//	├── replicator               permanent
//	└── connection supervisor    permanent, one_for_all, 3 restarts in 10 s
//	    ├── producer connection  permanent
//	    └── consumer connection  permanent
//
// The two connections crash together, because one is useless without the other. The replicator
// survives and sees why. When the connection supervisor gives up, so does the replication.
func replicationSpec(env *replicationEnv) supervisor.Spec {
	connections := supervisor.Spec{
		Name:      env.replication.ConnectionSupervisor(),
		Strategy:  supervisor.OneForAll,
		Intensity: connRestarts,
		Period:    connRestartPeriod,
		Log:       env.log,
		Events:    env.tree,
		Children: []supervisor.ChildSpec{
			{ID: ProducerConnectionID, Tag: env.replication, Start: func(c *actors.Context) (*actors.PID, error) {
				return c.StartLink(&producerConn{env: env}, actors.WithKind(ProducerConnectionID))
			}},
			{ID: ConsumerConnectionID, Tag: env.replication, Start: func(c *actors.Context) (*actors.PID, error) {
				return c.StartLink(newConsumerConn(env), actors.WithKind(ConsumerConnectionID))
			}},
		},
	}
	return supervisor.Spec{
		Name:      env.replication.Supervisor(),
		Strategy:  supervisor.RestForOne,
		Intensity: supervisor.Never,
		Log:       env.log,
		Events:    env.tree,
		Children: []supervisor.ChildSpec{
			{ID: ReplicatorID, Tag: env.replication, Start: func(c *actors.Context) (*actors.PID, error) {
				pid, err := c.StartLink(newReplicator(env), actors.WithKind(ReplicatorID))
				if err == nil {
					env.replicator.Store(pid)
				}
				return pid, err
			}},
			{
				ID: "connection supervisor", Tag: env.replication, Type: supervisor.TypeSupervisor,
				Start: func(c *actors.Context) (*actors.PID, error) {
					return c.StartLink(supervisor.New(connections), actors.WithKind("supervisor"))
				},
			},
		},
	}
}

// replicationChild returns the child spec of a replication. The child is temporary, so its
// supervisor never restarts it: the manager decides when to do that.
func replicationChild(env *replicationEnv) supervisor.ChildSpec {
	return supervisor.ChildSpec{
		ID:      env.replication.Name(),
		Tag:     env.replication,
		Restart: supervisor.Temporary,
		Type:    supervisor.TypeSupervisor,
		Start: func(c *actors.Context) (*actors.PID, error) {
			return c.StartLink(supervisor.New(replicationSpec(env)), actors.WithKind("supervisor"))
		},
	}
}

// answerLimit is a last-resort timeout for calls to a consumer connection that is stuck. The
// connection's own deadlines normally crash it much earlier.
const answerLimit = time.Hour

// handshakeGrace is how long a replication that is being stopped waits for its connections to
// finish opening. Abandoning a DCP_OPEN is risky: the node may process it late, and then close a
// newer connection that has the same name.
const handshakeGrace = time.Second

// replicator is the process that takes the calls of one replication. It monitors both connections,
// so that it learns of a crash before their supervisor restarts anything, and fails the calls in
// flight with the true cause.
type replicator struct {
	actors.Base
	env      *replicationEnv
	machine  *replicatorMachine
	callers  callers
	roles    map[actors.Ref]string
	producer net.Conn
	ticking  bool
	// stops holds the callers of a shutRequest that are waiting for the connections to finish
	// opening.
	stops []actors.From
	// announced is how many of the machine's pending effects the method announce has already
	// searched for crash events, so that no crash is published twice.
	announced int
	log       *slog.Logger
}

// Messages of the replicator.
type (
	// streamsRequest is a call from the manager. The answer is a streamsReply.
	streamsRequest struct{ changes []streamChange }
	streamsReply   struct {
		errs map[uint16]error
		err  error
		// incarnation is the number of the consumer connection that got the request; each reconnect
		// raises it. It is 0 if the request never reached a connection.
		incarnation uint64
	}
	// fenceRequest asks to close and reopen the consumer connection, which ends all its streams.
	// The reply comes once the new connection is open. fenceAfter is similar, but is satisfied by
	// any connection with a higher number (incarnation) than the given one, even if that connection
	// is open already.
	fenceRequest struct{}
	fenceAfter   struct{ incarnation uint64 }
	// shutRequest asks to close all streams before the replication is stopped. The reply is an
	// error or nil. If the connections are still being opened, the reply waits up to handshakeGrace
	// for them, unless the stop is urgent.
	shutRequest struct {
		limit  time.Duration
		urgent bool
	}
	// cancelRequest fails the calls that are queued until the connections are up.
	cancelRequest struct{ reason error }
	// disconnectRequest closes the connections because one of the nodes is unresponsive.
	// retryRequest makes one of the connections retry at once.
	disconnectRequest struct{ reason *CrashError }
	retryRequest      struct{ role string }
	replicatorTick    struct{}
	graceExpired      struct{}
	// replicationEvent carries an event to the manager; events arrive in order. Each start of a
	// replication creates a new [replicationEnv], so the manager compares the pointers to recognise
	// late events from before a restart.
	replicationEvent struct {
		env   *replicationEnv
		event Event
	}
)

func newReplicator(env *replicationEnv) *replicator {
	return &replicator{
		env:     env,
		machine: newReplicatorMachine(env.replication, env.limits),
		roles:   map[actors.Ref]string{},
		log:     env.logger("replicator"),
	}
}

// Init traps exits, so that the replicator handles its queued messages before it is shut down. One
// of them may be the connection crash that made the supervisor give up, and only the replicator can
// report that crash.
func (r *replicator) Init(c *actors.Context) error {
	c.TrapExits()
	return nil
}

func (r *replicator) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch msg := msg.(type) {
	case streamsRequest:
		r.machine.request(r.callers.add(from), msg.changes, c.Clock().Now())
	case fenceRequest:
		r.machine.fence(r.callers.add(from))
	case fenceAfter:
		r.machine.fenceAfter(r.callers.add(from), msg.incarnation)
	case shutRequest:
		r.machine.beginShut()
		r.shutConsumer(c, from, msg)
	default:
		return r.Base.HandleCall(c, from, msg)
	}
	return r.perform(c)
}

// shutConsumer handles a shutRequest. If the connections are up, it asks the consumer connection to
// close its streams. Otherwise there are no streams, and it replies at once or after a short wait
// for the connections to finish opening.
func (r *replicator) shutConsumer(c *actors.Context, from actors.From, stop shutRequest) {
	switch {
	case r.machine.joined:
		c.Request(r.machine.consumer.pid, stop.limit, shutStreams{}, from)
	case stop.urgent:
		from.Reply(nil)
	default:
		r.stops = append(r.stops, from)
		c.SendAfter(min(stop.limit, handshakeGrace), graceExpired{})
	}
}

func (r *replicator) answerStops() {
	for _, from := range r.stops {
		from.Reply(nil)
	}
	r.stops = nil
}

func (r *replicator) HandleCast(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case cancelRequest:
		r.machine.cancelWaiting(msg.reason)
	case disconnectRequest:
		r.machine.disconnect(msg.reason)
	case retryRequest:
		r.machine.silent = nil
		if side := r.machine.side(msg.role); side.pid != nil && !side.open {
			c.Send(side.pid, retryConnect{hurry: true})
		}
	default:
		return r.Base.HandleCast(c, msg)
	}
	return r.perform(c)
}

func (r *replicator) HandleInfo(c *actors.Context, msg any) error {
	now := c.Clock().Now()
	switch msg := msg.(type) {
	case connStarted:
		r.machine.handleStarted(msg.role, msg.pid, now)
		r.roles[c.Monitor(msg.pid)] = msg.role
		if !msg.pid.Alive() {
			// The connection process died before we monitored it, so handle its exit now. The Down
			// message would lack the exit reason, and would only arrive after the restarted process
			// has registered.
			r.machine.handleDown(msg.role, msg.pid, msg.pid.Reason(), now)
		}
	case connRefused:
		r.machine.handleConnectFailed(msg.err)
		if r.env.requireTraffic && msg.role == RoleConsumer && errors.Is(msg.err, mcbp.StatusTemporaryFailure) {
			r.machine.handleConsumerNotAdmitted()
		}
		r.env.meter.recordConnectFailure(msg.role, msg.err)
	case connOpened:
		if msg.role == RoleProducer && msg.pid == r.machine.producer.pid {
			r.producer = msg.conn
		}
		r.machine.handleOpened(msg.role, msg.pid, now)
	case consumerCrashed:
		// The consumer connection is about to exit. Publish its crash to subscribers now, but leave
		// the other effects, such as failing its calls, until it has exited.
		r.machine.handleDown(RoleConsumer, msg.pid, msg.reason, now)
		c.Send(msg.pid, exitNow{})
		r.announce()
		return nil
	case actors.Down:
		role := r.roles[msg.Ref]
		delete(r.roles, msg.Ref)
		r.machine.handleDown(role, msg.PID, msg.Reason, now)
	case actors.Response:
		r.handleAnswer(msg)
	case streamEnd:
		r.publish(c, StreamEnded{Link: r.env.replication, VB: msg.vb, Reason: msg.reason, At: now})
	case replicatorTick:
		r.ticking = false
		r.machine.tick(now)
	case graceExpired:
		r.answerStops()
	case actors.Exit:
		return msg.Reason
	default:
		return fmt.Errorf("replicator: unexpected message %T", msg)
	}
	return r.perform(c)
}

// handleAnswer handles an answer from the consumer connection, or the reason why there is none.
func (r *replicator) handleAnswer(msg actors.Response) {
	switch tag := msg.Tag.(type) {
	case callID:
		if msg.Err != nil {
			r.machine.handleCallFailure(tag, msg.Err)
			return
		}
		errs, _ := msg.Value.(map[uint16]error)
		r.machine.handleAnswer(tag, errs)
	case actors.From:
		if msg.Err != nil {
			tag.Fail(msg.Err) // the manager adds the replication's name
			return
		}
		tag.Reply(nil)
	}
}

// announce publishes the crash events in r.machine.out to subscribers early, so that a subscriber
// whose call fails in a crash sees the cause before the error.
//
// The manager gets these events separately, and must still get them after the replies.
func (r *replicator) announce() {
	for _, e := range r.machine.out[r.announced:] {
		events, _ := e.(publishEffect)
		if crash, ok := events.Event.(ReplicationCrashed); ok {
			crash.VBs = slices.Clone(crash.VBs) // the manager gets the original
			r.env.events.Publish(crash)
		}
	}
	r.announced = len(r.machine.out)
}

// perform carries out the machine's effects.
func (r *replicator) perform(c *actors.Context) error {
	r.announce()
	r.announced = 0
	for _, e := range r.machine.take() {
		switch e := e.(type) {
		case joinEffect:
			r.log.Info("link_up", "incarnation", r.machine.incarnation)
			c.Send(r.machine.consumer.pid, joinProducer{conn: r.producer, pid: r.machine.producer.pid})
		case forwardEffect:
			c.Request(r.machine.consumer.pid, answerLimit, changeStreams{changes: e.Changes}, e.Call)
		case replyEffect:
			r.callers.take(e.Call).Reply(streamsReply{errs: e.Errs, err: e.Err, incarnation: e.Incarnation})
		case publishEffect:
			r.publish(c, e.Event)
		case closeConsumerEffect:
			c.Exit(r.machine.consumer.pid, e.Reason)
		}
	}
	if !r.machine.isOpening() {
		r.answerStops()
	}
	if r.machine.isWaiting() && !r.ticking {
		r.ticking = true
		c.SendAfter(max(r.env.limits.withDefaults().Join/8, 10*time.Millisecond), replicatorTick{})
	}
	return nil
}

func (r *replicator) publish(c *actors.Context, event Event) {
	crash, crashed := event.(ReplicationCrashed)
	if crashed {
		r.log.Info("link_crashed", "incarnation", crash.Incarnation, "err", crash.Reason, "vbs", crash.VBs)
	}
	r.env.meter.event(event)
	c.Send(r.env.manager, replicationEvent{env: r.env, event: event})
	if !crashed { // announce has published it
		r.env.events.Publish(event)
	}
}
