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
	// streamFrom is the threshold for streaming. A frame of which this many bytes have yet to be
	// read is streamed instead of assembled, even if it would fit into the buffer.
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

// fill makes room for need bytes, including the pending ones, and then does one read of at most
// limit bytes into the buffer.
func (d *direction) fill(need, limit int) error {
	n, err := d.read(need, limit)
	d.buf.recordRead(n)
	return d.readFailure(err, len(d.buf.pending()) > 0)
}

// copy does one read of at most n bytes of a frame, and writes them to out, or discards them if out
// is nil. It returns the number of bytes read. The buffer must be empty.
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

// read does one read of at most limit bytes into the space after the pending bytes. The caller
// decides what to do with the new bytes. While the direction holds memory that it could release, a
// read deadline detects when the peer goes idle.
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

// arm sets the read deadline that detects an idle peer, or clears it if there is no
// memory to release.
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
