package fault

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// AnyVBucket makes a plan fire on the first stream of any vbucket.
const AnyVBucket = -1

// Options describe the fault that a [Plan] injects.
type Options struct {
	Kind Kind
	// VB is the vbucket to inject the fault into, or [AnyVBucket].
	VB int
	// Log gets one line, fault_injected, just before the faulty frame is sent. By default, nothing
	// is logged.
	Log *slog.Logger
}

// Record describes where and when a [Plan] injected its fault.
type Record struct {
	Kind Kind
	VB   uint16
	// Producer and Consumer are the names of the two nodes.
	Producer, Consumer string
	// Connection is the replication's name, which its producer and consumer connections share.
	Connection string
	// At is the time just before the fault took effect: before the node sent the faulty frame,
	// ignored the ADD_STREAM, or closed the socket. It includes a monotonic clock reading.
	At time.Time
	// AddOpaque is the opaque of the ADD_STREAM that the fault hit.
	AddOpaque mcbp.Opaque
	// StreamOpaque is the opaque of the consumer's STREAM_REQ. For [StaleStreamEnd], it is the
	// opaque of the delayed STREAM_END instead. It is only valid if Requested is true.
	StreamOpaque mcbp.Opaque
	// Requested means that the consumer had got as far as sending a STREAM_REQ.
	Requested bool
	// MadeUp is the opaque of the fake answer, for [UnknownOpaque].
	MadeUp mcbp.Opaque
}

// Plan injects one fault into a cluster, once. All nodes of the cluster share the same Plan. Safe
// for concurrent use.
type Plan struct {
	opts     Options
	log      *slog.Logger
	happened chan struct{}

	mu     sync.Mutex
	armed  bool
	fired  bool
	record Record
	// target is the ADD_STREAM that the plan has chosen for its fault, or nil if it hasn't chosen
	// one. It stays set while the fault is being injected, which may take several frames.
	target *setup
	// nodes maps each link to the nodes at its two ends.
	nodes map[link]*ends
	stale staleEnds
	// issued records the opaques seen in ADD_STREAMs and CLOSE_STREAMs, so that [UnknownOpaque] can
	// invent one that no manager has used. A manager's opaque consists of the byte 0xff, a 16-bit
	// number, and another 0xff. issued is a bit set of those numbers.
	issued [1 << 16 / 64]uint64
}

// link identifies a replication by the name that its two connections share.
type link struct {
	bucket, name string
}

type stream struct {
	link link
	vb   uint16
}

// ends are the names of a link's nodes, by role.
type ends [2]string

// setup tracks the stream that a plan has chosen for its fault, from the ADD_STREAM until the fault
// has been injected.
type setup struct {
	stream stream
	add    mcbp.Opaque
	// opaque is the stream's opaque. It is set once the stream has been requested.
	opaque    mcbp.Opaque
	requested bool
	// answer is the answer to the ADD_STREAM, held back for [LateAnswer].
	answer mcbp.Frame
}

// New returns a plan that is not armed yet. It panics if opts.Kind is not a valid kind.
func New(opts Options) *Plan {
	if opts.Kind < EarlyStreamEnd || opts.Kind > StaleStreamEnd {
		panic(fmt.Sprintf("fault: no such kind: %d", opts.Kind))
	}
	if opts.Log == nil {
		opts.Log = slog.New(slog.DiscardHandler)
	}
	return &Plan{
		opts:     opts,
		log:      opts.Log.With("part", "node"),
		happened: make(chan struct{}),
		nodes:    map[link]*ends{},
		stale:    newStaleEnds(),
	}
}

// For returns the interceptor for the named node.
func (p *Plan) For(node string) kvnode.Interceptor { return &interceptor{plan: p, node: node} }

// Arm enables the fault. It fires only once, no matter how often Arm is called.
func (p *Plan) Arm() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed = true
}

// Happened returns a channel that is closed when the fault has fired.
func (p *Plan) Happened() <-chan struct{} { return p.happened }

// Record describes what happened. It returns false if the fault has not fired yet.
func (p *Plan) Record() (Record, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.record, p.fired
}

// strikes reports whether the plan applies to vb.
func (p *Plan) strikes(vb uint16) bool { return p.opts.VB < 0 || int(vb) == p.opts.VB }

// fits reports whether the plan may inject its fault into an ADD_STREAM for s with these flags. The
// caller holds mu.
func (p *Plan) fits(s stream, flags uint32) bool {
	if !p.armed || p.fired || p.target != nil || !p.strikes(s.vb) {
		return false
	}
	takeover := flags&mcbp.StreamFlagTakeover != 0
	if p.opts.Kind != StaleStreamEnd {
		return !takeover
	}
	return takeover && p.stale.keeps(s)
}

// strike marks the plan as fired. It fills in the plan's [Record] from the chosen stream, p.target,
// logs the fault, and closes the channel that [Plan.Happened] returns. The caller holds mu.
func (p *Plan) strike(node string, streamOpaque mcbp.Opaque, requested bool, madeUp mcbp.Opaque) {
	s := p.target.stream
	p.fired = true
	p.record = Record{
		Kind: p.opts.Kind, VB: s.vb, Connection: s.link.name, At: time.Now(), AddOpaque: p.target.add,
		StreamOpaque: streamOpaque, Requested: requested, MadeUp: madeUp,
	}
	if e := p.nodes[s.link]; e != nil {
		p.record.Producer, p.record.Consumer = e[kvnode.RoleProducer], e[kvnode.RoleConsumer]
	}
	shown := "-"
	if requested {
		shown = streamOpaque.String()
	}
	p.log.Info("fault_injected", "node", node, "kind", p.opts.Kind.String(), "vb", s.vb, "conn", s.link.name,
		"producer", p.record.Producer, "consumer", p.record.Consumer, "add_opaque", p.record.AddOpaque.String(), "stream_opaque", shown)
	close(p.happened)
}

// note records the opaque of a manager's request, so that [Plan.makeUp] never invents the same one.
// The caller holds mu.
func (p *Plan) note(o mcbp.Opaque) {
	if o[0] == 0xff && o[3] == 0xff {
		n := int(o[1])<<8 | int(o[2])
		p.issued[n/64] |= 1 << (n % 64)
	}
}

// firstMadeUp is the first number that [Plan.makeUp] tries when it invents an opaque. It is far
// from the numbers that a manager's counter starts with, and so is unlikely to be in use.
const firstMadeUp = 0x7e7e

// makeUp invents the opaque for an [UnknownOpaque] fault. The opaque looks like a manager's (0xff,
// a 16-bit number, 0xff), but no ADD_STREAM has used it. If all such opaques have been used, the
// result begins with 0xfe instead. The caller holds mu.
func (p *Plan) makeUp() mcbp.Opaque {
	for i := range len(p.issued) * 64 {
		n := (firstMadeUp + i) & 0xffff
		if p.issued[n/64]&(1<<(n%64)) == 0 {
			return mcbp.Opaque{0xff, byte(n >> 8), byte(n), 0xff}
		}
	}
	return mcbp.Opaque{0xfe, 0x7e, 0x7e, 0xff}
}

// Kind is a kind of fault.
type Kind uint8

const (
	// EarlyStreamEnd makes the producer accept the STREAM_REQ and then end the stream at once. The
	// STREAM_END gives "state changed" as its reason, although the vbucket's state is unchanged.
	// The consumer never answers the ADD_STREAM.
	EarlyStreamEnd Kind = iota + 1
	// LateAnswer is EarlyStreamEnd, except that the consumer answers the ADD_STREAM with success
	// after the STREAM_END has arrived.
	LateAnswer
	// NoAddResponse makes the consumer ignore the ADD_STREAM.
	NoAddResponse
	// UnknownOpaque makes the consumer answer the ADD_STREAM with an opaque that nobody has used.
	UnknownOpaque
	// DropConsumer makes the consumer's node close the socket instead of handling the ADD_STREAM.
	DropConsumer
	// DropProducer makes the producer's node close the socket instead of answering the STREAM_REQ.
	DropProducer
	// AddError makes the consumer refuse the ADD_STREAM with "not my vbucket".
	AddError
	// StaleStreamEnd delays the STREAM_END of a closed stream, so that it arrives only after a
	// takeover stream has been requested for the same vbucket on the same connection. Real engines
	// can be this late too, so it must not be treated as an error.
	StaleStreamEnd
)

var kindNames = [...]string{
	EarlyStreamEnd: "early-stream-end",
	LateAnswer:     "late-answer",
	NoAddResponse:  "no-add-response",
	UnknownOpaque:  "unknown-opaque",
	DropConsumer:   "drop-consumer",
	DropProducer:   "drop-producer",
	AddError:       "add-error",
	StaleStreamEnd: "stale-stream-end",
}

// Kinds lists every kind.
func Kinds() []Kind {
	kinds := make([]Kind, 0, len(kindNames)-1)
	for k := range kindNames[1:] {
		kinds = append(kinds, Kind(k+1))
	}
	return kinds
}

// String is the kind's name on command lines and in logs.
func (k Kind) String() string {
	if k > 0 && int(k) < len(kindNames) {
		return kindNames[k]
	}
	return fmt.Sprintf("fault %d", uint8(k))
}

// ParseKind parses a kind's name.
func ParseKind(name string) (Kind, error) {
	for i, known := range kindNames[1:] {
		if known == name {
			return Kind(i + 1), nil
		}
	}
	return 0, fmt.Errorf("fault: unknown kind %q (one of %s)", name, strings.Join(kindNames[1:], ", "))
}

// interceptor applies a plan to one node.
type interceptor struct {
	plan *Plan
	node string
}

// Received implements [kvnode.Interceptor].
func (i *interceptor) Received(c kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	p := i.plan
	p.mu.Lock()
	defer p.mu.Unlock()
	s := stream{link{c.Bucket, c.Name}, vb}
	if f.IsResponse() {
		return kvnode.Action{}
	}
	switch op := f.Opcode(); {
	case op == mcbp.OpDCPOpen:
		i.handleOpened(s.link, c.Role)
	case op == mcbp.OpDCPAddStream:
		return i.addStream(s, f)
	case op == mcbp.OpDCPCloseStream:
		p.note(f.Opaque())
	case op == mcbp.OpDCPStreamReq && c.Role == kvnode.RoleProducer:
		return i.handleStreamRequested(s, f.Opaque())
	case op == mcbp.OpDCPStreamEnd && c.Role == kvnode.RoleConsumer:
		return i.handleStreamEnded(s, f.Opaque())
	}
	return kvnode.Action{}
}

// Sending implements [kvnode.Interceptor].
func (i *interceptor) Sending(c kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	p := i.plan
	p.mu.Lock()
	defer p.mu.Unlock()
	s := stream{link{c.Bucket, c.Name}, vb}
	switch op := f.Opcode(); {
	case op == mcbp.OpDCPStreamReq && f.IsResponse():
		return i.answeringRequest(s, f)
	case op == mcbp.OpDCPStreamEnd && !f.IsResponse():
		return i.endingStream(s, f.Opaque())
	case op == mcbp.OpDCPCloseStream && f.IsResponse() && c.Role == kvnode.RoleProducer:
		i.handleCloseAnswer(s, f.Status())
	case op == mcbp.OpDCPAddStream && f.IsResponse():
		return i.answeringAdd(s, f)
	}
	return kvnode.Action{}
}

// handleOpened is called when a DCP connection is opened. It records this node as the producer or
// consumer of the replication l.
func (i *interceptor) handleOpened(l link, role kvnode.Role) {
	p := i.plan
	if p.nodes[l] == nil {
		p.nodes[l] = &ends{}
	}
	p.nodes[l][role] = i.node
	// The new connection replaces the old one and its streams. If the fault was aimed at one of
	// those streams, wait for another ADD_STREAM.
	if p.target != nil && p.target.stream.link == l {
		p.target = nil
	}
	if role == kvnode.RoleProducer {
		p.stale.forget(l)
	}
}

// addStream handles an incoming ADD_STREAM, and chooses it as the target of the plan's fault if it
// qualifies. If the fault only involves the consumer, addStream injects it at once.
func (i *interceptor) addStream(s stream, f mcbp.Frame) kvnode.Action {
	p := i.plan
	p.note(f.Opaque())
	m, err := mcbp.ParseAddStream(f)
	if err != nil || !p.fits(s, m.Flags) {
		return kvnode.Action{}
	}
	p.target = &setup{stream: s, add: m.Opaque}
	switch p.opts.Kind {
	case NoAddResponse:
		i.strikeUnrequested()
		return kvnode.Action{Drop: true}
	case DropConsumer:
		i.strikeUnrequested()
		return kvnode.Action{Close: true}
	case AddError:
		i.strikeUnrequested()
		refusal := mcbp.AddStreamAnswer{Opaque: m.Opaque, Status: mcbp.StatusNotMyVBucket}
		return kvnode.Action{Drop: true, Send: []mcbp.Frame{refusal.Append(nil)}}
	}
	return kvnode.Action{}
}

func (i *interceptor) strikeUnrequested() {
	i.plan.strike(i.node, mcbp.Opaque{}, false, mcbp.Opaque{})
}

// handleStreamRequested is called when a producer receives a STREAM_REQ. It records the stream's
// opaque if the plan has chosen this stream for its fault, and injects the faults that happen at
// this point: [DropProducer] and [StaleStreamEnd].
func (i *interceptor) handleStreamRequested(s stream, opaque mcbp.Opaque) kvnode.Action {
	p := i.plan
	chosen := p.target != nil && p.target.stream == s && !p.fired
	if chosen {
		p.target.opaque, p.target.requested = opaque, true
	}
	if chosen && p.opts.Kind == DropProducer {
		p.strike(i.node, opaque, true, mcbp.Opaque{})
		return kvnode.Action{Close: true}
	}
	if p.opts.Kind != StaleStreamEnd {
		return kvnode.Action{}
	}
	end, kept := p.stale.handleRequest(s, opaque)
	if !kept {
		return kvnode.Action{}
	}
	if chosen {
		p.strike(i.node, end.Opaque, true, mcbp.Opaque{})
	}
	return kvnode.Action{Send: []mcbp.Frame{end.Append(nil)}}
}

// answeringRequest is called when a producer is about to answer a STREAM_REQ. For [EarlyStreamEnd]
// and [LateAnswer], it makes the producer end the stream that was chosen for the fault right after
// accepting it.
func (i *interceptor) answeringRequest(s stream, f mcbp.Frame) kvnode.Action {
	p := i.plan
	early := p.opts.Kind == EarlyStreamEnd || p.opts.Kind == LateAnswer
	if !early || p.fired || p.target == nil || p.target.stream != s || f.Status() != mcbp.StatusSuccess {
		return kvnode.Action{}
	}
	return kvnode.Action{End: true, Reason: mcbp.EndStateChanged}
}

// endingStream is called when a producer is about to send a STREAM_END. For [EarlyStreamEnd] and
// [LateAnswer], the end of the chosen stream is the fault, so endingStream records that the fault
// has fired. For [StaleStreamEnd], it drops the STREAM_END of a closed stream, which [staleEnds]
// replaces with a delayed one.
func (i *interceptor) endingStream(s stream, opaque mcbp.Opaque) kvnode.Action {
	p := i.plan
	switch p.opts.Kind {
	case EarlyStreamEnd, LateAnswer:
		if t := p.target; !p.fired && t != nil && t.stream == s && t.requested && t.opaque == opaque {
			p.strike(i.node, t.opaque, true, mcbp.Opaque{})
		}
	case StaleStreamEnd:
		return kvnode.Action{Drop: p.stale.ending(s, opaque)}
	}
	return kvnode.Action{}
}

// handleCloseAnswer is called when a producer answers a CLOSE_STREAM. If the plan is waiting to
// inject a [StaleStreamEnd] into this vbucket, it starts holding back the closed stream's
// STREAM_END.
func (i *interceptor) handleCloseAnswer(s stream, status mcbp.Status) {
	p := i.plan
	if p.opts.Kind == StaleStreamEnd && p.armed && !p.fired && status == mcbp.StatusSuccess && p.strikes(s.vb) {
		p.stale.handleClosed(s)
	}
}

// answeringAdd is called when a consumer is about to answer an ADD_STREAM. If the plan has chosen
// that ADD_STREAM for its fault, the answer is dropped, held back or falsified, depending on the
// kind of fault. An answer that reports a failure is left alone, and the plan waits for the next
// ADD_STREAM.
func (i *interceptor) answeringAdd(s stream, f mcbp.Frame) kvnode.Action {
	p := i.plan
	t := p.target
	if t == nil || t.stream != s || t.add != f.Opaque() {
		return kvnode.Action{}
	}
	if f.Status() != mcbp.StatusSuccess {
		p.target = nil
		return kvnode.Action{}
	}
	switch p.opts.Kind {
	case EarlyStreamEnd:
		return kvnode.Action{Drop: true}
	case LateAnswer:
		t.answer = bytes.Clone(f)
		return kvnode.Action{Drop: true}
	case UnknownOpaque:
		m, err := mcbp.ParseAddStreamAnswer(f)
		if err != nil {
			return kvnode.Action{}
		}
		m.Opaque = p.makeUp()
		p.strike(i.node, t.opaque, t.requested, m.Opaque)
		p.target = nil
		return kvnode.Action{Drop: true, Send: []mcbp.Frame{m.Append(nil)}}
	}
	return kvnode.Action{}
}

// handleStreamEnded is called when a consumer receives a STREAM_END. For [LateAnswer], it now sends
// the answer to that stream's ADD_STREAM, which was held back until then.
func (i *interceptor) handleStreamEnded(s stream, opaque mcbp.Opaque) kvnode.Action {
	p := i.plan
	t := p.target
	if p.opts.Kind != LateAnswer || t == nil || t.stream != s || t.opaque != opaque || t.answer == nil {
		return kvnode.Action{}
	}
	p.target = nil
	return kvnode.Action{Send: []mcbp.Frame{t.answer}}
}

// staleEnds implements [StaleStreamEnd]. It delays the STREAM_END of a closed stream until the next
// STREAM_REQ for the same vbucket arrives on the same connection.
//
// Holding on to the producer's own STREAM_END wouldn't work. The producer sends it some time after
// it answers the CLOSE_STREAM, so it may not exist yet when the next STREAM_REQ arrives. Instead,
// staleEnds drops that frame whenever it comes, and builds an equivalent one to send at the right
// moment.
type staleEnds struct {
	// opaques holds the opaque of each vbucket's most recently requested stream.
	opaques map[stream]mcbp.Opaque
	kept    map[stream]mcbp.Opaque
	// due lists the closed streams whose original STREAM_END the producer has yet to send. That
	// frame must be dropped when it comes, even if the delayed substitute has been sent by then.
	due map[dueEnd]struct{}
}

type dueEnd struct {
	stream stream
	opaque mcbp.Opaque
}

func newStaleEnds() staleEnds {
	return staleEnds{opaques: map[stream]mcbp.Opaque{}, kept: map[stream]mcbp.Opaque{}, due: map[dueEnd]struct{}{}}
}

// handleClosed records that a CLOSE_STREAM has closed the stream s at the producer, so that
// [staleEnds] delays the stream's STREAM_END.
func (e *staleEnds) handleClosed(s stream) {
	if opaque, ok := e.opaques[s]; ok {
		e.kept[s] = opaque
		e.due[dueEnd{s, opaque}] = struct{}{}
	}
}

// keeps reports whether a delayed STREAM_END is waiting to be sent on the next STREAM_REQ for s.
func (e *staleEnds) keeps(s stream) bool {
	_, ok := e.kept[s]
	return ok
}

// handleRequest is called for each STREAM_REQ, and records the new stream's opaque. If the
// STREAM_END of the vbucket's previous stream was being delayed, handleRequest returns that message
// and true, and the caller must send it now.
func (e *staleEnds) handleRequest(s stream, opaque mcbp.Opaque) (end mcbp.StreamEnd, kept bool) {
	old, kept := e.kept[s]
	delete(e.kept, s)
	e.opaques[s] = opaque
	return mcbp.StreamEnd{VBucket: s.vb, Opaque: old, Reason: mcbp.EndClosed}, kept
}

// ending reports whether to drop a STREAM_END that the producer is about to send. That is the case
// if [staleEnds] sends a delayed copy of the frame instead.
func (e *staleEnds) ending(s stream, opaque mcbp.Opaque) bool {
	_, due := e.due[dueEnd{s, opaque}]
	delete(e.due, dueEnd{s, opaque})
	return due
}

// forget discards everything that is recorded about the streams of the replication l. It is called
// when the producer's connection is opened again, which ends all of its earlier streams.
func (e *staleEnds) forget(l link) {
	for s := range e.opaques {
		if s.link == l {
			delete(e.opaques, s)
			delete(e.kept, s)
		}
	}
	for d := range e.due {
		if d.stream.link == l {
			delete(e.due, d)
		}
	}
}
