package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	// quiet is how long a direction must be idle before it releases the memory of its buffer.
	quiet = time.Second
	// streamFrom decides how an incomplete frame is forwarded. If at least this many of its bytes
	// have yet to be read, they are passed on as they arrive, even if the whole frame would fit
	// into the buffer. Otherwise the relay normally waits for the whole frame.
	streamFrom = 64 << 10
)

// direction moves frames from one side to the other. Its goroutine is the only one that reads from
// that side.
type direction struct {
	r     *Relay
	from  Side
	src   net.Conn
	out   *outlet
	table *Table
	meter *meter

	buf      buffer
	deadline time.Time // read deadline; zero if there is none
	streamed bool      // the last frame was streamed, and the next may be as long

	splicer *splicer // nil if the sockets do not support it

	batch    []mcbp.Frame
	verdicts []Verdict
}

func newDirection(r *Relay, from Side) *direction {
	d := &direction{r: r, from: from, out: r.outlets[from.Other()], meter: &r.meters[from]}
	switch from {
	case Consumer:
		d.src, d.table = r.cfg.Consumer, r.cfg.ConsumerTable.withMarks(r.cfg.Confirmed != nil)
	case Producer:
		d.src, d.table = r.cfg.Producer, r.cfg.ProducerTable.withMarks(false)
	}
	d.splicer = newSplicer(d)
	return d
}

// run moves frames until ctx ends or something fails. It returns the reason, never nil.
func (d *direction) run(ctx context.Context) error {
	d.buf = newBuffer()
	defer d.buf.free()
	defer d.splicer.release()
	for need := mcbp.HeaderLen; ; {
		limit := MaxBuffer
		if d.streamed {
			var err error
			if limit, err = d.streamNext(ctx); err != nil {
				return err
			}
			if limit == 0 {
				continue
			}
			d.streamed = false
		}
		err := d.fill(need, limit)
		if err != nil {
			return err
		}
		if need, err = d.walk(ctx); err != nil {
			return err
		}
	}
}

// fill reads from the socket once, and appends at most limit bytes to the buffer. It first grows
// the buffer, if necessary, to a total size of need bytes.
func (d *direction) fill(need, limit int) error {
	n, err := d.read(need, limit)
	d.buf.recordRead(n)
	return d.readFailure(err, len(d.buf.pending()) > 0)
}

// copy forwards the next piece of a long frame. It reads once, at most n bytes, and writes them to
// the given outlet, or discards them if the outlet is nil. It returns the number of bytes read. It
// uses the buffer as scratch space, so the buffer must be empty.
func (d *direction) copy(n int, out *outlet) (int, error) {
	got, err := d.read(0, n)
	if err != nil {
		return 0, d.readFailure(err, true)
	}
	if out != nil {
		if err := out.write(d.buf.bytes[:got]); err != nil {
			return 0, err
		}
	}
	d.buf.adapt(got)
	return got, nil
}

// read reads at most limit bytes from the socket into the buffer's free space, after growing the
// buffer to need bytes if necessary. It doesn't add the bytes to the buffer's contents; that is up
// to the caller.
//
// If the peer goes idle during the wait, read shrinks the buffer and closes the splice pipe to save
// memory, and then keeps waiting.
func (d *direction) read(need, limit int) (int, error) {
	for {
		space := d.buf.room(need)
		if err := d.arm(time.Now()); err != nil {
			return 0, err
		}
		n, err := d.receive(space[:min(len(space), limit)])
		if n > 0 {
			d.meter.read(n, time.Since(d.r.start))
			return n, nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err
		}
		d.buf.shrink()
		d.splicer.release()
	}
}

func (d *direction) receive(p []byte) (int, error) {
	if batched := d.r.outlets[d.from].batched; batched != nil {
		return batched.decrypt(d.src, p, d.buf.class)
	}
	return d.src.Read(p)
}

// arm sets a read deadline, so that we notice when the peer goes idle and can give back a grown
// buffer or the splice pipe. If we hold neither, it clears the deadline instead.
func (d *direction) arm(now time.Time) error {
	switch wanted := !d.buf.isSmallest() || d.splicer.hasPipe(); {
	case wanted && d.deadline.Sub(now) < d.r.quiet/2:
		d.deadline = now.Add(d.r.quiet)
	case !wanted && !d.deadline.IsZero():
		d.deadline = time.Time{}
	default:
		return nil
	}
	return d.src.SetReadDeadline(d.deadline)
}

// readFailure wraps the error of a read with the side it happened on. It returns nil for nil.
func (d *direction) readFailure(err error, inFrame bool) error {
	switch {
	case err == nil:
		return nil
	case inFrame && errors.Is(err, io.EOF):
		err = fmt.Errorf("in the middle of a frame: %w", err)
	}
	return &Failure{Side: d.from, Err: err}
}
