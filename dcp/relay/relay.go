package relay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Defaults of [Config].
const (
	DefaultStall       = 6 * time.Minute
	DefaultInjectLimit = 1 << 20
)

// Config describes a relay. Only the two sockets are required.
type Config struct {
	// Consumer and Producer are sockets on which DCP_OPEN has been answered and nothing further has
	// been read. Writes to one must not block writes to the other. The relay closes both.
	Consumer, Producer net.Conn
	// Decider decides what happens to frames marked [ActionAsk]; nil passes them all.
	Decider Decider
	// ConsumerTable and ProducerTable say what to do with frames read from that side; nil means
	// [DefaultTable]. They are copied.
	ConsumerTable, ProducerTable *Table
	// MaxBody limits the body of a frame, in bytes; a longer one is a protocol error. 0 means
	// [mcbp.DefaultMaxBody].
	MaxBody uint32
	// Stall is how long a socket may accept no bytes while data is waiting to be written. A stall
	// is detected at most Stall/8 late. 0 means [DefaultStall].
	Stall time.Duration
	// InjectLimit bounds the injected bytes waiting for one socket. 0 means [DefaultInjectLimit].
	InjectLimit int
	// Confirmed records which durable writes the consumer acknowledges; nil records nothing.
	Confirmed *Confirmed
	// Log gets a line when the relay starts, and one when it fails or is cancelled. The caller adds
	// attributes such as "part" and "link". nil discards the lines.
	Log *slog.Logger
}

func (c *Config) fill() {
	if c.ConsumerTable == nil {
		c.ConsumerTable = DefaultTable(Consumer)
	}
	if c.ProducerTable == nil {
		c.ProducerTable = DefaultTable(Producer)
	}
	if c.Decider == nil {
		c.Decider = passAll{}
	}
	if c.MaxBody == 0 {
		c.MaxBody = mcbp.DefaultMaxBody
	}
	if c.Stall <= 0 {
		c.Stall = DefaultStall
	}
	if c.InjectLimit <= 0 {
		c.InjectLimit = DefaultInjectLimit
	}
	c.Log = task.GuardLog(c.Log)
}

type passAll struct{}

func (passAll) Decide(context.Context, Side, []mcbp.Frame, []Verdict) error { return nil }

// Relay moves frames between two sockets. Create it with [New] and start it with [Relay.Run]. All
// other methods may be called at any time, also before and after Run, by any goroutine.
type Relay struct {
	cfg     Config
	log     *slog.Logger
	start   time.Time
	quiet   time.Duration
	outlets [2]*outlet // by the side they write to
	meters  [2]meter   // by the side they read from

	watchMu  sync.Mutex
	watched  atomic.Pointer[watchSet]
	tallySet atomic.Pointer[tallySet]
	tallied  atomic.Uint64
	controls atomic.Uint64

	ran    atomic.Bool
	once   sync.Once
	err    error // the first failure; set through once, before the outlets are closed
	cancel context.CancelFunc
}

// New creates a relay. Frames injected before [Relay.Run] are written first.
func New(cfg Config) *Relay {
	cfg.fill()
	r := &Relay{cfg: cfg, log: cfg.Log, start: time.Now(), quiet: quiet}
	r.outlets[Consumer] = newOutlet(Consumer, cfg.Consumer, cfg.Stall, cfg.InjectLimit)
	r.outlets[Producer] = newOutlet(Producer, cfg.Producer, cfg.Stall, cfg.InjectLimit)
	return r
}

// Run moves frames until something fails or ctx ends. Then it closes both sockets, and returns the
// first failure once all goroutines of the relay have ended: a *[Failure] or, if ctx ended first,
// an error that wraps its cause. It never returns nil. A peer that stops reading cannot keep Run
// from returning, but a [Decider] that ignores its context can. If a Decider or a connection
// panics, the relay ends, and Run panics in turn. Call Run only once.
func (r *Relay) Run(ctx context.Context) error {
	if !r.ran.CompareAndSwap(false, true) {
		return errors.New("relay: Run called twice")
	}
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	r.cancel = cancel
	cancelled := make(chan struct{})
	context.AfterFunc(inner, func() {
		defer close(cancelled)
		_ = task.Guard(r.log, func() error { // Run returns the cancellation
			r.fail(fmt.Errorf("relay cancelled: %w", context.Cause(inner)))
			return nil
		})
	})
	r.log.Debug("relay_started")

	wg := task.Group{Cancel: cancel}
	for _, from := range []Side{Consumer, Producer} {
		wg.Go(func() {
			if err := newDirection(r, from).run(inner); err != nil {
				r.fail(err)
			}
		})
		wg.Go(func() {
			if err := r.outlets[from].writeInjected(inner); err != nil {
				r.fail(err)
			}
		})
	}
	wg.Wait()
	cancel()
	<-cancelled
	return r.err
}

// fail records the first failure and closes both sockets, which ends the other goroutines.
func (r *Relay) fail(err error) {
	r.once.Do(func() {
		r.err = err
		if failure, ok := errors.AsType[*Failure](err); ok {
			r.log.Info("relay_failed", "side", failure.Side.String(), "err", failure.Err)
		} else {
			r.log.Debug("relay_cancelled", "err", err)
		}
		// All of these must run, even if a connection's Close panics.
		defer r.cancel()
		defer r.outlets[1].close()
		r.outlets[0].close()
	})
}

// Inject queues one or more whole frames, to be written to a side's socket at the next frame
// boundary. It never blocks, and the caller may reuse the slice afterwards. While the peer does not
// read, frames wait in memory, up to Config.InjectLimit bytes. If Inject fails, nothing was queued.
// The error is [ErrInjectFull] if there is not enough room. If the relay has ended, the error wraps
// both [ErrStopped] and the relay's failure. A queued frame may still be lost if the relay fails.
func (r *Relay) Inject(side Side, frame []byte) error {
	for rest := frame; len(rest) > 0; {
		var err error
		if _, rest, err = mcbp.Parse(rest, r.cfg.MaxBody); err != nil {
			return fmt.Errorf("relay: injected bytes are not whole frames: %w", err)
		}
	}
	err := r.outlets[side].inject(frame)
	if errors.Is(err, ErrStopped) {
		return fmt.Errorf("%w: %w", ErrStopped, r.err)
	}
	return err
}

// Unwritten is the number of injected bytes that a side's socket has not accepted yet.
func (r *Relay) Unwritten(side Side) int { return r.outlets[side].unwritten() }

var (
	// ErrStalled means that a socket accepted no bytes for the whole of Config.Stall although some
	// were waiting.
	ErrStalled = errors.New("peer stalled: accepts no bytes")
	// ErrInjectFull means that an injection would exceed Config.InjectLimit; nothing was queued.
	ErrInjectFull = errors.New("relay: injection queue full")
	// ErrStopped means that the relay has failed or was cancelled, so an injection
	// would never be written.
	ErrStopped = errors.New("relay: stopped")
)

// Failure says why a relay ended.
type Failure struct {
	// Side is the socket that failed, or that the offending frame came from.
	Side Side
	// Err is the cause: io.EOF if the peer closed the connection, a *mcbp.MalformedError,
	// [ErrStalled], the decider's error, or a network error.
	Err error
}

func (f *Failure) Error() string { return fmt.Sprintf("%v socket: %v", f.Side, f.Err) }

// Unwrap returns the cause.
func (f *Failure) Unwrap() error { return f.Err }

// Side is one of the two sockets of a relay: where a frame was read from, or where an injected one
// is written to.
type Side uint8

const (
	// Consumer is the socket to the node that receives the documents, opened as a DCP consumer.
	Consumer Side = iota
	// Producer is the socket to the node that sends the documents, opened as a DCP producer.
	Producer
)

// Other is the other side.
func (s Side) Other() Side { return 1 - s }

func (s Side) String() string {
	switch s {
	case Consumer:
		return "consumer"
	case Producer:
		return "producer"
	}
	return fmt.Sprintf("side %d", uint8(s))
}

// Verdict is a [Decider]'s decision on a frame.
type Verdict uint8

// The verdicts. The zero value passes the frame on.
const (
	Pass Verdict = iota
	Drop
)

// Action is what a relay does with frames of one magic and opcode.
type Action uint8

// The actions. The zero value forwards frames without inspecting them.
const (
	ActionPass Action = iota
	ActionDrop
	ActionAsk
)

// MaxAskBody is the size, in bytes, of the largest frame body that is passed to a [Decider]. The
// bodies that a decider needs are short; the longest is a failover log of 25 entries.
//
// An [ActionAsk] frame with a longer body is a protocol error, unless it is an error response.
// Those can be long because NOT_MY_VBUCKET includes the cluster map, and the decider then gets just
// the header.
const MaxAskBody = 64 << 10

// Decider decides what happens to the frames that a [Table] marks [ActionAsk].
type Decider interface {
	// Decide decides whether to forward or drop each frame in a batch of consecutive [ActionAsk]
	// frames from one side. It sets verdicts[i] for frames[i]; the default is Pass. Everything read
	// before the batch has already been written to the other side.
	//
	// Decide may change the frames' bodies in place. An error response with a body longer than
	// [MaxAskBody] is an exception: it comes in a batch of its own, as a bare header, and the
	// verdict applies to the whole frame.
	//
	// The frames are only valid during the call. If Decide returns an error, the relay stops with
	// that error and forwards nothing of the batch. It then never reuses the frames or the
	// verdicts, in case Decide has handed them to a goroutine that is still reading them.
	//
	// Calls for one side come in order, but calls for the two sides may overlap. Decide must return
	// when ctx ends, which happens as soon as the relay fails.
	Decide(ctx context.Context, side Side, frames []mcbp.Frame, verdicts []Verdict) error
}

// Table has an [Action] for every magic and opcode. The zero value passes everything. A magic that
// is not [mcbp.Magic.Known] is always a protocol error.
type Table struct {
	rows [6][256]Action
}

// row returns the table row of a known magic. The order is 0x80 to 0x83, then 0x08 and 0x18.
func row(m mcbp.Magic) int {
	if m&0x80 != 0 {
		return int(m & 3)
	}
	return 4 + int(m>>4&1)
}

// Set sets the action for a magic and opcode. It panics if the magic is unknown.
func (t *Table) Set(m mcbp.Magic, op mcbp.Opcode, a Action) {
	if !m.Known() {
		panic(fmt.Sprintf("relay: unknown magic %#02x", byte(m)))
	}
	t.rows[row(m)][op] = a
}

// Action returns the action for a magic and opcode. It panics if the magic is unknown.
func (t *Table) Action(m mcbp.Magic, op mcbp.Opcode) Action {
	if !m.Known() {
		panic(fmt.Sprintf("relay: unknown magic %#02x", byte(m)))
	}
	return t.rows[row(m)][op]
}

// These flags mark frames that need extra bookkeeping. They are added to the actions in a private
// copy of the [Table], so that one look-up per frame yields both the action and the flags.
const (
	// actionCount is for frames that [Relay.Controls] counts.
	actionCount Action = 1 << 7
	// actionConfirm marks the frames with which a consumer may acknowledge durable writes. Their
	// seqnos are recorded in [Confirmed].
	actionConfirm Action = 1 << 6
	actionMarks          = actionCount | actionConfirm
)

func (t *Table) withMarks(confirm bool) *Table {
	c := *t
	for i := range c.rows {
		c.rows[i][mcbp.OpDCPControl] |= actionCount
	}
	if confirm {
		for _, m := range []mcbp.Magic{mcbp.MagicRequest, mcbp.MagicFramingRequest} {
			c.rows[row(m)][mcbp.OpDCPStreamReq] |= actionConfirm
			c.rows[row(m)][mcbp.OpDCPSeqnoAcknowledged] |= actionConfirm
		}
	}
	return &c
}

// DefaultTable returns the table that a replication uses for frames from side. It marks these
// frames [ActionAsk]: the answers to ADD_STREAM and CLOSE_STREAM, which we sent ourselves;
// STREAM_REQ and its answer, which carry a stream's opaque and any rollback; STREAM_END; and
// SET_VBUCKET_STATE and its answer, the steps of a takeover. Everything else passes, including
// frames with framing extras and unknown opcodes.
func DefaultTable(side Side) *Table {
	t := new(Table)
	t.Set(mcbp.MagicResponse, mcbp.OpDCPAddStream, ActionAsk)
	t.Set(mcbp.MagicResponse, mcbp.OpDCPCloseStream, ActionAsk)
	switch side {
	case Consumer:
		t.Set(mcbp.MagicRequest, mcbp.OpDCPStreamReq, ActionAsk)
		t.Set(mcbp.MagicResponse, mcbp.OpDCPSetVBucketState, ActionAsk)
	case Producer:
		t.Set(mcbp.MagicResponse, mcbp.OpDCPStreamReq, ActionAsk)
		t.Set(mcbp.MagicRequest, mcbp.OpDCPStreamEnd, ActionAsk)
		t.Set(mcbp.MagicRequest, mcbp.OpDCPSetVBucketState, ActionAsk)
	}
	return t
}
