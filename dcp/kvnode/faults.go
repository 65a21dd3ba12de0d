package kvnode

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Faults injects faults into a node. Package fault has a scriptable implementation. A node without
// Faults has no overhead. Implementations must be safe for concurrent use by several nodes.
type Faults interface {
	// Accepted is called for every new connection, before the node reads from it. All frames of the
	// connection then pass through the returned Tap. Return nil to leave the connection untapped.
	Accepted(s *Session) Tap

	// Disk is called before each disk access, in the goroutine that makes the access, with no locks
	// held. The access waits until Disk returns. Disk must return soon after done is closed.
	Disk(op DiskOp, done <-chan struct{})
}

// DiskErrors is an optional interface that a [Faults] can implement to make disk writes fail.
type DiskErrors interface {
	// DiskError is called after Disk, under the same conditions, before each write to disk. If it
	// returns an error, the node behaves as if the write had failed with that error.
	DiskError(op DiskOp) error
}

// Tap intercepts the frames between a connection's socket and the node. Receive never runs
// concurrently with the [Faults].Accepted call that returned the Tap, and calls of Send never
// overlap, but Receive and Send may run at the same time. The node holds no lock during these
// calls, so both may block: only this connection stalls, as on a slow network. Both must return
// once [Session.Done] is closed.
type Tap interface {
	// Receive is called with each incoming frame, in order. The node handles the frame only if
	// Receive passes it to [Session.Act]. To keep a frame, copy it. Returning an error closes the
	// connection.
	Receive(f mcbp.Frame) error

	// Send is called with one or more complete outgoing frames. They are sent only if Send passes
	// them to [Session.Write]. Send may modify the bytes, but must not keep them. Returning an
	// error closes the connection.
	Send(frames []byte) error

	// Closed is called once, when the connection has ended.
	Closed()
}

// DiskKind is a kind of disk access.
type DiskKind uint8

// The kinds of disk access. During warm-up, a node reads one vbucket at a time. It writes changes
// in batches, and a batch survives a crash once it is written.
//
// A node without a disk still calls [Faults].Disk with a DiskWrite for each SEQNO_PERSISTENCE, so
// that a test can delay the answer.
const (
	DiskRead DiskKind = iota
	DiskWrite
)

var diskKindNames = [...]string{DiskRead: "read", DiskWrite: "write"}

// String is the name of the kind.
func (k DiskKind) String() string {
	if int(k) < len(diskKindNames) {
		return diskKindNames[k]
	}
	return "unknown"
}

// DiskOp is an access to a node's disk.
type DiskOp struct {
	Node, Bucket string
	Kind         DiskKind
}

// beforeDisk delays an access to the disk while the node is paused or a fault holds it up, at most
// until done is closed. The caller holds no lock.
func (n *Node) beforeDisk(bucket string, kind DiskKind, done <-chan struct{}) {
	n.waitResumed(done)
	if n.opts.Faults != nil {
		n.opts.Faults.Disk(DiskOp{Node: n.opts.Name, Bucket: bucket, Kind: kind}, done)
	}
}

// diskError returns the injected error for the bucket's next disk write, or nil.
func (n *Node) diskError(bucket string) error {
	if faults, ok := n.opts.Faults.(DiskErrors); ok {
		return faults.DiskError(DiskOp{Node: n.opts.Name, Bucket: bucket, Kind: DiskWrite})
	}
	return nil
}

// Session is the handle through which a [Tap] controls its connection. It is safe for concurrent
// use, except that only Tap.Receive may call Act and Settle, and only Tap.Send may call Write.
type Session struct{ c *conn }

// Node is the node's name.
func (s *Session) Node() string { return s.c.node.opts.Name }

// Peer is the address of the other end.
func (s *Session) Peer() string { return s.c.socket.RemoteAddr().String() }

// Done is closed when the connection has ended.
func (s *Session) Done() <-chan struct{} { return s.c.done }

// Act makes the node handle a frame as if it had just been read from the socket. It blocks while
// the node is paused, and while too much output is already queued for the peer.
func (s *Session) Act(f mcbp.Frame) error {
	s.c.node.waitResumed(s.c.done)
	s.c.drainOutbox()
	return s.c.handle(f)
}

// Settle flushes the responses to all frames that the node has handled so far. Call it before
// blocking in Tap.Receive.
func (s *Session) Settle() { s.c.settle() }

// Write writes b to the socket. After HalfClose or Finish, the bytes are silently discarded.
func (s *Session) Write(b []byte) error {
	_, err := socketWriter{s.c}.Write(b)
	return err
}

// Reply queues a frame as the next one that the node sends. It passes through Send like any other.
func (s *Session) Reply(f mcbp.Frame) { s.c.out.append(f) }

// HalfClose closes the node's half of the connection: the peer reads the end of the stream, but may
// keep writing.
func (s *Session) HalfClose() {
	s.c.mute.Store(true)
	if half, ok := s.c.socket.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // a broken socket has closed both halves already
	}
}

// Finish closes the connection gracefully: the peer receives everything written so far, and then
// EOF. Anything that the peer still sends is read and discarded, for ten seconds at most.
func (s *Session) Finish() {
	s.c.finishing.Store(true)
	s.HalfClose()
	_ = s.c.socket.SetReadDeadline(time.Now()) // wakes the reader, which does the rest
}

// Reset resets the connection: the peer reads an error.
func (s *Session) Reset() {
	if tcp, ok := rawConn(s.c.socket).(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	s.c.close()
}

// DropStream makes a producer forget a vbucket's stream without a STREAM_END, and returns the
// stream's opaque. It returns false if there is no such stream. Frames that are already queued
// still reach Tap.Send.
func (s *Session) DropStream(vb uint16) (mcbp.Opaque, bool) {
	if p, ok := s.c.end().(*producer); ok {
		return p.dropStream(vb)
	}
	return mcbp.Opaque{}, false
}

// Sent adds bytes to a producer's flow control count of unacknowledged bytes. Pass a positive
// number for frames that the Tap has injected, and a negative number for frames that it has
// dropped.
func (s *Session) Sent(bytes int64) {
	if p, ok := s.c.end().(*producer); ok {
		p.outstanding.Add(bytes)
		p.c.signal()
	}
}

// Pause pauses the connection's node, as [Node.Pause] does. It returns a function that ends this
// pause only, or nil if the node was already paused.
func (s *Session) Pause() (resume func()) { return s.c.node.pause() }

// EndStream makes a producer end a vbucket's stream with a STREAM_END, after what it has already
// sent. It returns false if there is no such stream. The vbucket's state does not change.
func (s *Session) EndStream(vb uint16, reason mcbp.EndReason) bool {
	p, ok := s.c.end().(*producer)
	return ok && p.endStream(vb, reason)
}

func (p *producer) endStream(vb uint16, reason mcbp.EndReason) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.streams[vb]
	if s == nil || s.ending() {
		return false
	}
	s.vb.removeStream(s)
	s.end(reason)
	return true
}

// dropStream is like closeStream, but does not notify the consumer.
func (p *producer) dropStream(vb uint16) (mcbp.Opaque, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.streams[vb]
	if s == nil || s.ending() {
		return mcbp.Opaque{}, false
	}
	s.vb.removeStream(s)
	s.abandon()
	delete(p.streams, vb)
	return s.request.Opaque, true
}

// tapState holds the fields of a [conn] that are used for fault injection. Its tap is nil unless
// [Faults] has supplied one for the connection.
type tapState struct {
	tap Tap
	// mute means that the node's sending half of the connection is closed, so all its output is
	// discarded. finishing means that [Session.Finish] was called, so the reader goroutine discards
	// all further input.
	mute, finishing atomic.Bool
}

func (c *conn) openTap() {
	if faults := c.node.opts.Faults; faults != nil {
		c.tap = faults.Accepted(&Session{c})
	}
}

// receive handles a frame, through the tap if there is one.
func (c *conn) receive(f mcbp.Frame) error {
	if c.tap == nil {
		return c.handle(f)
	}
	if c.finishing.Load() {
		return errInjectedFinish
	}
	return c.tap.Receive(f)
}

// tapWriter is an io.Writer that passes a connection's output to its [Tap] instead of writing it to
// the socket.
type tapWriter struct{ tap Tap }

func (w tapWriter) Write(frames []byte) (int, error) {
	if err := w.tap.Send(frames); err != nil {
		return 0, err
	}
	return len(frames), nil
}

func (c *conn) writer() io.Writer {
	if c.tap != nil {
		return tapWriter{c.tap}
	}
	return socketWriter{c}
}

// lingerLimit is how long a finished connection waits for its peer to close too.
const lingerLimit = 10 * time.Second

// linger waits for the peer to close a finished connection. If the node closed the socket with
// unread input, the connection would be reset, and on some systems the peer would lose the last
// bytes that the node wrote.
func (c *conn) linger() {
	deadline := time.Now().Add(lingerLimit)
	scrap := make([]byte, 4<<10)
	for c.socket.SetReadDeadline(deadline) == nil {
		_, err := c.socket.Read(scrap)
		// [Session.Finish] wakes the reader goroutine by setting a read deadline of "now". If that
		// is what ended the read, keep waiting until our own deadline.
		woken := errors.Is(err, os.ErrDeadlineExceeded) && time.Now().Before(deadline)
		if err != nil && !woken {
			return
		}
	}
}

// errInjectedFinish stops a connection's read loop after a Tap has called [Session.Finish].
var errInjectedFinish = errors.New("kvnode: finished by a fault")

// Interceptor changes how a node handles the control frames of its DCP connections: OPEN,
// ADD_STREAM, CLOSE_STREAM, STREAM_REQ, STREAM_END and SET_VBUCKET_STATE, requests and answers
// alike. It never sees documents. A node without an Interceptor has no overhead.
//
// Both methods are called concurrently for different connections, and in frame order per connection
// and direction. The node holds the locks of the producer or consumer during the call, so the
// methods must not block or call any node. To keep a frame, copy it.
type Interceptor interface {
	// Received is called before the node handles a frame. For an ADD_STREAM, it is called only if
	// the consumer would go on to request the stream. vb is the vbucket that the frame refers to,
	// even if the frame has no vbucket field.
	Received(c Connection, vb uint16, f mcbp.Frame) Action

	// Sending is called before a frame is sent.
	Sending(c Connection, vb uint16, f mcbp.Frame) Action
}

// Action is an [Interceptor]'s decision. The zero value changes nothing.
type Action struct {
	// Drop makes the node ignore an incoming frame, or discard an outgoing one.
	Drop bool
	// Send lists complete frames that the node sends on this connection before it deals with the
	// intercepted frame.
	Send []mcbp.Frame
	// Close closes the connection's socket. The frame is neither handled nor sent.
	Close bool
	// End makes a producer end the frame's stream with Reason, right after it has accepted the
	// STREAM_REQ. The vbucket's state does not change.
	End    bool
	Reason mcbp.EndReason
}

// Role says whether a connection is the producer or the consumer end of a replication.
type Role uint8

const (
	RoleConsumer Role = iota
	RoleProducer
)

// String is the role's name in statistics.
func (r Role) String() string {
	if r == RoleProducer {
		return "producer"
	}
	return "consumer"
}

// Connection identifies the DCP connection that an [Interceptor] is called for.
type Connection struct {
	// Node is the name of the node that calls the Interceptor.
	Node   string
	Bucket string
	// Name is the connection's name from its OPEN, the same at both ends of a replication.
	Name string
	Role Role
}
