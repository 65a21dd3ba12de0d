package kvnode

import (
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	// maxFrame is the longest frame, in bytes with its header; a longer one closes the connection.
	// Before the login it is maxFrameBeforeAuth. Both values are the same as in real engines.
	maxFrame           = 30 << 20
	maxFrameBeforeAuth = 16 << 10
	// maxBody is the size of the largest request body that is buffered: a document of [maxValue],
	// plus headroom. Longer requests are refused without being read into memory.
	maxBody = 22 << 20
	// outboxLimit is how many bytes of output may be queued for a peer that does not read. Beyond
	// that limit, the node stops reading the peer's requests.
	outboxLimit = 1 << 20
)

var (
	errInjectedClose = errors.New("kvnode: closed by an interceptor")
	errShut          = errors.New("kvnode: connection was replaced, or its bucket deleted")
	errBadMagic      = errors.New("kvnode: unexpected magic")
	errStrayAnswer   = errors.New("kvnode: unexpected answer")
	errOverrun       = errors.New("kvnode: more documents than fit into the bucket's quota and the buffer")
	errWrongEnd      = errors.New("kvnode: request is not valid for this connection's DCP role")
	errNoPrepare     = errors.New("kvnode: commit without a prepare")
	errQuit          = errors.New("kvnode: the peer has sent QUIT")
)

// conn is a connection that the node has accepted. It is owned by the goroutine that reads its
// requests.
//
// On an ordinary connection, the same goroutine also writes the answers. If the client stops
// reading them, the node therefore stops serving it. A DCP connection has a separate goroutine for
// writing, called the pump, so that a write to a document never waits for a replica's socket.
type conn struct {
	node   *Node
	socket net.Conn
	out    *outbox
	bucket atomic.Pointer[bucket]
	dcp    atomic.Pointer[dcpEnd]
	// streamer records who opened this DCP connection, so that the user's privilege can be checked
	// again when the RBAC file changes. It is nil on ordinary connections, and for the node's own
	// account, [Options].User.
	streamer atomic.Pointer[streamer]
	// loggedIn is the field user, for other goroutines.
	loggedIn atomic.Pointer[string]
	// wake tells the pump that there may be something to do.
	wake chan struct{}
	// done is closed by close.
	done          chan struct{}
	announcements announcements
	// wrote is when the last write started, in Unix nanoseconds.
	wrote atomic.Int64
	once  sync.Once
	// stalled is set once a request on this connection has had to wait for one of these:
	//   - a paused node to resume;
	//   - a pending vbucket to become active;
	//   - replicas to acknowledge a durable write.
	//
	// If the client disconnects, [conn.flush] leaves a stalled connection open, because a real
	// engine would still execute the requests left in the socket.
	stalled atomic.Bool

	// The fields below are only used by the goroutine that reads the connection's requests.
	authenticated bool
	// user is the name of the user who has logged in. It is empty if the client used the node's own
	// account, [Options].User.
	user     string
	login    *login
	features featureSet
	// asked holds the framing options of the current request.
	asked framingOptions
	// sent is the last cluster configuration that the peer got.
	sent *clusterConfig

	tapState
}

// dcpEnd is a connection's end of a replication. Safe for concurrent use.
type dcpEnd interface {
	connection() Connection
	// handle handles a DCP frame. An error closes the connection.
	handle(f mcbp.Frame) error
	// settle is called when every frame read so far has been handled.
	settle()
	// fill adds waiting stream data to the outbox, up to a limit. Only the pump calls it.
	fill()
	// shut ends all streams without a STREAM_END. When it returns, frames of this connection have
	// no effect any more.
	shut()
	tick(now time.Time)
	streamCount() int
}

func newConn(n *Node, socket net.Conn) *conn {
	return &conn{
		node:          n,
		socket:        socket,
		out:           newOutbox(),
		wake:          make(chan struct{}, 1),
		done:          make(chan struct{}),
		announcements: newAnnouncements(),
		authenticated: n.opts.open(),
	}
}

// end returns the DCP producer or consumer that runs on this connection. It returns nil until a DCP
// OPEN has created one.
func (c *conn) end() dcpEnd {
	if p := c.dcp.Load(); p != nil {
		return *p
	}
	return nil
}

// close closes the socket and wakes everything that waits for it. It may be called more than once.
func (c *conn) close() {
	c.once.Do(func() {
		close(c.done)
		rawConn(c.socket).Close()
		c.out.abandon()
	})
}

// serve is the reader goroutine.
func (c *conn) serve() {
	c.openTap()
	err := c.handshakeTLS()
	if err == nil {
		err = c.read()
	}
	if errors.Is(err, errQuit) {
		c.flush()
	}
	if c.finishing.Load() {
		c.linger()
	}
	c.close()
	c.node.endScans(func(s *rangeScan) bool { return s.owner == c })
	if end := c.end(); end != nil {
		end.shut()
		c.bucket.Load().closeDCP(c, end)
		c.node.log.Debug("dcp_connection_closed", "conn", end.connection().Name, "role", end.connection().Role.String(), "err", err)
	}
	if c.tap != nil {
		c.tap.Closed()
	}
	c.node.forget(c)
}

func (c *conn) read() error {
	r := newFrameReader(c.socket)
	for {
		limit := uint32(maxFrame - mcbp.HeaderLen)
		if !c.authenticated {
			limit = maxFrameBeforeAuth - mcbp.HeaderLen
		}
		r.keep = maxBody
		if c.end() != nil { // a producer's frames may be larger than the largest document
			r.keep = maxFrame
		}
		f, ok, err := r.next(limit)
		if err != nil {
			c.node.log.Warn("malformed_frame", "peer", c.socket.RemoteAddr().String(), "err", err)
			return err
		}
		if !ok {
			c.settle()
			if err := r.fill(); err != nil {
				return err
			}
			continue
		}
		if c.node.paused.Load() {
			c.stalled.Store(true)
			c.node.waitResumed(c.done)
		}
		if f.BodyLen() > r.keep {
			c.reply(c.answer(f, commands[f.Opcode()].layout.tooLong(f)))
		} else if err := c.receive(f); err != nil {
			return err
		}
		c.drainOutbox()
	}
}

func (c *conn) handle(f mcbp.Frame) error {
	end := c.end()
	switch f.Magic() {
	case mcbp.MagicRequest, mcbp.MagicFramingRequest:
		inStream := end != nil && isStreamCommand(f.Opcode())
		if !inStream {
			if status := c.validateRequest(f); status != mcbp.StatusSuccess {
				c.reply(c.answer(f, status))
				return nil
			}
		}
		if ok, err := c.authorise(f); !ok {
			return err
		}
		if inStream {
			return end.handle(f)
		}
		c.reply(c.command(f))
		if nonQuietOpcode(f.Opcode()) == mcbp.OpQuit {
			return errQuit
		}
		return nil
	case mcbp.MagicServerResponse:
		if !c.features.has(mcbp.FeatureDuplex) {
			return errStrayAnswer
		}
		return nil // a client's response to an announcement
	case mcbp.MagicResponse, mcbp.MagicFramingResponse:
		if end == nil {
			return errStrayAnswer
		}
		return end.handle(f)
	}
	return errBadMagic
}

// isStreamCommand reports whether op is a DCP command other than OPEN. The connection's producer or
// consumer handles such commands.
func isStreamCommand(op mcbp.Opcode) bool {
	return op > mcbp.OpDCPOpen && op <= mcbp.OpDCPCacheTransferEnd
}

// settle is called when the reader is about to block waiting for more input.
func (c *conn) settle() {
	if end := c.end(); end != nil {
		end.settle()
		c.signal()
		return
	}
	c.flush()
}

// drainOutbox makes sure that the outbox is below its limit before the next request is handled.
func (c *conn) drainOutbox() {
	if c.out.len() < outboxLimit {
		return
	}
	if c.end() == nil {
		c.flush() // does nothing while an announcement is being written
	} else {
		c.signal()
	}
	c.out.waitBelow(outboxLimit)
}

// flush writes the pending output to the socket. If the write fails, flush normally closes the
// connection, and the reader goroutine notices that.
func (c *conn) flush() {
	err := c.out.flush(c.writer())
	if err == nil {
		return
	}
	isGone := errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)
	// If a non-DCP client has left while a request was blocked, more requests may be waiting in the
	// socket. A real engine still executes them, so don't close our end yet.
	if !isGone || !c.stalled.Load() || c.end() != nil {
		c.close()
	}
}

// socketWriter limits the time of each write, so that a peer that stopped reading does not block a
// goroutine forever.
type socketWriter struct{ c *conn }

func (w socketWriter) Write(b []byte) (int, error) {
	w.c.node.waitResumed(w.c.done)
	if w.c.mute.Load() {
		return len(b), nil
	}
	now := time.Now()
	w.c.wrote.Store(now.UnixNano())
	if err := w.c.socket.SetWriteDeadline(now.Add(w.c.node.opts.IdleTimeout)); err != nil {
		return 0, err
	}
	return w.c.socket.Write(b)
}

var _ io.Writer = socketWriter{}

func (c *conn) lastWrite() time.Time { return time.Unix(0, c.wrote.Load()) }

// signal wakes the pump. It never blocks.
func (c *conn) signal() { wake(c.wake) }

// wake signals a channel of capacity 1 without blocking.
func wake(sleeper chan<- struct{}) {
	select {
	case sleeper <- struct{}{}:
	default:
	}
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// pump is the writer goroutine of a DCP connection.
func (c *conn) pump(end dcpEnd) {
	for {
		select {
		case <-c.done:
			return
		case <-c.wake:
		}
		for end.fill(); c.out.len() > 0; end.fill() {
			c.flush()
			c.out.waitIdle()
		}
	}
}

// reply queues an answer, if there is one.
func (c *conn) reply(p *mcbp.Packet) {
	if p != nil {
		c.out.end(p.Append(c.out.begin()))
	}
}

// answer builds a response to the request f with the given status. Only the connection's reader
// goroutine may call it.
//
// A NOT_MY_VBUCKET response carries the selected bucket's cluster configuration, unless the client
// already has that configuration and has asked not to get duplicates.
func (c *conn) answer(f mcbp.Frame, status mcbp.Status) *mcbp.Packet {
	p := mcbp.Response(f, c.compatibleStatus(f, status))
	b := c.bucket.Load()
	switch {
	case b == nil:
	case status == mcbp.StatusNotMyVBucket:
		c.attachConfig(p, b.config.Load())
	case status == mcbp.StatusUnknownCollection || status == mcbp.StatusUnknownScope:
		c.withJSON(p, b.unknownContext())
	}
	return p
}

const (
	readBufferSize = 32 << 10
	// readBufferKeep is the largest buffer, in bytes, that a connection keeps when it is empty.
	readBufferKeep = 256 << 10
)

// frameReader splits a byte stream into frames, which alias its buffer.
type frameReader struct {
	r   io.Reader
	buf []byte
	// buf[from:to] holds the bytes that have been read from r but not yet returned as frames.
	from, to int
	// keep is the size of the largest body to buffer, in bytes. A longer body is discarded as it
	// arrives; skip is the number of bytes still to be discarded.
	keep uint32
	skip int
}

func newFrameReader(r io.Reader) *frameReader {
	return &frameReader{r: r, buf: make([]byte, readBufferSize), keep: math.MaxUint32}
}

// next returns the next frame in the buffer. If the buffer holds no complete frame, ok is false,
// and the caller must call [frameReader.fill] to read more. That call invalidates the frames
// returned earlier.
//
// If a frame's body is too long to buffer, only its header is returned. An error is always a
// [mcbp.MalformedError], and is not recoverable.
func (r *frameReader) next(maxBody uint32) (f mcbp.Frame, ok bool, err error) {
	if dropped := min(r.skip, r.to-r.from); dropped > 0 {
		r.skip -= dropped
		r.from += dropped
	}
	rest := r.buf[r.from:r.to]
	if len(rest) >= mcbp.HeaderLen && mcbp.Frame(rest).BodyLen() > r.keep {
		whole, err := mcbp.FrameLen(rest, maxBody)
		if err != nil {
			return nil, false, err
		}
		r.from += mcbp.HeaderLen
		r.skip = whole - mcbp.HeaderLen
		return mcbp.Frame(rest[:mcbp.HeaderLen]), true, nil
	}
	f, _, err = mcbp.Parse(rest, maxBody)
	if errors.Is(err, mcbp.ErrShortHeader) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	r.from += len(f)
	return f, true, nil
}

// fill blocks until data is available, and reads it. Call it only after next has returned ok false.
func (r *frameReader) fill() error {
	r.makeRoom()
	n, err := r.r.Read(r.buf[r.to:])
	r.to += n
	if n > 0 {
		return nil
	}
	return err
}

// makeRoom makes room in the buffer for the next read. The buffer doubles only when the received
// bytes of a single frame have filled it. A peer therefore can't make it grow just by claiming a
// large body in a header. A buffer that has grown large shrinks again once it is empty.
func (r *frameReader) makeRoom() {
	rest := r.buf[r.from:r.to]
	switch {
	case len(rest) == 0 && len(r.buf) > readBufferKeep:
		r.buf = make([]byte, readBufferSize)
	case len(rest) == len(r.buf):
		r.buf = make([]byte, 2*len(r.buf))
		copy(r.buf, rest)
	case r.from > 0:
		copy(r.buf, rest)
	default:
		return
	}
	r.from, r.to = 0, len(rest)
}

// outboxKeep is the largest buffer, in bytes, that an outbox keeps between writes.
const outboxKeep = 1 << 20

// outbox buffers a connection's output, so that many small frames go out with one write. Any
// goroutine may append. The first goroutine to flush also writes the frames of the other
// goroutines. The lock is not held while writing.
type outbox struct {
	mu      sync.Mutex
	changed sync.Cond
	pending []byte
	spare   []byte
	writing bool
	// failed is set once, and makes later appends do nothing.
	failed bool
}

func newOutbox() *outbox {
	o := &outbox{}
	o.changed.L = &o.mu
	return o
}

// begin locks the outbox and returns the buffer to append whole frames to. Pass it back to end.
func (o *outbox) begin() []byte {
	o.mu.Lock()
	return o.pending
}

// end takes the buffer back and unlocks the outbox.
func (o *outbox) end(b []byte) {
	if o.failed {
		b = nil
	}
	o.pending = b
	o.mu.Unlock()
}

// append adds whole encoded frames.
func (o *outbox) append(frame []byte) { o.end(append(o.begin(), frame...)) }

// len is the number of bytes not yet taken by a write.
func (o *outbox) len() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.pending)
}

// flush writes until no output is pending. If another goroutine is already writing, flush leaves
// the work to that goroutine.
func (o *outbox) flush(w io.Writer) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.writing {
		return nil
	}
	o.writing = true
	defer func() {
		o.writing = false
		o.changed.Broadcast()
	}()
	for len(o.pending) > 0 && !o.failed {
		b := o.pending
		o.pending, o.spare = o.spare[:0], nil
		o.changed.Broadcast() // requests can be read while this is written
		o.mu.Unlock()
		_, err := w.Write(b)
		o.mu.Lock()
		if cap(b) <= outboxKeep {
			o.spare = b[:0]
		}
		if err != nil {
			o.fail()
			return err
		}
		o.changed.Broadcast()
	}
	return nil
}

// fail discards the pending output, and makes the outbox discard anything that is appended later.
// The caller holds mu.
func (o *outbox) fail() {
	o.failed = true
	o.pending, o.spare = nil, nil
	o.changed.Broadcast()
}

// abandon discards all pending and future output, and wakes the goroutines that are blocked in
// [outbox.waitBelow]. The caller must not hold mu.
func (o *outbox) abandon() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.fail()
}

// waitBelow blocks until fewer than limit bytes are waiting to be written, or until the outbox has
// failed. It provides backpressure: the node waits here before it handles a request, so a peer that
// stops reading answers gets no more requests handled.
func (o *outbox) waitBelow(limit int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.pending) >= limit && !o.failed {
		o.changed.Wait()
	}
}

// waitIdle waits until no write is in progress.
func (o *outbox) waitIdle() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.writing {
		o.changed.Wait()
	}
}

// firstNoop is the initial value of the counter that supplies the opaques of a producer's NOOPs. It
// is large so that they don't collide with the opaques of streams, which start at 1.
const firstNoop = 10_000_000

// noopState is a producer's check that its peer still responds.
type noopState struct {
	// streamed is set by the first accepted STREAM_REQ; there are no NOOPs before that.
	streamed bool
	counter  uint32
	// asked is when the unanswered NOOP was sent; zero if there is none.
	asked time.Time
}

// handleAnswer handles the answer to a NOOP. An unexpected one is a protocol error.
func (n *noopState) handleAnswer(opaque mcbp.Opaque) error {
	if n.asked.IsZero() || opaque != hostOpaque(n.counter) {
		return errStrayAnswer
	}
	n.asked = time.Time{}
	return nil
}

// tick sends a NOOP if nothing has been sent for an interval and the previous NOOP was answered. It
// disconnects a peer that has not answered for too long.
func (p *producer) tick(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead || !p.settings.noop || !p.noop.streamed {
		return
	}
	if asked := p.noop.asked; !asked.IsZero() {
		if now.Sub(asked) > p.c.node.opts.IdleTimeout {
			p.c.node.log.Warn("noop_unanswered", "conn", p.name.Name)
			p.c.close()
		}
		return
	}
	if now.Sub(p.c.lastWrite()) < p.settings.noopInterval {
		return
	}
	p.noop.counter++
	p.noop.asked = now
	p.put((&mcbp.Packet{Opcode: mcbp.OpDCPNoop, Opaque: hostOpaque(p.noop.counter)}).Frame())
	p.c.signal()
}

// hostOpaque encodes a counter the way engines do: in the byte order of their host, which is
// little-endian on all supported machines.
func hostOpaque(counter uint32) (o mcbp.Opaque) {
	binary.LittleEndian.PutUint32(o[:], counter)
	return o
}
