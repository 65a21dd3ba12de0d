package dcp

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// The flight recorder keeps the last control events of a connection for its crash report. It sees
// only the frames that the relay passes to the connection process, never a document. From those
// frames it keeps header fields and one number, never a key or value.

// flightRecorder is a ring buffer of events. The connection process writes it; any goroutine may
// read it, even while a peer hangs. Documents never pass through here, so the lock is cheap.
type flightRecorder struct {
	mu    sync.Mutex
	start time.Time
	slots []flightSlot
	// count is the total number of events. Event n is in slot n mod len(slots), and the next one
	// goes to slot head.
	count uint64
	head  int
}

// flightSlot is the compact, 32-byte form of an event.
type flightSlot struct {
	at       time.Duration
	code     uint32
	opaque   mcbp.Opaque
	vb       uint16
	kind     FlightKind
	side     relay.Side
	opcode   mcbp.Opcode
	response bool
	verdict  flightVerdict
	from, to uint8
}

type flightVerdict uint8

const (
	flightPassed flightVerdict = iota
	flightDropped
	flightCrashed
)

var flightVerdictNames = [...]string{"pass", "drop", "crash"}

func newFlightRecorder(size int, now time.Time) *flightRecorder {
	return &flightRecorder{start: now, slots: make([]flightSlot, size)}
}

// next returns the slot for the next event. The caller must hold the lock.
func (r *flightRecorder) next(now time.Time, kind FlightKind) *flightSlot {
	slot := &r.slots[r.head]
	r.count++
	r.head++
	if r.head == len(r.slots) {
		r.head = 0
	}
	*slot = flightSlot{at: now.Sub(r.start), kind: kind}
	return slot
}

// read records a frame before its verdict is known. Pass the returned event number to
// recordVerdict.
func (r *flightRecorder) read(now time.Time, from relay.Side, f mcbp.Frame) (event uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next(now, FlightRead).frame(from, f)
	return r.count - 1
}

// recordVerdict adds the verdict, unless the event has been overwritten.
func (r *flightRecorder) recordVerdict(event uint64, verdict flightVerdict) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.count-event <= uint64(len(r.slots)) {
		r.slots[event%uint64(len(r.slots))].verdict = verdict
	}
}

func (r *flightRecorder) recordInjection(now time.Time, to relay.Side, f mcbp.Frame) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next(now, FlightInjected).frame(to, f)
}

func (r *flightRecorder) vbucket(now time.Time, vb uint16, from, to streamState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	slot := r.next(now, FlightVBucket)
	slot.vb = vb
	slot.from = uint8(from)
	slot.to = uint8(to)
}

func (r *flightRecorder) connection(now time.Time, from, to connPhase) {
	r.mu.Lock()
	defer r.mu.Unlock()
	slot := r.next(now, FlightConnection)
	slot.from, slot.to = uint8(from), uint8(to)
}

// frame copies the recorded fields of f into the slot. Only f's header needs to be well-formed.
func (s *flightSlot) frame(side relay.Side, f mcbp.Frame) {
	s.side = side
	s.opcode = f.Opcode()
	s.opaque = f.Opaque()
	s.response = f.IsResponse()
	if s.response {
		s.code = uint32(f.Status())
		return
	}
	s.vb = f.VBucket()
	switch extras := f.Extras(); {
	case s.opcode == mcbp.OpDCPSetVBucketState && len(extras) > 0:
		s.code = uint32(extras[0])
	case s.hasWord() && len(extras) >= 4:
		s.code = binary.BigEndian.Uint32(extras)
	}
}

// hasWord reports whether the recorded opcode is one whose requests begin their extras with a
// 32-bit number: the reason of a STREAM_END, or the flags of an ADD_STREAM or STREAM_REQ.
func (s *flightSlot) hasWord() bool {
	return s.opcode == mcbp.OpDCPStreamEnd || s.opcode == mcbp.OpDCPAddStream || s.opcode == mcbp.OpDCPStreamReq
}

// events returns the recorded events, oldest first.
func (r *flightRecorder) events() []FlightEvent {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	size := uint64(len(r.slots))
	first := r.count - min(r.count, size)
	events := make([]FlightEvent, 0, r.count-first)
	asked := map[mcbp.Opaque]uint16{}
	for n := first; n < r.count; n++ {
		slot := &r.slots[n%size]
		e := slot.event(r.start)
		if slot.kind == FlightRead || slot.kind == FlightInjected {
			if !slot.response {
				asked[slot.opaque] = slot.vb
			} else if vb, ok := asked[slot.opaque]; ok {
				e.VB = int(vb)
			}
		}
		events = append(events, e)
	}
	return events
}

func (s *flightSlot) event(start time.Time) FlightEvent {
	e := FlightEvent{At: start.Add(s.at), Kind: s.kind, VB: int(s.vb)}
	switch s.kind {
	case FlightVBucket:
		e.From, e.To = streamState(s.from).String(), streamState(s.to).String()
		return e
	case FlightConnection:
		e.VB = -1
		e.From = connPhase(s.from).String()
		e.To = connPhase(s.to).String()
		return e
	case FlightRead:
		e.Verdict = flightVerdictNames[s.verdict]
	case FlightInjected:
	}
	e.Role = roleOf(s.side)
	e.Opcode = s.opcode
	e.Response = s.response
	e.Opaque = s.opaque
	e.Code = s.code
	if s.response {
		e.VB = -1
	}
	return e
}
