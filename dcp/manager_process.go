package dcp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	// managerTickEvery is the longest delay before a retry or the end of a grace period is noticed.
	managerTickEvery = 250 * time.Millisecond
	// restingTickEvery is the tick interval while the manager is idle. Such a tick only checks
	// whether a producer's address has changed. The ticks fall on whole seconds, so that the
	// program wakes up once for the managers of all buckets.
	restingTickEvery = time.Second
)

// managerProcess carries out the manager machine's effects. It never blocks on a node or a
// supervisor.
type managerProcess struct {
	actors.Base
	opts         Options
	replications *actors.PID
	machine      *managerMachine
	callers      callers
	running      map[replicationKey]*runningReplication
	metrics      *metrics
	traffic      *traffic
	engines      engines
	log          *slog.Logger

	tick actors.Timer
	// resting is non-nil while the state machine is idle and needs no ticks. It caches the
	// machine's status, which can't change during that time.
	resting *Status
}

// Messages to the manager.
type (
	// request passes a call to the machine, which answers it.
	request func(p *managerProcess, id callID, now time.Time)
	// notice is a one-way message to the machine. It has no answer.
	notice func(m *managerMachine, now time.Time)

	statusRequest struct{}
	managerTick   struct{}
)

// outcome is a message that a background goroutine sends to the process when it has finished. The
// process calls the function, which can therefore safely update the process's state.
type outcome func(now time.Time)

func newManagerProcess(opts Options, replications *actors.PID, metrics *metrics, traffic *traffic) *managerProcess {
	p := &managerProcess{
		opts:         opts,
		replications: replications,
		machine:      newManagerMachine(opts.Bucket, opts.Consumer, opts.Connections, opts.Limits),
		running:      map[replicationKey]*runningReplication{},
		metrics:      metrics,
		traffic:      traffic,
		log:          opts.Log.With("part", "manager", "bucket", opts.Bucket, "consumer", opts.Consumer),
	}
	p.machine.jitter = opts.Jitter
	p.engines = engines{opts: opts, log: p.log}
	return p
}

func (p *managerProcess) Init(c *actors.Context) error {
	if err := p.metrics.register(c.Ctx(), c.Log()); err != nil {
		return err
	}
	p.tick = c.SendAfter(managerTickEvery, managerTick{})
	return nil
}

// wake ends the idle mode: it drops the cached status and returns to the normal tick interval. It
// must be called before anything that may change the state machine.
func (p *managerProcess) wake(c *actors.Context) {
	if p.resting != nil {
		p.resting = nil
		p.tick.Stop()
		p.tick = c.SendAfter(managerTickEvery, managerTick{})
	}
}

// handleTick runs the state machine's periodic work and schedules the next tick. While the machine
// is idle, it only checks for changed addresses, and ticks are less frequent.
func (p *managerProcess) handleTick(c *actors.Context, now time.Time) {
	if changed := p.checkAddresses(); changed || p.resting == nil {
		p.resting = nil
		p.machine.tick(now)
		p.forgetReplications()
		if p.machine.atRest() {
			p.resting = new(p.machine.status())
		}
	}
	next := managerTickEvery
	if p.resting != nil {
		next = now.Truncate(restingTickEvery).Add(restingTickEvery).Sub(now)
	}
	p.tick = c.SendAfter(next, managerTick{})
}

func (p *managerProcess) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch msg := msg.(type) {
	case request:
		p.wake(c)
		msg(p, p.callers.add(from), c.Clock().Now())
	case flightRequest:
		p.flight(from, msg.key)
	case statusRequest:
		from.Reply(p.status())
	default:
		return p.Base.HandleCall(c, from, msg)
	}
	p.perform(c)
	return nil
}

func (p *managerProcess) HandleCast(c *actors.Context, msg any) error {
	tell, ok := msg.(notice)
	if !ok {
		return p.Base.HandleCast(c, msg)
	}
	p.wake(c)
	tell(p.machine, c.Clock().Now())
	p.perform(c)
	return nil
}

func (p *managerProcess) HandleInfo(c *actors.Context, msg any) error {
	now := c.Clock().Now()
	if _, tick := msg.(managerTick); !tick {
		p.wake(c)
	}
	switch msg := msg.(type) {
	case replicationEvent:
		p.replicationEvent(msg, now)
	case actors.Response:
		p.handleAnswer(c, msg, now)
	case actors.Down:
		p.replicationDown(msg, now)
	case managerTick:
		p.handleTick(c, now)
	case outcome:
		msg(now)
	default:
		return fmt.Errorf("replication manager: unexpected message %T", msg)
	}
	p.perform(c)
	return nil
}

// checkAddresses replaces connections to nodes whose address has changed, and reports whether it
// found any.
func (p *managerProcess) checkAddresses() (changed bool) {
	for key, r := range p.running {
		if r.env.hasAddressChanged() {
			p.machine.handleAddressChanged(key)
			changed = true
		}
	}
	return changed
}

// replicationEvent passes an event from a replication, such as a crash, to the state machine. It
// ignores the event if the processes that sent it have since been stopped or replaced.
func (p *managerProcess) replicationEvent(m replicationEvent, now time.Time) {
	key := keyOf(m.env.replication)
	if r, ok := p.running[key]; !ok || r.env != m.env {
		return
	}
	switch e := m.event.(type) {
	case ReplicationUp:
		p.machine.replicationIsUp(key, e.Incarnation, e.At)
	case ReplicationCrashed:
		p.machine.handleReplicationCrashed(key, e.Incarnation, e.Reason, e.VBs, e.At)
	case ReplicationFenced:
		p.machine.handleReplicationCrashed(key, e.Incarnation, ErrFenced, nil, e.At)
	case StreamEnded:
		p.machine.handleStreamEnded(key, e.VB, now)
	}
}

func (p *managerProcess) handleAnswer(c *actors.Context, msg actors.Response, now time.Time) {
	switch tag := msg.Tag.(type) {
	case sentCall:
		reply := p.replyOf(tag.key, msg)
		p.machine.handleReplicatorAnswer(tag.id, reply.errs, reply.err, reply.incarnation, now)
	case sentFence:
		if err := p.replyOf(tag.key, msg).err; errors.Is(err, errNotAdmitted) {
			p.fence(c, tag.key, true, nil, tag.done)
		} else {
			tag.done(err)
		}
	case reconnect: // the outcome is reported through the replication's events
	}
}

func wrapFence(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("fence: %w", err)
}

// replyOf returns a replicator's reply to a call. If there is none, for example because the
// replicator has died, replyOf makes up a reply with the error. That reply says that the call may
// have reached a connection, because its outcome is unknown.
func (p *managerProcess) replyOf(key replicationKey, msg actors.Response) streamsReply {
	reply, ok := msg.Value.(streamsReply)
	switch {
	case msg.Err != nil:
		return streamsReply{err: p.machine.causeOf(key, msg.Err), incarnation: p.machine.lastIncarnation(key)}
	case !ok:
		return streamsReply{err: fmt.Errorf("replicator answered with %T", msg.Value)}
	}
	return reply
}

// sentCall is attached to a batch of stream operations that we send to a replicator. It comes back
// with the reply, and identifies the batch.
type sentCall struct {
	id  callID
	key replicationKey
}

// sentFence tags a request to the replicator that ends all streams of a connection, as
// [Manager.Fence] does. When the reply arrives, done is called with the result.
type sentFence struct {
	key  replicationKey
	done func(error)
}

// fence makes the engine end all streams of a replication's consumer connection, and passes the
// result to the callback. Normally it asks the replicator to reopen the connection.
//
// byName is set if the replication isn't running or can't connect yet. fence then briefly opens a
// connection of its own with the same name, which makes the engine close the old one.
func (p *managerProcess) fence(c *actors.Context, key replicationKey, byName bool, msg any, done func(error)) {
	if !byName {
		p.request(c, key, p.engines.fenceLimit(), msg, sentFence{key, done})
		return
	}
	name := p.machine.replicationOf(key).Name()
	c.Go(func(ctx context.Context) any {
		err := p.engines.nuke(ctx, name)
		return outcome(func(time.Time) { done(err) })
	})
}

func (p *managerProcess) perform(c *actors.Context) {
	for effects := p.machine.takeEffects(); len(effects) > 0; effects = p.machine.takeEffects() {
		for _, e := range effects {
			p.act(c, e)
		}
	}
}

func (p *managerProcess) act(c *actors.Context, e managerEffect) {
	switch e := e.(type) {
	case startReplication:
		p.startReplication(c, e.key)
	case stopReplication:
		p.stopReplication(c, e.key, e.urgent)
	case callReplicator:
		p.request(c, e.key, p.answerLimit(), streamsRequest{changes: e.changes}, sentCall{id: e.id, key: e.key})
	case cancelWaiting:
		c.Cast(p.running[e.key].env.replicator.Load(), cancelRequest{e.reason})
	case disconnect:
		p.log.Info("link_disconnected", "producer", e.key.producer, "conn", e.key.conn, "err", e.reason)
		c.Cast(p.running[e.key].env.replicator.Load(), disconnectRequest{e.reason})
	case retryNow:
		c.Cast(p.running[e.key].env.replicator.Load(), retryRequest{e.role})
	case reconnect:
		p.log.Info("link_reset", "producer", e.key.producer, "conn", e.key.conn)
		p.request(c, e.key, p.engines.fenceLimit(), fenceRequest{}, e)
	case fenceTakeover:
		p.fence(c, e.key, e.byName, fenceAfter{incarnation: e.after}, func(err error) {
			p.machine.handleTakeoverFenced(e.key, e.after, err)
		})
	case fenceReplication:
		p.fence(c, e.key, e.byName, fenceRequest{}, func(err error) { p.machine.answer(e.call, wrapFence(err)) })
	case nukeStale:
		c.Go(func(ctx context.Context) any {
			_, err := p.engines.nukeAll(ctx, nil)
			return outcome(func(time.Time) { p.machine.handleStaleNuked(err) })
		})
	case nukeForeign:
		c.Go(func(ctx context.Context) any {
			ended, err := p.engines.nukeAll(ctx, e.ours)
			return outcome(func(now time.Time) { p.machine.handleForeignNuked(ended, err, now) })
		})
	case findRival:
		name := p.machine.replicationOf(e.key).Name()
		c.Go(func(ctx context.Context) any {
			found := p.engines.hasConnection(ctx, e.node, name)
			return outcome(func(now time.Time) { p.machine.handleRivalCheck(e.key, found, now) })
		})
	case askProducer:
		c.Go(func(ctx context.Context) any {
			admits := p.engines.admits(ctx, e.key.producer)
			return outcome(func(now time.Time) { p.machine.handleProducerAnswer(e.id, e.key, admits, now) })
		})
	case answerManager:
		p.callers.take(e.call).Fail(e.err) // nil means success
	case publishManager:
		p.publish(e.event)
	}
}

// answerLimit returns the timeout for a call to a replicator. It is longer than the replicator's
// own timeouts, so that those expire first and we get an error that says what is stuck.
func (p *managerProcess) answerLimit() time.Duration { return p.opts.Limits.Join + 2*answerLimit }

// request calls the replicator of a running replication.
func (p *managerProcess) request(c *actors.Context, key replicationKey, limit time.Duration, msg, tag any) {
	c.Request(p.running[key].env.replicator.Load(), limit, msg, tag)
}

func (p *managerProcess) publish(event Event) {
	switch e := event.(type) {
	case ReplicationGaveUp:
		p.metrics.replication(keyOf(e.Link)).event(e)
		p.log.Warn("link_gave_up", "producer", e.Producer, "conn", e.Conn, "err", e.Reason)
	case StreamHeld:
		p.log.Info("stream_held", "producer", e.Producer, "conn", e.Conn, "vb", e.VB, "rollback", e.Seqno)
	case StreamLost:
		p.log.Info("stream_lost", "producer", e.Producer, "conn", e.Conn, "vb", e.VB, "owner", e.Owner, "epoch", e.Epoch)
	}
	if p.opts.Events != nil {
		p.opts.Events.Publish(event)
	}
}

// flightRequest asks for the flight record of a replication. The answer is a []FlightEvent.
type flightRequest struct{ key replicationKey }

func (p *managerProcess) flight(from actors.From, key replicationKey) {
	r, ok := p.running[key]
	if !ok {
		from.Fail(p.machine.replicationOf(key).wrap(ErrNoReplication))
		return
	}
	from.Reply(r.env.flight.Load().events())
}

// status returns the machine's status, plus the time at which each node was last heard from.
func (p *managerProcess) status() (s Status) {
	if p.resting != nil {
		s = p.resting.clone()
	} else {
		s = p.machine.status()
	}
	s.Heard = p.traffic.lastHeard(p.opts.Consumer)
	return s
}

// forgetReplications drops the counters of replications that no longer exist.
func (p *managerProcess) forgetReplications() {
	ended := func(key replicationKey) bool { return p.machine.replications[key] == nil && p.running[key] == nil }
	p.metrics.forget(ended)
	p.traffic.forget(ended)
}

// runningReplication is a replication whose supervisor is running, starting or stopping.
type runningReplication struct {
	env      *replicationEnv
	ref      actors.Ref
	stopping bool
}

// startReplication starts a replication's supervisor. It doesn't wait, because the parent
// supervisor may be waiting for another replication to end.
func (p *managerProcess) startReplication(c *actors.Context, key replicationKey) {
	env := &replicationEnv{
		replication:    p.machine.replicationOf(key),
		limits:         p.opts.Limits,
		endpoints:      p.opts.Endpoints,
		requireTraffic: p.opts.RequireTraffic,
		log:            p.opts.Log,
		events:         p.opts.Events,
		tree:           p.opts.SupervisorEvents,
		manager:        c.Self(),
		jitter:         p.opts.Jitter,
		meter:          p.metrics.replication(key),
		traffic:        p.traffic.replication(key),
	}
	env.meter.recordStart()
	p.running[key] = &runningReplication{env: env}
	limit := p.opts.Limits.Connect
	c.Go(func(ctx context.Context) any {
		sup, err := withTimeout(ctx, limit, func(ctx context.Context) (*actors.PID, error) {
			return supervisor.StartChild(ctx, p.replications, replicationChild(env))
		})
		if err != nil {
			// Clean up for the next attempt. The child may have started despite the error, or the
			// supervisor may still have an earlier child with the same ID.
			_, _ = withTimeout(ctx, limit, func(ctx context.Context) (any, error) {
				return nil, supervisor.TerminateChild(ctx, p.replications, env.replication.Name())
			})
		}
		return outcome(func(now time.Time) { p.handleLaunched(c, env, sup, err, now) })
	})
}

func withTimeout[T any](ctx context.Context, limit time.Duration, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return f(ctx)
}

// handleLaunched is called when the background start of a replication's supervisor has succeeded or
// failed. The replication may have sent events before this call, and may even have been stopped
// again.
func (p *managerProcess) handleLaunched(c *actors.Context, env *replicationEnv, sup *actors.PID, err error, now time.Time) {
	key := keyOf(env.replication)
	r, ok := p.running[key]
	if !ok || r.env != env || r.stopping {
		return
	}
	if err != nil {
		delete(p.running, key)
		p.machine.handleReplicationGone(key, err, now)
		return
	}
	r.ref = c.Monitor(sup)
	p.machine.handleReplicationStarted(key)
}

// stopReplication closes a replication's streams and then terminates it, without waiting.
func (p *managerProcess) stopReplication(c *actors.Context, key replicationKey, urgent bool) {
	r := p.running[key]
	r.stopping = true
	c.Demonitor(r.ref)
	limit := p.opts.Limits.Close
	c.Go(func(ctx context.Context) any {
		ctx, cancel := context.WithTimeout(ctx, p.opts.Limits.ShutTime())
		defer cancel()
		// Allow more time than the connection's own deadline for closing streams. If a close hangs,
		// the connection then times out first, with an error that lists the vbuckets.
		_, err := r.env.replicator.Load().Call(ctx, shutRequest{limit: limit + limit/2, urgent: urgent})
		terminated := supervisor.TerminateChild(ctx, p.replications, r.env.replication.Name())
		err = errors.Join(err, terminated)
		return outcome(func(now time.Time) {
			delete(p.running, key)
			p.log.Info("link_stopped", "producer", key.producer, "conn", key.conn, "err", err)
			p.machine.handleReplicationStopped(key, err, now)
		})
	})
}

// replicationDown handles the unexpected end of a replication's supervisor.
func (p *managerProcess) replicationDown(down actors.Down, now time.Time) {
	for key, r := range p.running {
		if r.ref == down.Ref {
			delete(p.running, key)
			p.machine.handleReplicationGone(key, down.Reason, now)
			return
		}
	}
}
