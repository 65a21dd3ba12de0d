// Package vbstream reads the changes of vbuckets from a DCP producer, one stream at a time. It
// hides flow control and NOOPs, and knows how to read a replica without harming its engine.
package vbstream

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	// bufferSize is the flow control window: how many unacknowledged bytes a node may send.
	bufferSize = 1 << 20
	// maxFrameBody is the longest body of a frame that is accepted. Engines allow
	// documents of 20 MiB.
	maxFrameBody = 32 << 20
	// readSize is how much is read at once.
	readSize = 64 << 10
	// silenceTimeout is how long a stream may show no sign of life.
	silenceTimeout = 30 * time.Second
	// wakeInterval is how long a producer may be silent before the reader sends it a harmless
	// request. An engine can get stuck until a request arrives: see [input].
	wakeInterval = time.Second
)

// streamOpaque is the opaque of the one open stream of a connection.
var streamOpaque = mcbp.Opaque{1}

// EndedError means that a node ended a stream too early.
type EndedError struct {
	Reason mcbp.EndReason
}

func (e *EndedError) Error() string { return fmt.Sprintf("the node ended the stream: %v", e.Reason) }

// ErrStalled means that a stream has delivered nothing, or only NOOPs, for the reader's timeout.
var ErrStalled = errors.New("the stream makes no progress")

// Reader reads streams from one connection. It is not safe for concurrent use.
type Reader struct {
	// Timeout is how long to wait for a stream's next frame. The default is 5 min, because an
	// engine may queue a backfill behind others.
	Timeout time.Duration

	conn      net.Conn
	in        *bufio.Reader
	body      []byte
	gathering gathering
	// deadline is when the read of the current frame times out.
	deadline time.Time
	// ready means that the connection's settings have been sent.
	ready bool
	// busy means that frames of the last request may still arrive.
	busy bool
	// unacknowledged counts the received bytes that have not been acknowledged to the producer yet.
	unacknowledged uint32
}

// NewReader returns a reader for conn, a DCP connection to a producer. The caller must close conn.
func NewReader(conn net.Conn) *Reader {
	r := &Reader{Timeout: 5 * time.Minute, conn: conn, gathering: gathering{conn: conn}}
	r.in = bufio.NewReaderSize(input{r}, readSize)
	return r
}

// input is an io.Reader for the DCP connection. While a frame that is larger than the buffer keeps
// arriving, it extends the deadline for that frame.
//
// It also sends a harmless request whenever the producer has been silent for a while. That works
// around a flaw in engine 8.0: if a busy engine uses up a connection's time slice before it has
// sent anything, it sends nothing more, not even NOOPs, until a request arrives.
type input struct{ *Reader }

func (in input) Read(p []byte) (int, error) {
	for {
		interval := wakeInterval
		if in.gathering.isOn {
			interval = gatherTime
		}
		if err := in.conn.SetReadDeadline(earlier(in.deadline, time.Now().Add(interval))); err != nil {
			return 0, err
		}
		n, err := in.conn.Read(p)
		if n > 0 {
			in.gathering.handleRead()
		}
		if err == nil && len(p) > readSize {
			in.deadline = time.Now().Add(min(silenceTimeout, in.Timeout))
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || !time.Now().Before(in.deadline) {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
		if in.gathering.isOn {
			err = in.gathering.stop()
		} else {
			err = in.write(appendControl(nil, "enable_noop", "true"))
		}
		if err != nil {
			return 0, err
		}
	}
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func appendControl(frames []byte, key, value string) []byte {
	return mcbp.Control{Opaque: mcbp.Opaque{2}, Key: key, Value: value}.Append(frames)
}

// Stream requests a stream. It yields the node's response to the request, and then the stream's
// frames, except for the final STREAM_END. Each frame is only valid until the next is yielded. If
// the node refuses the request, Stream only yields an error, which wraps the response's
// [mcbp.Status].
//
// Use [Reader.Copy] instead if the vbucket may be a replica. An engine that streams a replica from
// memory can crash when it drops the cursor of a slow reader.
//
// After a call of Stream or Copy, neither may be called again unless [Reader.Idle] returns true.
func (r *Reader) Stream(request mcbp.StreamRequest) iter.Seq2[mcbp.Frame, error] {
	return func(yield func(mcbp.Frame, error) bool) {
		var frames []byte
		if !r.ready {
			frames = appendControl(frames, "connection_buffer_size", strconv.Itoa(bufferSize))
			frames = appendControl(frames, "set_noop_interval", "10")
			frames = appendControl(frames, "enable_noop", "true") // engines insist on NOOPs
			r.ready = true
		}
		request.Opaque, r.busy = streamOpaque, true
		r.gathering.reads = 0
		err := cmp.Or(r.gathering.stop(), r.write(request.Append(frames)))
		for deadline := time.Now().Add(r.Timeout); err == nil; {
			var f mcbp.Frame
			if f, err = r.next(deadline); f == nil || err != nil {
				continue
			}
			if !yield(f, nil) {
				return
			}
			deadline = time.Now().Add(r.Timeout) // time spent in the caller doesn't count
		}
		if err != io.EOF { //nolint:errorlint // next returns it as it is
			yield(nil, err)
		}
	}
}

// Idle reports whether the reader can be used for another stream. That is so if the last stream was
// refused, or was read to its end. Otherwise that stream's remaining frames could be mistaken for
// those of the next.
func (r *Reader) Idle() bool { return !r.busy }

func (r *Reader) write(frames []byte) error {
	if err := r.conn.SetWriteDeadline(time.Now().Add(silenceTimeout)); err != nil {
		return err
	}
	_, err := r.conn.Write(frames)
	return err
}

// next reads one frame and returns it. It handles NOOPs and the responses to control messages
// itself, and returns a nil frame for them. The error is io.EOF if the stream has ended normally.
func (r *Reader) next(deadline time.Time) (mcbp.Frame, error) {
	f, err := r.read(deadline)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded) && !time.Now().Before(deadline):
		return nil, fmt.Errorf("gave up after %v: %w", r.Timeout, ErrStalled)
	case err != nil:
		return nil, err
	case f.IsResponse() && f.Status() != mcbp.StatusSuccess:
		r.busy = f.Opcode() != mcbp.OpDCPStreamReq
		return nil, fmt.Errorf("%v refused: %w", f.Opcode(), f.Status())
	case f.Opcode() == mcbp.OpDCPControl:
		return nil, nil
	case f.Opcode() == mcbp.OpDCPNoop:
		return nil, r.write(mcbp.Response(f, mcbp.StatusSuccess).Append(nil))
	case f.Opcode() == mcbp.OpDCPStreamEnd:
		r.unacknowledged, r.busy = r.unacknowledged+mcbp.FlowControlCost(f), false
		m, err := mcbp.ParseStreamEnd(f)
		if err == nil && m.Reason != mcbp.EndOK {
			err = &EndedError{m.Reason}
		}
		return nil, cmp.Or(err, io.EOF)
	}
	return f, r.acknowledge(f)
}

// read returns the next frame, which is valid until the next call.
func (r *Reader) read(deadline time.Time) (mcbp.Frame, error) {
	r.deadline = earlier(deadline, time.Now().Add(silenceTimeout))
	var err error
	if r.body, err = ReadFrame(r.in, r.body); err == io.EOF { //nolint:errorlint // ReadFrame returns it as it is
		err = io.ErrUnexpectedEOF // the stream was not over
	}
	return r.body, err
}

// ReadFrame reads a frame into buffer, which it grows if necessary. The error is io.EOF if the
// input ends between two frames.
func ReadFrame(in io.Reader, buffer []byte) (mcbp.Frame, error) {
	f := slices.Grow(buffer[:0], mcbp.HeaderLen)[:mcbp.HeaderLen]
	if _, err := io.ReadFull(in, f); err != nil {
		return nil, err
	}
	n, err := mcbp.FrameLen(f, maxFrameBody)
	if err != nil {
		return nil, err
	}
	f = slices.Grow(f, n-len(f))[:n]
	if _, err = io.ReadFull(in, f[mcbp.HeaderLen:]); err == io.EOF { //nolint:errorlint // io.ReadFull returns it as it is
		err = io.ErrUnexpectedEOF
	}
	return f, err
}

// acknowledge acknowledges received bytes, so that the producer sends more.
func (r *Reader) acknowledge(f mcbp.Frame) error {
	r.unacknowledged += mcbp.FlowControlCost(f)
	if r.unacknowledged < bufferSize/4 {
		return nil
	}
	ack := mcbp.BufferAck{Bytes: r.unacknowledged}.Append(nil)
	r.unacknowledged = 0
	return r.write(ack)
}
