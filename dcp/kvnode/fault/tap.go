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
	memory memory
}

func newTap(script *Script, s *kvnode.Session) *tap {
	t := &tap{script: script, s: s, memory: newMemory()}
	t.who.Store(&identity{node: s.Node(), peer: s.Peer(), role: Client})
	return t
}

// table has the current rules for this connection.
func (t *tap) table() *table {
	of, who := t.script.rules.Load(), t.who.Load()
	cached := t.cache.Load()
	if cached == nil || cached.of != of || cached.who != who {
		cached = newTable(of, who)
		t.cache.Store(cached)
	}
	return cached
}

// maxName is the length of the longest valid name. Nodes refuse longer ones, which would only fill the records.
const maxName = mcbp.MaxAgentNameLen

// identify records the peer's identity from a request.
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
	s := t.look(table, Received, f)
	if struck := table.strike(s); struck != nil {
		return struck.rule.Do.received(t, struck, s)
	}
	return t.pass(s)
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

// judge returns what to do with a frame to be sent; nil means to just write it.
func (t *tap) judge(table *table, f mcbp.Frame) func() error {
	if t.memory.filters.Load() && t.withheld(f) {
		return func() error { return nil }
	}
	if !table.looks(Sent, f) {
		return nil
	}
	s := t.look(table, Sent, f)
	struck := table.strike(s)
	switch {
	case struck != nil:
		return func() error { return struck.rule.Do.sent(t, struck, s) }
	case table.watched:
		return func() error { return t.pass(s) }
	}
	return nil
}

// Closed implements [kvnode.Tap].
func (t *tap) Closed() {
	t.script.mu.Lock()
	defer t.script.mu.Unlock()
	delete(t.script.taps, t)
}

// look collects the context of a frame.
func (t *tap) look(table *table, way Direction, f mcbp.Frame) *sight {
	s := &sight{who: table.who, way: way, frame: f, vb: -1}
	t.memory.know(s)
	if table.stale {
		t.memory.opaques(s)
	}
	return s
}

// pass lets a frame continue.
func (t *tap) pass(s *sight) error { return t.passAs(s, s.frame) }

// passAs lets another frame continue in its place.
func (t *tap) passAs(s *sight, f mcbp.Frame) error {
	var err error
	if s.way == Received {
		err = t.s.Act(f)
	} else {
		err = t.s.Write(f)
	}
	t.table().passed(s)
	return err
}

// withheld reports whether a frame must not be sent, because its request is muted or its stream was ended. A producer
// does not count it as sent.
func (t *tap) withheld(f mcbp.Frame) bool {
	if f.IsResponse() {
		return t.memory.muted(f)
	}
	if !t.memory.over(f.VBucket(), f.Opaque()) {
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

// table has the rules for one connection, so that a frame without a rule costs one look-up.
type table struct {
	of     *ruleset
	who    *identity
	faults []*Fault
	// wants says, by direction and opcode, which frames to look at. idle means that there are none in a direction.
	wants [2][256]bool
	idle  [2]bool
	// stale means that opaques have to be remembered.
	stale bool
	// watched means that a Hold waits for passing frames.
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

// want marks the frames that a match may select, and the requests that must be seen to know which vbucket their answers
// are about.
func (t *table) want(m *Match) {
	for op := range 256 {
		op := mcbp.Opcode(op)
		for _, way := range []Direction{Received, Sent} {
			request, answer := m.fitsKind(way, op, false), m.fitsKind(way, op, true)
			if request || answer {
				t.mark(way, op)
			}
			if answer && answered(op) {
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

// sight is a frame with the context that rules match against.
type sight struct {
	who   *identity
	way   Direction
	frame mcbp.Frame
	// vb is -1 if the frame has no vbucket, or it is unknown.
	vb int
	// before is the opaque of the previous frame of the same kind and vbucket.
	before    mcbp.Opaque
	hasBefore bool
	// turn is how many times the fault has fired, including this time.
	turn int
}

func (s *sight) record() Strike {
	f := s.frame
	return Strike{
		Node: s.who.node, Bucket: s.who.bucket, Connection: s.who.name, Peer: s.who.peer, Role: s.who.role,
		Direction: s.way, Opcode: f.Opcode(), Answer: f.IsResponse(), VBucket: s.vb, Opaque: f.Opaque(),
	}
}

// strike returns the first fault that is due for a frame, after recording it, or nil.
func (t *table) strike(s *sight) *Fault {
	for _, f := range t.faults {
		if !f.fits(s) {
			continue
		}
		if s.turn = f.strike(s.record()); s.turn > 0 {
			return f
		}
	}
	return nil
}

// fits reports whether a frame matches the rule and the action can apply to it.
func (f *Fault) fits(s *sight) bool {
	m := &f.match
	_, anyVB := f.rule.Do.(Seqnos)
	if !m.fitsConnection(s.who) || !m.fitsFrame(s, anyVB) {
		return false
	}
	if a, ok := f.rule.Do.(interface {
		applies(s *sight, m *Match) bool
	}); ok {
		return a.applies(s, m)
	}
	return true
}

// passed tells the rules with a Hold that a frame has passed.
func (t *table) passed(s *sight) {
	for _, f := range t.faults {
		hold, ok := f.rule.Do.(Hold)
		if !ok || !hold.Until.fitsConnection(s.who) || !hold.Until.fitsFrame(s, false) {
			continue
		}
		f.script.mu.Lock()
		f.passed++
		f.script.spent(f)
		f.notify()
		f.script.mu.Unlock()
	}
}

// answered reports whether requests of this kind normally have answers; the others need not be remembered.
func answered(op mcbp.Opcode) bool {
	switch op {
	case mcbp.OpDCPMutation, mcbp.OpDCPDeletion, mcbp.OpDCPExpiration, mcbp.OpDCPStreamEnd,
		mcbp.OpDCPBufferAck, mcbp.OpDCPSystemEvent, mcbp.OpDCPPrepare, mcbp.OpDCPCommit, mcbp.OpDCPAbort,
		mcbp.OpDCPSeqnoAdvanced, mcbp.OpDCPSeqnoAcknowledged, mcbp.OpDCPOSOSnapshot, mcbp.OpStat:
		return false
	}
	return true
}

// aboutVBucket reports whether the vbucket in the header of such a request has a meaning.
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

// Limits on the history that is kept for one connection. When a limit is exceeded, the oldest entries or all of them are
// dropped, and rules may miss a frame.
const (
	maxRequests = 4096
	maxOpaques  = 4096
	maxMuted    = 1024
	maxOver     = 1024
)

// memory is the state from earlier frames that is needed to match the next one.
type memory struct {
	// filters means that there are muted requests or ended streams.
	filters atomic.Bool

	mu sync.Mutex
	// requests has the vbuckets of unanswered requests. When it is half full, it replaces the map older, whose entries are dropped. No request is in both.
	requests, older map[request]int
	kinds           map[opaqueKind]opaques
	mutes           map[request]struct{}
	streams         map[streamID]struct{}
}

// request is the key that matches an answer to its request. way is the request's direction.
type request struct {
	way    Direction
	op     mcbp.Opcode
	opaque mcbp.Opaque
}

// opaqueKind is a set of frames that share a history of opaques: the messages of all streams of a vbucket, together
// with its STREAM_REQs; or all frames of an opcode.
type opaqueKind struct {
	way    Direction
	op     mcbp.Opcode
	answer bool
	vb     int
}

// opaques are the last opaque, and the last different one before it.
type opaques struct {
	last, before mcbp.Opaque
	hasBefore    bool
}

type streamID struct {
	vb     uint16
	opaque mcbp.Opaque
}

func newMemory() memory {
	return memory{
		requests: map[request]int{}, kinds: map[opaqueKind]opaques{}, mutes: map[request]struct{}{}, streams: map[streamID]struct{}{},
	}
}

// know finds out which vbucket a frame is about.
func (m *memory) know(s *sight) {
	f := s.frame
	if !aboutVBucket(f) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if f.IsResponse() {
		key := request{s.way.opposite(), f.Opcode(), f.Opaque()}
		for _, known := range []map[request]int{m.requests, m.older} {
			if vb, ok := known[key]; ok {
				s.vb = vb
				delete(known, key)
			}
		}
		return
	}
	s.vb = int(f.VBucket())
	if !answered(f.Opcode()) {
		return
	}
	key := request{s.way, f.Opcode(), f.Opaque()}
	delete(m.older, key)
	m.requests[key] = s.vb
	if len(m.requests) == maxRequests/2 { // the others were answered long ago, or never will be
		m.requests, m.older = map[request]int{}, m.requests
	}
}

// opaques records a frame's opaque and finds the stale one.
func (m *memory) opaques(s *sight) {
	f := s.frame
	kind := opaqueKind{way: s.way, op: f.Opcode(), answer: f.IsResponse(), vb: -1}
	if ofStream(f) {
		kind = opaqueKind{op: mcbp.OpDCPStreamReq, vb: int(f.VBucket())}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	known, ok := m.kinds[kind]
	switch {
	case !ok && len(m.kinds) == maxOpaques:
		clear(m.kinds)
		fallthrough
	case !ok:
		known.last = f.Opaque()
	case known.last != f.Opaque():
		known = opaques{last: f.Opaque(), before: known.last, hasBefore: true}
	}
	m.kinds[kind] = known
	s.before, s.hasBefore = known.before, known.hasBefore
}

// ofStream reports whether a frame has the opaque of a stream.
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

// streamMessage reports whether producers send such requests within a stream.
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
func (m *memory) mute(f mcbp.Frame) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.mutes) == maxMuted {
		clear(m.mutes)
	}
	m.mutes[request{Received, f.Opcode(), f.Opaque()}] = struct{}{}
	m.filters.Store(true)
}

// muted reports whether an answer must be suppressed. A STAT has many, the last without a key.
func (m *memory) muted(f mcbp.Frame) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := request{Received, f.Opcode(), f.Opaque()}
	_, muted := m.mutes[key]
	if muted && (f.Opcode() != mcbp.OpStat || f.KeyLen() == 0) {
		delete(m.mutes, key)
		m.filters.Store(len(m.mutes) > 0 || len(m.streams) > 0)
	}
	return muted
}

// end records a stream of which nothing more may be sent.
func (m *memory) end(vb uint16, opaque mcbp.Opaque) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.streams) == maxOver {
		clear(m.streams)
	}
	m.streams[streamID{vb, opaque}] = struct{}{}
	m.filters.Store(true)
}

// over reports whether a stream was ended.
func (m *memory) over(vb uint16, opaque mcbp.Opaque) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, over := m.streams[streamID{vb, opaque}]
	return over
}
