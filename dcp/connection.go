package dcp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// producerExitLimit is how long [consumerConn] delays its own crash after the producer's socket has
// failed. The delay lets the process of the producer connection exit first, so that the failure is
// attributed to the producer.
const producerExitLimit = time.Second

// consumerConn is the process for the consumer's end of a replication. It runs the relay and the
// connection machine, which decides what to do with frames from both sockets. If the machine
// reports a crash, the process exits with the crash reason; that closes both sockets, and no
// further frame is processed.
type consumerConn struct {
	actors.Base
	env      *replicationEnv
	connect  connector
	machine  *consumerMachine
	socket   net.Conn
	relay    *relay.Relay
	producer *actors.PID
	callers  callers
	ticking  bool
	// expectsNoops means that the consumer has asked the producer for NOOPs.
	expectsNoops bool
	// lost means that the producer's socket has failed, and that the producer's process has been
	// told. The consumerConn is now waiting to be stopped by its supervisor.
	lost bool
	// crash is why the process is about to exit.
	crash  *CrashError
	flight *flightRecorder
	// now is the time of the current event; phase is the machine's phase as last recorded.
	now   time.Time
	phase connPhase
	log   *slog.Logger
}

// callers are the unanswered calls of a process.
type callers struct {
	last callID
	open map[callID]actors.From
}

func (c *callers) add(from actors.From) callID {
	if c.open == nil {
		c.open = map[callID]actors.From{}
	}
	c.last++
	c.open[c.last] = from
	return c.last
}

// take removes a call that is about to be answered.
func (c *callers) take(id callID) actors.From {
	from := c.open[id]
	delete(c.open, id)
	return from
}

// Messages to the consumer connection.
type (
	// joinProducer hands over the producer's socket.
	joinProducer struct {
		conn net.Conn
		pid  *actors.PID
	}
	// changeStreams is a call. The answer is a map[uint16]error, nil if everything is as requested.
	changeStreams struct{ changes []streamChange }
	// shutStreams requests a planned stop of the connection.
	shutStreams struct{}
	// askedFrames is a call from the relay, which asks whether to forward or drop each frame of a
	// batch. The process writes its decisions into verdicts before it replies.
	askedFrames struct {
		from     relay.Side
		frames   []mcbp.Frame
		verdicts []relay.Verdict
	}
	relayStopped struct{ err error }
	machineTick  struct{}
	producerLate struct{ err error }
)

type (
	// consumerCrashed tells the replicator that the consumer connection has crashed, and why. The
	// connection process exits when the replicator replies with exitNow.
	consumerCrashed struct {
		pid    *actors.PID
		reason *CrashError
	}
	exitNow struct{}
)

func newConsumerConn(env *replicationEnv) *consumerConn {
	return &consumerConn{
		env:     env,
		machine: newConsumerMachine(env.limits),
		log:     env.logger("connection"),
	}
}

func (cc *consumerConn) Init(c *actors.Context) error {
	cc.now = c.Clock().Now()
	cc.flight = newFlightRecorder(cc.env.limits.withDefaults().Flight, cc.now)
	cc.env.flight.Store(cc.flight)
	cc.machine.changed, cc.machine.ended = cc.recordTransition, cc.env.meter.recordStreamEnd
	cc.connect = connector{env: cc.env, role: RoleConsumer}
	cc.connect.begin(c)
	return nil
}

func (cc *consumerConn) exiting() bool { return cc.crash != nil }

// HandleCall ignores calls once the connection has crashed. The process is about to exit, and those
// calls then fail with its exit reason.
func (cc *consumerConn) HandleCall(c *actors.Context, from actors.From, msg any) error {
	if cc.exiting() {
		return nil
	}
	now := c.Clock().Now()
	cc.now = now
	switch msg := msg.(type) {
	case *askedFrames:
		cc.decide(msg)
		cc.watchForSleep(c, msg)
		cc.perform(c)
		if !cc.exiting() {
			from.Reply(nil)
		}
	case changeStreams:
		cc.machine.request(cc.callers.add(from), msg.changes, now)
		cc.perform(c)
	case shutStreams:
		cc.machine.shut(cc.callers.add(from), now)
		cc.perform(c)
	default:
		return cc.Base.HandleCall(c, from, msg)
	}
	cc.report(c)
	return nil
}

// decide asks the state machine whether the relay should forward or drop each frame of a batch, and
// stores the verdicts in the batch. If a frame crashes the connection, the rest are skipped.
func (cc *consumerConn) decide(batch *askedFrames) {
	for i, f := range batch.frames {
		if f.Opcode() == mcbp.OpDCPSystemEvent { // these are for the oldTTLFilter
			continue
		}
		event := cc.flight.read(cc.now, batch.from, f)
		batch.verdicts[i] = cc.machine.handleFrame(batch.from, f, cc.now)
		switch {
		case cc.machine.phase == phaseCrashed:
			cc.flight.recordVerdict(event, flightCrashed)
			return
		case batch.verdicts[i] == relay.Drop:
			cc.flight.recordVerdict(event, flightDropped)
		}
	}
}

// recordTransition adds a vbucket's state change to the flight recorder and the metrics. It first
// records any change of the connection's phase, so that the cause appears before its effect.
func (cc *consumerConn) recordTransition(vb uint16, from, to streamState) {
	cc.enter(cc.machine.phase)
	cc.flight.vbucket(cc.now, vb, from, to)
	cc.env.meter.recordTransition(cc.now, vb, from, to)
}

func (cc *consumerConn) HandleInfo(c *actors.Context, msg any) error {
	if cc.exiting() {
		if msg != (exitNow{}) {
			return nil
		}
		cc.log.Info("connection_crashed", "role", cc.crash.Role, "err", cc.crash, "vbs", NamedVBuckets(cc.crash))
		return cc.crash
	}
	cc.now = c.Clock().Now()
	switch msg := msg.(type) {
	case retryConnect:
		cc.connect.retry(c, msg)
	case connectFailed:
		cc.connect.handleFailure(c, msg.err)
	case socketOpened:
		cc.socket = msg.conn
		cc.connect.handleOpened(c, msg.conn)
	case joinProducer:
		cc.join(c, msg)
	case machineTick:
		cc.ticking = false
		cc.machine.tick(cc.now, cc)
		cc.perform(c)
	case sleepCheckDue:
		cc.wakeProducer(c)
	case relayStopped:
		if !cc.lost {
			cc.handleRelayStopped(c, msg.err)
		}
	case producerLate:
		if reason := cc.producer.Reason(); !actors.IsNormal(reason) { // an orderly reason would make this crash look planned
			msg.err = reason
		}
		cc.handleCrashed(RoleProducer, msg.err)
	default:
		return fmt.Errorf("consumer connection: unexpected message %T", msg)
	}
	cc.report(c)
	return nil
}

// report tells the replicator if the connection has crashed. The consumerConn waits for the
// replicator's reply before it exits, so that tearing down the connection doesn't delay the news.
func (cc *consumerConn) report(c *actors.Context) {
	if cc.exiting() {
		c.Send(cc.env.replicator.Load(), consumerCrashed{c.Self(), cc.crash})
	}
}

// join starts relaying frames between the consumer's socket and the producer's, now that both are
// open. Requests to add streams wait until then.
func (cc *consumerConn) join(c *actors.Context, msg joinProducer) {
	if err := cc.env.snappy.check(cc.env.replication); err != nil {
		cc.handleCrashed(RoleConsumer, err)
		return
	}
	cc.producer = msg.pid
	asked := relay.DefaultTable(relay.Consumer)
	asked.Set(mcbp.MagicRequest, mcbp.OpDCPControl, relay.ActionAsk)
	produced := relay.DefaultTable(relay.Producer)
	produced.Set(mcbp.MagicRequest, mcbp.OpDCPSystemEvent, relay.ActionAsk)
	filter := &oldTTLFilter{env: cc.env}
	cc.relay = relay.New(relay.Config{
		Consumer:      cc.socket,
		Producer:      msg.conn,
		ConsumerTable: asked,
		ProducerTable: produced,
		Decider:       askProcess{pid: c.Self(), filter: filter},
		Stall:         cc.env.limits.withDefaults().Stall,
		Confirmed:     &cc.env.traffic.all.confirmed,
		Log:           cc.env.logger("relay"),
	})
	cc.env.traffic.follow(cc.relay)
	running := cc.relay
	filter.received = func() uint64 { return running.Stats().FromProducer.Bytes }
	c.Go(func(ctx context.Context) any {
		defer filter.close()
		return relayStopped{err: running.Run(ctx)}
	})
	cc.machine.handleOpened(cc.now)
	cc.perform(c)
}

// askProcess is the relay's Decider: it asks the consumer connection's process whether to forward
// or drop frames. It first applies the [oldTTLFilter] to collection events. That happens here, in
// the relay's goroutine, because the filter may query the producer, and the process must not block
// on the network.
type askProcess struct {
	pid    *actors.PID
	filter *oldTTLFilter
}

func (a askProcess) Decide(ctx context.Context, from relay.Side, frames []mcbp.Frame, verdicts []relay.Verdict) error {
	for _, f := range frames {
		if f.Opcode() != mcbp.OpDCPSystemEvent {
			continue
		}
		if err := a.filter.apply(ctx, f); err != nil {
			return err
		}
	}
	_, err := a.pid.Call(ctx, &askedFrames{from: from, frames: frames, verdicts: verdicts})
	return err
}

// perform carries out the machine's effects.
func (cc *consumerConn) perform(c *actors.Context) {
	cc.enter(cc.machine.phase)
	for _, e := range cc.machine.takeEffects() {
		switch e := e.(type) {
		case injectEffect:
			cc.flight.recordInjection(cc.now, e.To, e.Frame)
			if err := cc.relay.Inject(e.To, e.Frame); err != nil && !cc.lost {
				cc.handleRelayStopped(c, err)
				return
			}
		case answerEffect:
			cc.reply(e.Call, e.Errs)
		case streamEndedEffect:
			cc.log.Info("stream_ended", "vb", e.VB, "stream_opaque", e.Opaque, "reason", e.Reason)
			c.Send(cc.env.replicator.Load(), streamEnd{vb: e.VB, reason: e.Reason})
		case watchEffect:
			cc.relay.Watch(e.VBs)
		case shutDoneEffect:
			cc.reply(e.Call, nil)
		case crashEffect:
			cc.handleCrashed(RoleConsumer, e.Reason)
			return
		}
	}
	if cc.machine.isAwaitingAnswer() && !cc.ticking {
		cc.ticking = true
		c.SendAfter(cc.tickEvery(), machineTick{})
	}
}

// enter records a change of the connection's phase. Once the connection has crashed, its phase no
// longer changes.
func (cc *consumerConn) enter(phase connPhase) {
	if phase != cc.phase && cc.phase != phaseCrashed {
		cc.flight.connection(cc.now, cc.phase, phase)
		cc.phase = phase
	}
}

func (cc *consumerConn) reply(id callID, errs map[uint16]error) {
	cc.callers.take(id).Reply(errs)
}

// tickEvery returns the tick interval, which is short enough that a timeout is detected late by at
// most an eighth of its duration.
func (cc *consumerConn) tickEvery() time.Duration {
	limits := cc.env.limits.withDefaults()
	return max(min(limits.Add, limits.Close, limits.Takeover)/8, 10*time.Millisecond)
}

func (cc *consumerConn) progress(vb uint16) uint64         { return cc.relay.Seen(vb) + cc.relay.Controls() }
func (cc *consumerConn) hasUnwritten(side relay.Side) bool { return cc.relay.Unwritten(side) > 0 }

// handleRelayStopped is called when the [relay.Relay] stops forwarding frames, usually because a
// socket has failed. Normally the consumerConn crashes at once.
//
// If the producer's socket failed, the consumerConn passes the error to the producer's process,
// which exits with it. The consumerConn then waits up to [producerExitLimit] to be stopped by its
// supervisor.
func (cc *consumerConn) handleRelayStopped(c *actors.Context, err error) {
	var failure *relay.Failure
	cause := err
	if errors.As(err, &failure) {
		cause = failure.Err
	}
	cause = closedSocket(cause)
	if failure == nil || failure.Side != relay.Producer || (!cc.producer.Alive() && actors.IsNormal(cc.producer.Reason())) {
		cc.handleCrashed(RoleConsumer, cause)
		return
	}
	cc.lost = true
	cc.enter(phaseCrashed)
	c.Send(cc.producer, relayFailed{err: cause, flight: cc.flight.events()})
	c.SendAfter(producerExitLimit, producerLate{err: cause})
}

// closedSocket converts the various errors that indicate a closed socket into a single error type.
func closedSocket(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) || isReset(err) {
		return &SocketClosedError{Err: err}
	}
	return err
}

func (cc *consumerConn) handleCrashed(role string, err error) {
	cc.enter(phaseCrashed)
	cc.crash = &CrashError{Role: role, Err: err, Flight: cc.flight.events()}
}

// producerConn is the process for the producer's end of a replication. It only opens the socket,
// which is then used by the relay in the consumer connection. If the socket fails, this process
// exits, so that the supervisor and the replicator attribute the failure to the producer.
type producerConn struct {
	actors.Base
	env     *replicationEnv
	connect connector
}

// relayFailed reports that the relay lost the producer's socket. It carries the error and the
// flight record.
type relayFailed struct {
	err    error
	flight []FlightEvent
}

func (p *producerConn) Init(c *actors.Context) error {
	p.connect = connector{env: p.env, role: RoleProducer}
	p.connect.begin(c)
	return nil
}

func (p *producerConn) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case retryConnect:
		p.connect.retry(c, msg)
	case connectFailed:
		p.connect.handleFailure(c, msg.err)
	case socketOpened:
		p.connect.handleOpened(c, msg.conn)
	case relayFailed:
		reason := &CrashError{Role: RoleProducer, Err: msg.err, Flight: msg.flight}
		p.env.logger("connection").Info("connection_crashed", "role", RoleProducer, "err", reason)
		return reason
	default:
		return fmt.Errorf("producer connection: unexpected message %T", msg)
	}
	return nil
}
