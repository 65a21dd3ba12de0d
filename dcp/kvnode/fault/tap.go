package fault

import (
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// tap applies a script to one connection.
type tap struct {
	script *Script
	s      *kvnode.Session
	who    atomic.Pointer[identity]
	cache  atomic.Pointer[table]
	memory frameHistory
}

func newTap(script *Script, s *kvnode.Session) *tap {
	t := &tap{script: script, s: s, memory: newMemory()}
	t.who.Store(&identity{node: s.Node(), peer: s.Peer(), role: Client})
	return t
}

// table returns the lookup table of the rules that apply to this connection. It rebuilds the table
// if the script's rules or the connection's identity have changed.
func (t *tap) table() *table {
	of, who := t.script.rules.Load(), t.who.Load()
	cached := t.cache.Load()
	if cached == nil || cached.of != of || cached.who != who {
		cached = newTable(of, who)
		t.cache.Store(cached)
	}
	return cached
}

// maxName is the maximum length of a valid connection name. Nodes refuse longer names, so keeping
// them would only bloat the fault records.
const maxName = mcbp.MaxAgentNameLen

// identify updates the connection's name, bucket and role, which rules match against. It takes them
// from the peer's HELLO, SELECT_BUCKET or DCP OPEN request.
func (t *tap) identify(f mcbp.Frame) {
	if f.KeyLen() > maxName {
		return
	}
	who := *t.who.Load()
	switch f.Opcode() {
	case mcbp.OpHello:
		if who.role == Client {
			who.name = string(f.Key())
		}
	case mcbp.OpSelectBucket:
		who.bucket = string(f.Key())
	case mcbp.OpDCPOpen:
		open, err := mcbp.ParseOpen(f)
		if err != nil {
			return
		}
		who.name, who.role = open.Name, Consumer
		if open.Flags&mcbp.OpenFlagProducer != 0 {
			who.role = Producer
		}
	}
	t.who.Store(&who)
}

// Receive implements [kvnode.Tap].
func (t *tap) Receive(f mcbp.Frame) error {
	switch f.Opcode() {
	case mcbp.OpHello, mcbp.OpSelectBucket, mcbp.OpDCPOpen:
		if !f.IsResponse() {
			t.identify(f)
		}
	}
	table := t.table()
	if !table.looks(Received, f) {
		return t.s.Act(f)
	}
	of := t.observe(table, Received, f)
	if struck := table.strike(of); struck != nil {
		return struck.rule.Do.handleReceived(t, struck, of)
	}
	return t.pass(of)
}

// Send implements [kvnode.Tap].
func (t *tap) Send(b []byte) error {
	table := t.table()
	if table.idle[Sent-Received] && !t.memory.filters.Load() {
		return t.s.Write(b)
	}
	written := 0 // b[written:at] has been checked and will be sent with one write
	for at := 0; at < len(b); {
		n := mcbp.HeaderLen + int(mcbp.Frame(b[at:]).BodyLen())
		special := t.judge(table, b[at:at+n:at+n])
		if special == nil {
			at += n
			continue
		}
		if at > written {
			if err := t.s.Write(b[written:at]); err != nil {
				return err
			}
		}
		if err := special(); err != nil {
			return err
		}
		at += n
		written = at
		table = t.table()
	}
	if written == len(b) {
		return nil
	}
	return t.s.Write(b[written:])
}

// judge decides what happens to the outgoing frame f. It returns nil if the frame can simply be
// written to the socket. Otherwise it returns a function for the caller to run instead, which for
// example applies a rule's action or discards the frame.
func (t *tap) judge(table *table, f mcbp.Frame) func() error {
	if t.memory.filters.Load() && t.isWithheld(f) {
		return func() error { return nil }
	}
	if !table.looks(Sent, f) {
		return nil
	}
	of := t.observe(table, Sent, f)
	struck := table.strike(of)
	switch {
	case struck != nil:
		return func() error { return struck.rule.Do.handleSent(t, struck, of) }
	case table.watched:
		return func() error { return t.pass(of) }
	}
	return nil
}

// Closed implements [kvnode.Tap].
func (t *tap) Closed() {
	t.script.mu.Lock()
	defer t.script.mu.Unlock()
	delete(t.script.taps, t)
}

// observe returns f together with the context that rules match against.
func (t *tap) observe(table *table, way Direction, f mcbp.Frame) *observedFrame {
	of := &observedFrame{who: table.who, way: way, frame: f, vb: -1}
	t.memory.resolveVBucket(of)
	if table.stale {
		t.memory.opaques(of)
	}
	return of
}

// pass forwards the observed frame unchanged.
func (t *tap) pass(of *observedFrame) error { return t.passAs(of, of.frame) }

// passAs lets the observed frame continue on its way, but with f as its content. If the frame is
// incoming, the node handles it. Otherwise it is written to the socket.
func (t *tap) passAs(of *observedFrame, f mcbp.Frame) error {
	var err error
	if of.way == Received {
		err = t.s.Act(f)
	} else {
		err = t.s.Write(f)
	}
	t.table().notifyPassed(of)
	return err
}

// isWithheld reports whether the outgoing frame f must be suppressed because of a fault that fired
// earlier. That applies to the answer to a request that [NoAnswer] has matched, and to the messages
// of a stream that [EndStream] has ended.
//
// The consumer will never acknowledge a suppressed stream message, so isWithheld also subtracts it
// from the producer's count of unacknowledged bytes.
func (t *tap) isWithheld(f mcbp.Frame) bool {
	if f.IsResponse() {
		return t.memory.isMuted(f)
	}
	if !t.memory.hasEnded(f.VBucket(), f.Opaque()) {
		return false
	}
	t.s.Sent(-int64(mcbp.FlowControlCost(f)))
	return true
}

// identity identifies a connection. It is immutable and replaced as a whole.
type identity struct {
	node, bucket, name, peer string
	role                     Role
}

// table holds the rules that apply to one connection. It records which opcodes they can match, so
// that a single array lookup is enough to let any other frame pass.
type table struct {
	of     *ruleset
	who    *identity
	faults []*Fault
	// wants says, for each direction and opcode, whether the tap must inspect such frames. idle
	// says, for each direction, that it need not inspect any.
	wants [2][256]bool
	idle  [2]bool
	// stale means that one of the rules is a [StaleOpaque]. That action reuses the opaques of
	// earlier frames, so the tap must remember them.
	stale bool
	// watched means that a [Hold] rule may be released by a frame on this connection, so the tap
	// must report the frames that it lets through.
	watched bool
}

func newTable(of *ruleset, who *identity) *table {
	t := &table{of: of, who: who, idle: [2]bool{true, true}}
	for _, f := range of.faults {
		fits := f.match.fitsConnection(who)
		if hold, ok := f.rule.Do.(Hold); ok {
			if hold.Until.fitsConnection(who) {
				t.want(&hold.Until)
				fits, t.watched = true, true
			}
		}
		if onDisk(f.rule.Do) || !fits {
			continue
		}
		t.faults = append(t.faults, f)
		t.want(&f.match)
		if _, stale := f.rule.Do.(StaleOpaque); stale {
			t.stale = true
			t.mark(Received, mcbp.OpDCPStreamReq)
			t.mark(Sent, mcbp.OpDCPStreamReq)
		}
	}
	return t
}

// want updates t.wants so that the tap inspects every frame that m may match. If m may match an
// answer, the tap must inspect the request too, because only the request says which vbucket the
// answer is about.
func (t *table) want(m *Match) {
	for op := range 256 {
		op := mcbp.Opcode(op)
		for _, way := range []Direction{Received, Sent} {
			request, answer := m.fitsKind(way, op, false), m.fitsKind(way, op, true)
			if request || answer {
				t.mark(way, op)
			}
			if answer && expectsAnswer(op) {
				t.mark(way.opposite(), op)
			}
		}
	}
}

func (t *table) mark(way Direction, op mcbp.Opcode) {
	t.wants[way-Received][op] = true
	t.idle[way-Received] = false
}

func (d Direction) opposite() Direction { return Received + Sent - d }

func (t *table) looks(way Direction, f mcbp.Frame) bool { return t.wants[way-Received][f.Opcode()] }

// observedFrame is a frame with the context that rules match against.
type observedFrame struct {
	who   *identity
	way   Direction
	frame mcbp.Frame
	// vb is the vbucket that the frame refers to. It is -1 if there is none, or if the vbucket is
	// unknown.
	vb int
	// before is the outdated opaque that [StaleOpaque] would put into this frame. It comes from the
	// most recent similar frame (see [opaqueKind]) that had a different opaque. hasBefore is false
	// if there was no such frame.
	before    mcbp.Opaque
	hasBefore bool
	// firings is set when this frame triggers a rule. It is how many times that rule has fired so
	// far, including this time.
	firings int
}

func (of *observedFrame) record() Strike {
	f := of.frame
	return Strike{
		Node: of.who.node, Bucket: of.who.bucket, Connection: of.who.name, Peer: of.who.peer, Role: of.who.role,
		Direction: of.way, Opcode: f.Opcode(), Answer: f.IsResponse(), VBucket: of.vb, Opaque: f.Opaque(),
	}
}

// strike records and returns the first fault that fires for a frame. It returns nil if none fires.
func (t *table) strike(of *observedFrame) *Fault {
	for _, f := range t.faults {
		if !f.matches(of) {
			continue
		}
		if of.firings = f.strike(of.record()); of.firings > 0 {
			return f
		}
	}
	return nil
}

// matches reports whether a frame matches the rule and the action can apply to it.
func (f *Fault) matches(of *observedFrame) bool {
	m := &f.match
	_, anyVB := f.rule.Do.(Seqnos)
	if !m.fitsConnection(of.who) || !m.fitsFrame(of, anyVB) {
		return false
	}
	if a, ok := f.rule.Do.(interface {
		applies(s *observedFrame, m *Match) bool
	}); ok {
		return a.applies(of, m)
	}
	return true
}

// notifyPassed is called after a frame has been handled or sent. It notifies each [Hold] that is
// waiting for such a frame.
func (t *table) notifyPassed(of *observedFrame) {
	for _, f := range t.faults {
		hold, ok := f.rule.Do.(Hold)
		if !ok || !hold.Until.fitsConnection(of.who) || !hold.Until.fitsFrame(of, false) {
			continue
		}
		f.script.mu.Lock()
		f.passed++
		f.script.retireIfExhausted(f)
		f.notify()
		f.script.mu.Unlock()
	}
}

// expectsAnswer reports whether a request with this opcode normally gets an answer. The tap
// remembers such requests, to find out which vbucket an answer refers to. It need not remember the
// others.
func expectsAnswer(op mcbp.Opcode) bool {
	switch op {
	case mcbp.OpDCPMutation, mcbp.OpDCPDeletion, mcbp.OpDCPExpiration, mcbp.OpDCPStreamEnd,
		mcbp.OpDCPBufferAck, mcbp.OpDCPSystemEvent, mcbp.OpDCPPrepare, mcbp.OpDCPCommit, mcbp.OpDCPAbort,
		mcbp.OpDCPSeqnoAdvanced, mcbp.OpDCPSeqnoAcknowledged, mcbp.OpDCPOSOSnapshot, mcbp.OpStat:
		return false
	}
	return true
}

// aboutVBucket reports whether the vbucket field in the header of request f is meaningful.
func aboutVBucket(f mcbp.Frame) bool {
	switch f.Magic() {
	case mcbp.MagicServerRequest, mcbp.MagicServerResponse:
		return false
	}
	switch f.Opcode() {
	case mcbp.OpQuit, mcbp.OpNoop, mcbp.OpVersion, mcbp.OpStat, mcbp.OpHello, mcbp.OpSASLListMechs, mcbp.OpSASLAuth,
		mcbp.OpSASLStep, mcbp.OpGetAllVBSeqnos, mcbp.OpDCPOpen, mcbp.OpDCPNoop, mcbp.OpDCPBufferAck, mcbp.OpDCPControl,
		mcbp.OpCreateBucket, mcbp.OpDeleteBucket, mcbp.OpListBuckets, mcbp.OpSelectBucket, mcbp.OpEnableTraffic,
		mcbp.OpDisableTraffic, mcbp.OpSetClusterConfig, mcbp.OpGetClusterConfig, mcbp.OpGetErrorMap:
		return false
	}
	return true
}

// These constants limit how many entries each map of a [frameHistory] may have. When a map is full,
// its oldest entries or all of them are dropped. A rule that depends on a dropped entry may then
// miss a frame.
const (
	maxRequests = 4096
	maxOpaques  = 4096
	maxMuted    = 1024
	maxOver     = 1024
)

// frameHistory is the state from earlier frames that is needed to match the next one.
type frameHistory struct {
	// The filters flag is set if outgoing frames may have to be suppressed. [NoAnswer] suppresses
	// the answer to a request, and [EndStream] the remaining messages of a stream.
	filters atomic.Bool

	mu sync.Mutex
	// requests and older map each unanswered request to its vbucket. There are two maps so that old
	// entries can be forgotten in bulk. New entries go into the first map. When that holds half of
	// maxRequests, it becomes the older map, whose previous entries are dropped. No request is in
	// both maps.
	requests, older map[request]int
	kinds           map[opaqueKind]opaques
	mutes           map[request]struct{}
	streams         map[streamID]struct{}
}

// request identifies a request, so that its answer can be matched to it. The way field is the
// direction in which the request travelled.
type request struct {
	way    Direction
	op     mcbp.Opcode
	opaque mcbp.Opaque
}

// opaqueKind identifies a group of similar frames. [StaleOpaque] replaces a frame's opaque with an
// earlier one from the same group.
//
// For each vbucket, the STREAM_REQs and the stream messages form one group. Any other two frames
// are in the same group if they have the same opcode and direction, and are both requests or both
// answers.
type opaqueKind struct {
	way    Direction
	op     mcbp.Opcode
	answer bool
	vb     int
}

// opaques holds the last two distinct opaques that were seen in a group of similar frames; see
// [opaqueKind].
type opaques struct {
	last, before mcbp.Opaque
	hasBefore    bool
}

type streamID struct {
	vb     uint16
	opaque mcbp.Opaque
}

func newMemory() frameHistory {
	return frameHistory{
		requests: map[request]int{}, kinds: map[opaqueKind]opaques{}, mutes: map[request]struct{}{}, streams: map[streamID]struct{}{},
	}
}

// resolveVBucket finds out which vbucket a frame is about.
func (h *frameHistory) resolveVBucket(of *observedFrame) {
	f := of.frame
	if !aboutVBucket(f) {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if f.IsResponse() {
		key := request{of.way.opposite(), f.Opcode(), f.Opaque()}
		for _, known := range []map[request]int{h.requests, h.older} {
			if vb, ok := known[key]; ok {
				of.vb = vb
				delete(known, key)
			}
		}
		return
	}
	of.vb = int(f.VBucket())
	if !expectsAnswer(f.Opcode()) {
		return
	}
	key := request{of.way, f.Opcode(), f.Opaque()}
	delete(h.older, key)
	h.requests[key] = of.vb
	if len(h.requests) == maxRequests/2 { // the others were answered long ago, or never will be
		h.requests, h.older = map[request]int{}, h.requests
	}
}

// opaques adds the frame's opaque to the history. It also sets of.before to the outdated opaque
// that [StaleOpaque] would give the frame, if there is one.
func (h *frameHistory) opaques(of *observedFrame) {
	f := of.frame
	kind := opaqueKind{way: of.way, op: f.Opcode(), answer: f.IsResponse(), vb: -1}
	if ofStream(f) {
		kind = opaqueKind{op: mcbp.OpDCPStreamReq, vb: int(f.VBucket())}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	known, ok := h.kinds[kind]
	switch {
	case !ok && len(h.kinds) == maxOpaques:
		clear(h.kinds)
		fallthrough
	case !ok:
		known.last = f.Opaque()
	case known.last != f.Opaque():
		known = opaques{last: f.Opaque(), before: known.last, hasBefore: true}
	}
	h.kinds[kind] = known
	of.before, of.hasBefore = known.before, known.hasBefore
}

// ofStream reports whether f belongs to a DCP stream, and so carries that stream's opaque. That is
// true of the STREAM_REQ and of the messages that the producer sends on the stream, but not of
// answers.
func ofStream(f mcbp.Frame) bool {
	if f.IsResponse() {
		return false
	}
	switch f.Opcode() {
	case mcbp.OpDCPStreamReq, mcbp.OpDCPSetVBucketState:
		return true
	}
	return streamMessage(f.Opcode())
}

// streamMessage reports whether op is a request that producers send as part of a stream.
func streamMessage(op mcbp.Opcode) bool {
	switch op {
	case mcbp.OpDCPStreamEnd, mcbp.OpDCPSnapshotMarker, mcbp.OpDCPMutation, mcbp.OpDCPDeletion, mcbp.OpDCPExpiration,
		mcbp.OpDCPSetVBucketState, mcbp.OpDCPSystemEvent, mcbp.OpDCPPrepare, mcbp.OpDCPCommit, mcbp.OpDCPAbort,
		mcbp.OpDCPSeqnoAdvanced, mcbp.OpDCPOSOSnapshot:
		return true
	}
	return false
}

// mute suppresses the answer to a request from the peer.
func (h *frameHistory) mute(f mcbp.Frame) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.mutes) == maxMuted {
		clear(h.mutes)
	}
	h.mutes[request{Received, f.Opcode(), f.Opaque()}] = struct{}{}
	h.filters.Store(true)
}

// isMuted reports whether the answer f must be suppressed. A STAT has many answers, the last of
// which has no key.
func (h *frameHistory) isMuted(f mcbp.Frame) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := request{Received, f.Opcode(), f.Opaque()}
	_, muted := h.mutes[key]
	if muted && (f.Opcode() != mcbp.OpStat || f.KeyLen() == 0) {
		delete(h.mutes, key)
		h.filters.Store(len(h.mutes) > 0 || len(h.streams) > 0)
	}
	return muted
}

// end marks a stream as ended, so that no more of its frames are sent.
func (h *frameHistory) end(vb uint16, opaque mcbp.Opaque) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.streams) == maxOver {
		clear(h.streams)
	}
	h.streams[streamID{vb, opaque}] = struct{}{}
	h.filters.Store(true)
}

// hasEnded reports whether a stream was ended.
func (h *frameHistory) hasEnded(vb uint16, opaque mcbp.Opaque) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, over := h.streams[streamID{vb, opaque}]
	return over
}
