package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// maxBatch is the maximum number of frames that the decider gets at once.
const maxBatch = 4096

// walk is the state of one scan through the buffered frames, in which each frame is forwarded,
// dropped or shown to the [Decider].
type walk struct {
	*direction
	data    []byte
	pos     int       // start of the current frame; everything before it has been handled
	sent    int       // data[sent:pos] passes but has not been written yet
	watched *watchSet // nil if no vbucket is watched
	tally   *tallySet // nil if no traffic is counted

	seen, controls, tallied uint64
	prefetched              byte // keeps the compiler from dropping the reads ahead in passRun
}

// The distances, in bytes, at which passRun prefetches upcoming headers and memory pages.
const (
	headersAhead = 1 << 10
	pageSize     = 4 << 10
	pagesAhead   = 6 * pageSize
)

// walk forwards or drops the frames in the buffer. If the last frame is long and incomplete, walk
// also reads and handles the rest of it. It returns how many bytes the buffer must hold before it
// is worth calling walk again.
//
// All frames that walk has decided to forward are written before it returns, even if a later frame
// causes an error.
func (d *direction) walk(ctx context.Context) (need int, err error) {
	w := d.pass()
	w.data = d.buf.pending()
	return w.run(ctx)
}

func (d *direction) pass() walk {
	w := walk{direction: d}
	if d.from == Producer {
		w.watched, w.tally = d.r.watched.Load(), d.r.tallySet.Load()
	}
	return w
}

func (w *walk) run(ctx context.Context) (need int, err error) {
	for {
		w.passRun()
		rest := w.data[w.pos:]
		n, err := mcbp.FrameLen(rest, w.r.cfg.MaxBody)
		switch {
		case errors.Is(err, mcbp.ErrShortHeader):
			return mcbp.HeaderLen, w.pause(ctx)
		case err != nil:
			return 0, w.refuse(ctx, err)
		}
		f := mcbp.Frame(rest)
		action := w.table.rows[row(f.Magic())][f.Opcode()]
		missing := n - len(rest)
		long := action&^actionMarks == ActionAsk && n > mcbp.HeaderLen+MaxAskBody
		if long {
			if !isRefusal(f) {
				return 0, w.refuse(ctx, tooLongToAsk(f))
			}
			if action, err = w.askByHeader(ctx, f, action); err != nil {
				return 0, err
			}
		}
		switch action &^ actionMarks {
		case ActionAsk:
			if missing > 0 {
				return n, w.pause(ctx)
			}
			if err := w.ask(ctx); err != nil {
				return 0, err
			}
		case ActionDrop:
			w.count(f, action)
			if err := w.flush(ctx); err != nil {
				return 0, err
			}
			if missing > 0 {
				return mcbp.HeaderLen, w.discard(missing)
			}
			w.skip(n)
		default:
			if missing > 0 && missing < streamFrom && n <= maxAssembled && !long {
				return n, w.pause(ctx)
			}
			w.count(f, action)
			if missing > 0 {
				return mcbp.HeaderLen, w.stream(ctx, missing)
			}
			w.pos += n
		}
	}
}

// passRun is the fast path of the method run, and several times as fast. It advances over
// consecutive frames that only need forwarding, as nearly all do. It stops at the first frame that
// is incomplete or malformed, has framing extras, or has an action other than ActionPass.
//
// The loop mostly waits for memory, because it must read one header to find the next. So it
// prefetches at two distances. A read a short way ahead brings the next short frames into the
// cache. Once per page, a read far ahead gets that page's address into the TLB. This saves a third
// of the time for frames of 64 bytes to 1 KiB, and costs nothing for longer ones.
func (w *walk) passRun() {
	data := w.data
	pos := w.pos
	seen := uint64(0)
	prefetched := byte(0)
	table := w.table
	watched := w.watched
	tally := w.tally
	maxBody := w.r.cfg.MaxBody
	for page := pos; len(data)-pos >= mcbp.HeaderLen; {
		if near := pos + headersAhead; near < len(data) {
			prefetched += data[near]
		}
		if pos >= page {
			prefetched += data[min(pos+pagesAhead, len(data)-1)]
			page = pos + pageSize
		}
		f := mcbp.Frame(data[pos : pos+mcbp.HeaderLen])
		body := f.BodyLen()
		n := mcbp.HeaderLen + int(body)
		if f[0]&^3 != byte(mcbp.MagicRequest) || table.rows[f[0]&3][f[1]] != ActionPass || body > maxBody ||
			uint32(f[2])<<8+uint32(f[3])+uint32(f[4]) > body || n > len(data)-pos {
			break
		}
		if watched != nil {
			watched.count(f)
		}
		if tally != nil {
			w.tallied += tally.weigh(f)
		}
		seen++
		pos += n
	}
	w.pos, w.prefetched = pos, prefetched
	w.seen += seen
}

// count adds the current frame to the statistics. It is called once per frame.
func (w *walk) count(f mcbp.Frame, action Action) {
	w.seen++
	if action&actionCount != 0 {
		w.controls++
	}
	if action&actionConfirm != 0 && !w.r.cfg.Confirmed.note(f) {
		w.r.fail(&Failure{Side: w.from, Err: errSealed}) // nothing can be written any more
	}
	if w.watched != nil {
		w.watched.count(f)
	}
	if w.tally != nil {
		w.tallied += w.tally.weigh(f)
	}
}

// publish adds the frames counted during this scan to the relay's shared counters. It is called
// before the frames are written, so that the counters never lag behind what the peer has received.
func (w *walk) publish() {
	w.meter.frames.Add(w.seen)
	if w.controls > 0 {
		w.r.controls.Add(w.controls)
	}
	if w.tallied > 0 {
		w.r.tallied.Add(w.tallied)
	}
	w.seen = 0
	w.controls = 0
	w.tallied = 0
}

// ask passes the current frame, and any ActionAsk frames that directly follow it, to the decider,
// and carries out the verdicts.
func (w *walk) ask(ctx context.Context) error {
	if err := w.flush(ctx); err != nil {
		return err
	}
	w.collect()
	verdicts, err := w.decide(ctx)
	if err != nil {
		return err
	}
	for i, f := range w.batch {
		if verdicts[i] != Drop {
			w.pos += len(f)
			continue
		}
		if err := w.flush(ctx); err != nil {
			return err
		}
		w.skip(len(f))
	}
	clear(w.batch)
	return nil
}

// decide calls the [Decider] for the frames in w.batch, and returns whether to forward or drop each
// of them.
func (w *walk) decide(ctx context.Context) ([]Verdict, error) {
	if cap(w.verdicts) < len(w.batch) {
		w.verdicts = make([]Verdict, len(w.batch))
	}
	verdicts := w.verdicts[:len(w.batch)]
	clear(verdicts)
	if err := w.r.cfg.Decider.Decide(ctx, w.from, w.batch, verdicts); err != nil {
		w.buf.forget() // a decider that was too slow may still be reading the frames
		return nil, &Failure{Side: w.from, Err: err}
	}
	return verdicts, nil
}

// isRefusal reports whether f is an error response, other than a rollback. Only its status matters,
// because its body is just an explanation or the cluster map.
func isRefusal(f mcbp.Frame) bool {
	return f.IsResponse() && f.Status() != mcbp.StatusSuccess && f.Status() != mcbp.StatusRollback
}

// askByHeader asks the [Decider] about an error response whose body is longer than MaxAskBody. The
// decider only gets the header. askByHeader returns whether to forward or drop the whole frame.
func (w *walk) askByHeader(ctx context.Context, f mcbp.Frame, action Action) (Action, error) {
	if err := w.flush(ctx); err != nil {
		return 0, err
	}
	header := slices.Clone(f[:mcbp.HeaderLen])
	clear(header[2:6])  // the lengths of its parts, and the datatype
	clear(header[8:12]) // the length of its body
	w.batch = append(w.batch[:0], header)
	verdicts, err := w.decide(ctx)
	clear(w.batch)
	if err != nil {
		return 0, err
	}
	if verdicts[0] == Drop {
		return ActionDrop | action&actionMarks, nil
	}
	return ActionPass | action&actionMarks, nil
}

// collect gathers a batch for the decider, starting with the current frame, which is complete. The
// batch ends before the first incomplete or malformed frame, which is handled later.
func (w *walk) collect() {
	w.batch = w.batch[:0]
	for rest := w.data[w.pos:]; len(w.batch) < maxBatch; {
		f, next, err := mcbp.Parse(rest, MaxAskBody)
		if err != nil {
			return
		}
		action := w.table.rows[row(f.Magic())][f.Opcode()]
		if action&^actionMarks != ActionAsk {
			return
		}
		w.count(f, action)
		w.batch = append(w.batch, f)
		rest = next
	}
}

// flush writes the frames that pass and have not been written yet.
func (w *walk) flush(ctx context.Context) error {
	w.publish()
	if w.sent == w.pos {
		return nil
	}
	if err := w.out.take(ctx); err != nil {
		return err
	}
	defer w.out.give()
	run := w.data[w.sent:w.pos]
	w.sent = w.pos
	return w.out.write(run)
}

// skip drops the next n bytes instead of forwarding them. The caller must first have flushed all
// earlier frames.
func (w *walk) skip(n int) {
	w.pos += n
	w.sent = w.pos
}

// pause ends the scan at an incomplete frame. It writes out the frames before it, and leaves the
// incomplete one in the buffer until more bytes have been read.
func (w *walk) pause(ctx context.Context) error {
	err := w.flush(ctx)
	w.buf.consume(w.pos)
	return err
}

// refuse is called when the current frame violates the protocol. It forwards the frames before it,
// and returns the error that ends the relay.
func (w *walk) refuse(ctx context.Context, reason error) error {
	if err := w.flush(ctx); err != nil {
		return err
	}
	return &Failure{Side: w.from, Err: reason}
}

// stream forwards the current frame in pieces as they arrive, instead of collecting it in the
// buffer. It does the same for any long frames that directly follow. The last argument is the
// number of the frame's bytes that have yet to be read.
//
// The write lock is held from the first byte to the last, so that no injected frame lands in the
// middle of a frame.
func (w *walk) stream(ctx context.Context, missing int) error {
	w.publish()
	if err := w.out.take(ctx); err != nil {
		return err
	}
	defer w.out.give()
	if err := w.out.write(w.data[w.sent:]); err != nil {
		return err
	}
	w.buf.consume(len(w.data))
	w.streamed = true
	return w.moveLongFrames(missing)
}

// streamNext peeks at the frame that follows a long one. If that frame is long too, streamNext
// forwards it directly, which saves copying it into the buffer. The buffer must be empty.
//
// The result is how many bytes the caller may read into the buffer, or 0 if the frame has been
// forwarded.
func (d *direction) streamNext(ctx context.Context) (limit int, err error) {
	h, err := d.splicer.await()
	switch {
	case err != nil:
		return 0, err
	case h == nil:
		// Peeking failed. Read only the header, in case the frame is long.
		return mcbp.HeaderLen, nil
	}
	w := d.pass()
	if w.longFrame(h) == 0 {
		return MaxBuffer, nil
	}
	if err := w.out.take(ctx); err != nil {
		return 0, err
	}
	defer w.out.give()
	return 0, w.moveLongFrames(0)
}

// runLength is the size, in bytes, at which [walk.extend] stops adding frames to a single splice.
// Larger splices make fewer and fuller packets. The value is the capacity of the pipe that the data
// passes through.
const runLength = 1 << 20

// moveLongFrames forwards the remaining bytes of the current frame as they arrive, and then any
// long frames that directly follow. It splices them if it can, and otherwise copies them. The
// caller must hold the write lock.
func (w *walk) moveLongFrames(left int) error {
	for {
		left += w.extend(left)
		if left == 0 {
			return nil
		}
		moved, err := w.splicer.move(left)
		if err == nil && moved == 0 {
			moved, err = w.copy(left, w.out)
		}
		if err != nil {
			return err
		}
		left -= moved
	}
}

// extend looks for more long frames to add to the transfer in progress, whose remaining length is
// the argument. It peeks at the headers that follow in the socket, counts each long frame in the
// statistics, and returns their total length. It adds nothing further once injected frames are
// waiting, because they can only be written after the transfer.
func (w *walk) extend(left int) (more int) {
	for left+more < runLength && !w.out.hasInjected() {
		h := w.splicer.peek(left + more)
		if h == nil {
			break
		}
		n := w.longFrame(h)
		if n == 0 {
			break
		}
		w.count(h, w.table.rows[row(h.Magic())][h.Opcode()])
		more += n
	}
	w.publish()
	return more
}

// longFrame checks whether the frame with header h can bypass the buffer: it must be at least
// streamFrom bytes long, and only need forwarding. If so, longFrame returns the frame's length, and
// otherwise 0.
func (w *walk) longFrame(h mcbp.Frame) int {
	n, err := mcbp.FrameLen(h, w.r.cfg.MaxBody)
	if err != nil || n < streamFrom || w.table.rows[row(h.Magic())][h.Opcode()]&^actionMarks != ActionPass {
		return 0
	}
	return n
}

// discard reads and drops the remaining bytes of a frame.
func (w *walk) discard(missing int) error {
	w.buf.consume(len(w.data))
	for missing > 0 {
		n, err := w.copy(missing, nil)
		if err != nil {
			return err
		}
		missing -= n
	}
	return nil
}

func tooLongToAsk(f mcbp.Frame) error {
	e := &mcbp.MalformedError{Why: fmt.Sprintf("body of %d bytes in a frame that is limited to %d", f.BodyLen(), MaxAskBody)}
	copy(e.Header[:], f)
	return e
}
