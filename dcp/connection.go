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

// producerExitLimit is how long the consumer connection waits to be taken down by the supervisor after the producer's
// socket has failed. The producer connection exits first, because it has the true cause.
const producerExitLimit = time.Second

// consumerConn is the process for the consumer's end of a replication. It runs the relay and the connection machine,
// which decides about frames from both sockets. If the machine says so, the process exits with the reason; that closes
// both sockets, and no further frame is processed.
type consumerConn struct {
	actors.Base
	env      *replicationEnv
	connect  connecting
	machine  *consumerMachine
	socket   net.Conn
	relay    *relay.Relay
	producer *actors.PID
	callers  callers
	ticking  bool
	// lost means that the producer's socket has failed and the producer connection was told. This process now only waits for its supervisor to stop it.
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
	// shutStreams asks for the planned stop.
	shutStreams struct{}
	// askedFrames is a question from the relay. The verdicts are filled in before it is answered.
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
	// consumerCrashed tells the replicator why the consumer connection is about to exit. exitNow is the answer.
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

func (p *consumerConn) Init(c *actors.Context) error {
	p.now = c.Clock().Now()
	p.flight = newFlightRecorder(p.env.limits.withDefaults().Flight, p.now)
	p.env.flight.Store(p.flight)
	p.machine.changed, p.machine.ended = p.changed, p.env.meter.ended
	p.connect = connecting{env: p.env, role: RoleConsumer}
	p.connect.begin(c)
	return nil
}

func (p *consumerConn) exiting() bool { return p.crash != nil }

// HandleCall answers nothing after a crash. The callers learn of the crash when the process exits.
func (p *consumerConn) HandleCall(c *actors.Context, from actors.From, msg any) error {
	if p.exiting() {
		return nil
	}
	now := c.Clock().Now()
	p.now = now
	switch msg := msg.(type) {
	case *askedFrames:
		p.decide(msg)
		p.perform(c)
		if !p.exiting() {
			from.Reply(nil)
		}
	case changeStreams:
		p.machine.request(p.callers.add(from), msg.changes, now)
		p.perform(c)
	case shutStreams:
		p.machine.shut(p.callers.add(from), now)
		p.perform(c)
	default:
		return p.Base.HandleCall(c, from, msg)
	}
	p.report(c)
	return nil
}

// decide decides a batch of frames. It stops at a frame that crashes the connection.
func (p *consumerConn) decide(batch *askedFrames) {
	for i, f := range batch.frames {
		event := p.flight.read(p.now, batch.from, f)
		batch.verdicts[i] = p.machine.frame(batch.from, f, p.now)
		switch {
		case p.machine.phase == phaseCrashed:
			p.flight.decided(event, flightCrashed)
			return
		case batch.verdicts[i] == relay.Drop:
			p.flight.decided(event, flightDropped)
		}
	}
}

// changed records and counts a vbucket's state change, after the change of the connection's phase that may have caused
// it.
func (p *consumerConn) changed(vb uint16, from, to streamState) {
	p.enter(p.machine.phase)
	p.flight.vbucket(p.now, vb, from, to)
	p.env.meter.changed(p.now, vb, from, to)
}

func (p *consumerConn) HandleInfo(c *actors.Context, msg any) error {
	if p.exiting() {
		if msg != (exitNow{}) {
			return nil
		}
		p.log.Info("connection_crashed", "role", p.crash.Role, "err", p.crash, "vbs", NamedVBuckets(p.crash))
		return p.crash
	}
	p.now = c.Clock().Now()
	switch msg := msg.(type) {
	case retryConnect:
		p.connect.retry(c, msg)
	case connectFailed:
		p.connect.failed(c, msg.err)
	case socketOpened:
		p.socket = msg.conn
		p.connect.opened(c, msg.conn)
	case joinProducer:
		p.join(c, msg)
	case machineTick:
		p.ticking = false
		p.machine.tick(p.now, p)
		p.perform(c)
	case relayStopped:
		if !p.lost {
			p.relayStopped(c, msg.err)
		}
	case producerLate:
		if reason := p.producer.Reason(); !actors.IsNormal(reason) { // an orderly reason would make this crash look planned
			msg.err = reason
		}
		p.crashed(RoleProducer, msg.err)
	default:
		return fmt.Errorf("consumer connection: unexpected message %T", msg)
	}
	p.report(c)
	return nil
}

// report tells the replicator about a crash. This process exits when the replicator has published the crash, because a rebalance that fails need not
// wait until everything here is closed. Until then nothing is decided, so the relay passes no frame that needs a decision. If the replicator
// has died, its supervisor ends this process.
func (p *consumerConn) report(c *actors.Context) {
	if p.exiting() {
		c.Send(p.env.replicator.Load(), consumerCrashed{c.Self(), p.crash})
	}
}

// join starts the relay between the two sockets. Only then can streams be added.
func (p *consumerConn) join(c *actors.Context, msg joinProducer) {
	if err := p.env.snappy.check(p.env.replication); err != nil {
		p.crashed(RoleConsumer, err)
		return
	}
	p.producer = msg.pid
	asked := relay.DefaultTable(relay.Consumer)
	asked.Set(mcbp.MagicRequest, mcbp.OpDCPControl, relay.ActionAsk)
	p.relay = relay.New(relay.Config{
		Consumer:      p.socket,
		Producer:      msg.conn,
		ConsumerTable: asked,
		Decider:       askProcess{pid: c.Self()},
		Stall:         p.env.limits.withDefaults().Stall,
		Confirmed:     &p.env.traffic.all.confirmed,
		Log:           p.env.logger("relay"),
	})
	p.env.traffic.follow(p.relay)
	running := p.relay
	c.Go(func(ctx context.Context) any { return relayStopped{err: running.Run(ctx)} })
	p.machine.opened(p.now)
	p.perform(c)
}

// askProcess passes the relay's questions to the connection process.
type askProcess struct{ pid *actors.PID }

func (a askProcess) Decide(ctx context.Context, from relay.Side, frames []mcbp.Frame, verdicts []relay.Verdict) error {
	_, err := a.pid.Call(ctx, &askedFrames{from: from, frames: frames, verdicts: verdicts})
	return err
}

// perform carries out the machine's effects.
func (p *consumerConn) perform(c *actors.Context) {
	p.enter(p.machine.phase)
	for _, e := range p.machine.take() {
		switch e := e.(type) {
		case RawInject:
			p.flight.injected(p.now, e.To, e.Frame)
			if err := p.relay.Inject(e.To, e.Frame); err != nil && !p.lost {
				p.relayStopped(c, err)
				return
			}
		case RawAnswer:
			p.reply(e.Call, e.Errs)
		case RawStreamEnded:
			p.log.Info("stream_ended", "vb", e.VB, "stream_opaque", e.Opaque, "reason", e.Reason)
			c.Send(p.env.replicator.Load(), streamEnd{vb: e.VB, reason: e.Reason})
		case RawWatch:
			p.relay.Watch(e.VBs)
		case RawShutDone:
			p.reply(e.Call, nil)
		case RawCrash:
			p.crashed(RoleConsumer, e.Reason)
			return
		}
	}
	if p.machine.awaits() && !p.ticking {
		p.ticking = true
		c.SendAfter(p.tickEvery(), machineTick{})
	}
}

// enter records a change of the connection's phase. Nothing follows a crash.
func (p *consumerConn) enter(phase connPhase) {
	if phase != p.phase && p.phase != phaseCrashed {
		p.flight.connection(p.now, p.phase, phase)
		p.phase = phase
	}
}

func (p *consumerConn) reply(id callID, errs map[uint16]error) {
	p.callers.take(id).Reply(errs)
}

// tickEvery returns the tick interval, which is short enough to notice a timeout within an eighth of its length.
func (p *consumerConn) tickEvery() time.Duration {
	limits := p.env.limits.withDefaults()
	return max(min(limits.Add, limits.Close, limits.Takeover)/8, 10*time.Millisecond)
}

func (p *consumerConn) progress(vb uint16) uint64      { return p.relay.Seen(vb) + p.relay.Controls() }
func (p *consumerConn) unwritten(side relay.Side) bool { return p.relay.Unwritten(side) > 0 }

// relayStopped finds out whose socket failed. If it was the producer's, that connection has to exit first, with the true cause: it may have died
// by itself, which also closes the socket.
func (p *consumerConn) relayStopped(c *actors.Context, err error) {
	var failure *relay.Failure
	cause := err
	if errors.As(err, &failure) {
		cause = failure.Err
	}
	cause = closedSocket(cause)
	if failure == nil || failure.Side != relay.Producer || !p.producer.Alive() && actors.IsNormal(p.producer.Reason()) {
		p.crashed(RoleConsumer, cause)
		return
	}
	p.lost = true
	p.enter(phaseCrashed)
	c.Send(p.producer, relayFailed{err: cause, flight: p.flight.events()})
	c.SendAfter(producerExitLimit, producerLate{err: cause})
}

// closedSocket turns all the errors of a closed socket into one type.
func closedSocket(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) || isReset(err) {
		return &SocketClosedError{Err: err}
	}
	return err
}

func (p *consumerConn) crashed(role string, err error) {
	p.enter(phaseCrashed)
	p.crash = &CrashError{Role: role, Err: err, Flight: p.flight.events()}
}

// producerConn is the process for the producer's end of a replication. It opens the socket; the relay that uses it
// belongs to the consumer connection. When the relay loses this socket, this process exits, so that the supervisor and
// the replicator see whose socket it was.
type producerConn struct {
	actors.Base
	env     *replicationEnv
	connect connecting
}

// relayFailed says that the relay lost the producer's socket, and what happened before.
type relayFailed struct {
	err    error
	flight []FlightEvent
}

func (p *producerConn) Init(c *actors.Context) error {
	p.connect = connecting{env: p.env, role: RoleProducer}
	p.connect.begin(c)
	return nil
}

func (p *producerConn) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case retryConnect:
		p.connect.retry(c, msg)
	case connectFailed:
		p.connect.failed(c, msg.err)
	case socketOpened:
		p.connect.opened(c, msg.conn)
	case relayFailed:
		reason := &CrashError{Role: RoleProducer, Err: msg.err, Flight: msg.flight}
		p.env.logger("connection").Info("connection_crashed", "role", RoleProducer, "err", reason)
		return reason
	default:
		return fmt.Errorf("producer connection: unexpected message %T", msg)
	}
	return nil
}
