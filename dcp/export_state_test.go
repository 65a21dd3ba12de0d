//go:build !race

package dcp

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// RawNames lets [RawConsumer.AppendState] encode equivalent states identically. A RawConsumer only
// compares opaques and call IDs for equality, so their actual values don't matter. These functions
// map each value to a small number, which is encoded in its place.
//
// Return a negative number for a value that can't appear in any future input.
type RawNames struct {
	Opaque func(mcbp.Opaque) int
	Call   func(RawCall) int
}

// RawVBucket is a snapshot of what the connection machine knows about one vbucket.
type RawVBucket struct {
	// State is none, adding, live, closing or takeover.
	State string
	// Stream is the opaque from the STREAM_REQ of the stream that is live or being added. It is
	// only valid if Known is true.
	Known  bool
	Stream mcbp.Opaque
	// A call that opens several streams is only answered when all of them are done. The next two
	// fields describe the stream during that wait.
	//   - Born: the call that opened this stream is still unanswered.
	//   - Held: some unanswered call opened this stream or found it open, and will fail if the
	//     stream ends.
	Born, Held bool
	// Busy means that an operation on the vbucket's stream is in progress. Queued is the number of
	// further operations that are waiting for it to finish.
	Busy   bool
	Queued int
	// Settled means that the operation in progress has already reported its result to its call,
	// although it hasn't finished yet.
	Settled bool

	// These fields show how far an add or a takeover has got:
	//
	//   - Accepted: the producer has accepted the STREAM_REQ.
	//   - RolledBack: the producer has asked for a rollback, and has accepted no STREAM_REQ since.
	//   - Answered: the consumer has replied to the ADD_STREAM.
	//   - Active: the consumer has acknowledged its change to the active state.
	//   - Requested: the last vbucket state that the producer has told the consumer to enter, as
	//     long as the consumer has not acknowledged it.
	Accepted, RolledBack, Answered, Active bool
	Requested                              mcbp.VBucketState

	// These fields show how far the closing of a stream has got. ConsumerDone and ProducerDone mean
	// that the node has replied to its CLOSE_STREAM. Closed means that the stream is known to have
	// ended.
	ConsumerDone, ProducerDone, Closed bool
}

// VBucket returns what the machine knows about a vbucket.
func (c *RawConsumer) VBucket(vb uint16) RawVBucket {
	v, ok := c.machine.vbs[vb]
	if !ok {
		return RawVBucket{State: streamNone.String()}
	}
	raw := RawVBucket{
		State: v.state.String(), Known: v.known, Stream: v.opaque,
		Born: v.setupCall != nil, Held: len(v.dependentCalls) > 0, Queued: len(v.queue),
	}
	if op := v.op; op != nil {
		raw.Busy, raw.Settled = true, op.settled
		raw.Accepted = op.accepted
		raw.RolledBack = op.rolledBack
		raw.Answered = op.addAnswered
		raw.Active = op.active
		raw.Requested = op.requested
		raw.ConsumerDone = op.consumerDone
		raw.ProducerDone = op.producerDone
		raw.Closed = op.closed
	}
	return raw
}

// Phase is connecting, open, shutting, shut or crashed.
func (c *RawConsumer) Phase() string { return c.machine.phase.String() }

// Tolerated returns how many unexpected but harmless frames the machine has seen, of three kinds:
// STREAM_ENDs for a stream that had already ended, repeated replies to a request, and STREAM_ENDs
// for an unknown stream.
func (c *RawConsumer) Tolerated() (staleEnds, lateAnswers, unknownEnds uint64) {
	n := c.machine.counts
	return n.StaleEnds, n.LateAnswers, n.UnknownEnds
}

// AppendState appends an encoding of the machine's state to b, so that an exhaustive test can
// recognise states that it has already visited.
//
// To help equivalent states get the same encoding, times are written relative to now, and opaques
// and call IDs are replaced with numbers from [RawNames].
func (c *RawConsumer) AppendState(b []byte, now time.Time, seen RawTraffic, names RawNames) []byte {
	w := stateWriter{b: b, now: now, names: names}
	m := c.machine
	w.word(c.Phase())
	for _, v := range m.sortedVBuckets() {
		w.vbucket(v, seen)
	}
	for _, id := range slices.Sorted(maps.Keys(m.calls)) {
		w.call(m.calls[id])
	}
	for _, id := range m.shutBy {
		w.word("shut-by")
		w.number(int64(names.Call(id)))
	}
	for _, op := range m.waitingForOpaque {
		w.word("starved")
		w.number(int64(op.vb.vb))
	}
	w.requests(m)
	return w.b
}

// stateWriter encodes a state as a sequence of words, each preceded by a space.
type stateWriter struct {
	b     []byte
	now   time.Time
	names RawNames
}

func (w *stateWriter) word(s string) { w.b = append(append(w.b, ' '), s...) }

func (w *stateWriter) flag(on bool, s string) {
	if on {
		w.word(s)
	}
}

func (w *stateWriter) number(n int64)  { w.b = strconv.AppendInt(append(w.b, ' '), n, 10) }
func (w *stateWriter) age(t time.Time) { w.number(w.now.Sub(t).Milliseconds()) }

func (w *stateWriter) opaque(o mcbp.Opaque) {
	n := w.names.Opaque(o)
	if n < 0 {
		w.word("#-")
		return
	}
	w.b = strconv.AppendInt(append(w.b, " #"...), int64(n), 10)
}

func (w *stateWriter) vbucket(v *vbucket, seen RawTraffic) {
	var previous []mcbp.Opaque
	for _, o := range v.previous {
		if w.names.Opaque(o) >= 0 {
			previous = append(previous, o)
		}
	}
	if v.state == streamNone && v.op == nil && len(v.queue) == 0 && !v.known && len(previous) == 0 {
		return
	}
	w.word("; vb")
	w.number(int64(v.vb))
	w.word(v.state.String())
	if v.known {
		w.opaque(v.opaque)
	}
	for _, o := range previous {
		w.word("past")
		w.opaque(o)
	}
	if v.setupCall != nil {
		w.word("born-in")
		w.number(int64(w.names.Call(v.setupCall.id)))
	}
	if v.op != nil {
		w.op(v.op, seen)
	}
	for _, call := range v.dependentCalls {
		w.word("held-to")
		w.number(int64(w.names.Call(call.id)))
	}
	for _, op := range v.queue {
		w.word("then")
		w.kind(op)
	}
}

func (w *stateWriter) kind(op *streamOp) {
	w.word([...]string{opAdd: "add", opClose: "close", opTakeover: "takeover"}[op.kind])
	w.flag(op.settled, "settled")
	if !op.settled {
		w.number(int64(w.names.Call(op.call.id)))
	}
}

func (w *stateWriter) op(op *streamOp, seen RawTraffic) {
	w.kind(op)
	if op.kind == opClose {
		w.flag(op.closed, "closed")
		w.flag(op.closeErr != nil, "refused")
		if !op.consumerDone {
			w.word("consumer")
			w.opaque(op.consumerOpaque)
		}
		if !op.producerDone {
			w.word("producer")
			w.opaque(op.producerOpaque)
		}
	} else {
		w.flag(op.addAnswered, "answered")
		if !op.addAnswered {
			w.opaque(op.addOpaque)
		}
		w.flag(op.rolledBack, "rolled-back")
		if op.rollbacks > 0 && !op.addAnswered {
			w.number(int64(min(op.rollbacks, maxRollbacks+1)))
		}
		w.flag(op.active, "active")
		w.number(int64(op.requested))
		if op.accepted && !op.addAnswered {
			w.word("accepted")
			w.age(op.began)
		}
	}
	w.word("age")
	w.age(op.moved)
	w.flag(op.progress != seen.progress(op.vb.vb), "moves")
}

func (w *stateWriter) call(call *streamCall) {
	w.word("; call")
	w.number(int64(w.names.Call(call.id)))
	w.number(int64(call.open))
	for _, vb := range slices.Sorted(maps.Keys(call.errs)) {
		w.word("failed")
		w.number(int64(vb))
	}
}

// requests encodes the latest STREAM_REQ of each unfinished add or takeover, as its vbucket and
// opaque, in a fixed order.
func (w *stateWriter) requests(m *consumerMachine) {
	type request struct {
		vb   uint16
		name int
	}
	open := make([]request, 0, len(m.byStream))
	for o, op := range m.byStream {
		open = append(open, request{op.vb.vb, w.names.Opaque(o)})
	}
	slices.SortFunc(open, func(a, b request) int {
		if a.vb != b.vb {
			return int(a.vb) - int(b.vb)
		}
		return a.name - b.name
	})
	for _, r := range open {
		w.word("; requested")
		w.number(int64(r.vb))
		w.number(int64(r.name))
	}
}

// AppendState appends everything that can influence what the machine does next; see
// [RawConsumer.AppendState].
func (r *RawReplicator) AppendState(b []byte, now time.Time, names RawNames) []byte {
	w := stateWriter{b: b, now: now, names: names}
	m := r.machine
	w.flag(m.shut, "shut")
	w.flag(m.joined, "joined")
	w.flag(m.crashed != nil, "crashed")
	w.flag(m.refused != nil, "refused")
	for _, side := range []connection{m.consumer, m.producer} {
		switch {
		case side.pid == nil:
			w.word("down")
		case side.open:
			w.word("open")
		default:
			w.word("connecting")
		}
	}
	for _, call := range m.sortedCalls() {
		w.word("; call")
		w.number(int64(names.Call(call.id)))
		if call.forwarded {
			continue
		}
		w.word("waits")
		w.age(call.expires)
		for _, change := range call.changes {
			w.number(int64(change.VB))
			w.number(int64(change.Kind))
		}
	}
	for _, f := range m.fences {
		w.word("; fence")
		w.number(int64(names.Call(f.id)))
		w.number(int64(f.after) - int64(m.incarnation))
	}
	return w.b
}
