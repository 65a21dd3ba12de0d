package kvnode

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// consumer is the receiving end of a replication. A cluster manager sends it an ADD_STREAM for each
// vbucket to replicate, and the consumer then deals with the producer by itself.
//
// The consumer holds mu while it handles a frame. That guarantees that no frame takes effect after
// [consumer.shut] has returned.
type consumer struct {
	link
	consumerName string

	mu   sync.Mutex
	dead bool
	// counter numbers all of the consumer's requests: streams, settings, acknowledgements.
	counter     uint32
	negotiation negotiation
	// wanted is the flow-control buffer size that should be advertised. advertised is the size that
	// was last requested from the producer.
	wanted, advertised uint32
	// streams maps each vbucket to its stream; a closed stream stays in the map until its
	// STREAM_END arrives or a new stream replaces it. requests holds the streams with an unanswered
	// STREAM_REQ, by opaque. queued holds the streams that are waiting for the negotiation to
	// finish.
	streams  map[uint16]*passiveStream
	requests map[mcbp.Opaque]*passiveStream
	queued   []*passiveStream
	// processed is the number of bytes processed but not yet acknowledged. acked is the time of the
	// last acknowledgement.
	processed uint32
	acked     time.Time
	heard     time.Time
}

func newConsumer(l link, consumerName string) *consumer {
	return &consumer{
		link: l, consumerName: consumerName, streams: map[uint16]*passiveStream{}, requests: map[mcbp.Opaque]*passiveStream{},
	}
}

func (c *consumer) handle(f mcbp.Frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return errShut
	}
	if f.IsResponse() {
		return c.handleAnswer(f)
	}
	switch f.Opcode() {
	case mcbp.OpDCPAddStream:
		return c.addStream(f)
	case mcbp.OpDCPCloseStream:
		return c.closeStream(f)
	}
	if c.negotiation.buffer > 0 {
		c.processed += mcbp.FlowControlCost(f)
	}
	return c.handleMessage(f)
}

// handleMessage handles a request from the producer.
func (c *consumer) handleMessage(f mcbp.Frame) error {
	switch f.Opcode() {
	case mcbp.OpDCPNoop:
		c.answer(f, mcbp.StatusSuccess)
	case mcbp.OpDCPPrepare, mcbp.OpDCPCommit, mcbp.OpDCPAbort:
		if !c.negotiation.syncWrites {
			c.answer(f, mcbp.StatusNotSupported)
			return nil
		}
		fallthrough
	case mcbp.OpDCPSnapshotMarker, mcbp.OpDCPMutation, mcbp.OpDCPDeletion, mcbp.OpDCPExpiration, mcbp.OpDCPSeqnoAdvanced,
		mcbp.OpDCPSystemEvent:
		if s, status := c.streamOf(f); status != mcbp.StatusSuccess {
			c.answer(f, status)
		} else if !s.closed {
			return c.apply(s, f)
		}
	case mcbp.OpDCPSetVBucketState:
		return c.setVBucketState(f)
	case mcbp.OpDCPStreamEnd:
		return c.streamEnd(f)
	case mcbp.OpDCPStreamReq, mcbp.OpDCPControl, mcbp.OpDCPBufferAck, mcbp.OpDCPSeqnoAcknowledged:
		return errWrongEnd
	default:
		c.answer(f, mcbp.StatusNotSupported)
	}
	return nil
}

// streamOf returns the stream that the producer's message f belongs to. It returns an error status
// if the vbucket has no stream, or if the stream's opaque differs from the message's. That status
// is one of the DCP status codes of engine 7 if the producer has agreed to use them, and otherwise
// its older equivalent.
func (c *consumer) streamOf(f mcbp.Frame) (*passiveStream, mcbp.Status) {
	s := c.streams[f.VBucket()]
	if s != nil && s.cut.Load() {
		c.forget(s)
		s = nil
	}
	switch {
	case s == nil:
		return nil, c.noStream()
	case s.opaque != f.Opaque():
		return nil, c.otherOpaque()
	}
	return s, mcbp.StatusSuccess
}

func (c *consumer) noStream() mcbp.Status {
	if c.negotiation.v7Status {
		return mcbp.StatusStreamNotFound
	}
	return mcbp.StatusKeyNotFound
}

func (c *consumer) otherOpaque() mcbp.Status {
	if c.negotiation.v7Status {
		return mcbp.StatusOpaqueNoMatch
	}
	return mcbp.StatusKeyExists
}

// forget removes s from c.streams and c.requests. It leaves a newer stream of the same vbucket in
// place.
func (c *consumer) forget(s *passiveStream) {
	if c.streams[s.vb.id] == s {
		delete(c.streams, s.vb.id)
	}
	delete(c.requests, s.opaque)
}

// handleAnswer handles an answer from the producer.
func (c *consumer) handleAnswer(f mcbp.Frame) error {
	switch f.Opcode() {
	case mcbp.OpGetErrorMap, mcbp.OpDCPControl:
		if !c.negotiation.handleAnswer(f.Opaque(), f.Status()) {
			return errStrayAnswer
		}
		if c.negotiation.isFinished() && c.acked.IsZero() {
			c.acked = time.Now()
		}
	case mcbp.OpDCPStreamReq:
		return c.handleRequestAnswer(f)
	case mcbp.OpDCPAddStream, mcbp.OpDCPCloseStream:
		return errStrayAnswer
	}
	return nil
}

// answer sends a response to f that has only a status. The response doesn't pass through the node's
// [Interceptor].
func (c *consumer) answer(f mcbp.Frame, status mcbp.Status) { c.put(mcbp.Response(f, status).Frame()) }

func (c *consumer) nextOpaque() mcbp.Opaque {
	c.counter++
	return hostOpaque(c.counter)
}

// settle is called when all input so far has been handled. It sends the frames that have become
// due: the next CONTROL of the negotiation with the producer, the STREAM_REQs that were waiting for
// that negotiation to finish, and a buffer acknowledgement.
func (c *consumer) settle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return
	}
	c.heard = time.Now()
	c.step()
}

// step sends whichever of these frames are due: the next requests of the negotiation with the
// producer, the STREAM_REQs that were waiting for the negotiation to finish, and a buffer
// acknowledgement. It may be called at any time, not only after input has arrived. The caller holds
// mu.
func (c *consumer) step() {
	n := &c.negotiation
	if !n.started && len(c.queued) > 0 {
		c.wanted = c.b.consumerBuffer()
		c.advertised = c.wanted
		n.start(c.c.node.opts.Version, c.consumerName, c.wanted)
	}
	if n.isFinished() && c.wanted != c.advertised && n.buffer > 0 {
		c.advertised = c.wanted
		n.resize(c.wanted)
	}
	for _, f := range n.next(c.nextOpaque) {
		c.put(f)
	}
	if len(c.queued) > 0 && n.finishedOnce {
		for _, s := range c.queued {
			c.request(s)
		}
		c.queued = nil
	}
	if n.buffer > 0 && c.processed > n.buffer/5 && c.b.takesReplicas() {
		c.acknowledge(time.Now())
	}
}

// acknowledge tells the producer how many bytes have been processed.
func (c *consumer) acknowledge(now time.Time) {
	c.put(mcbp.BufferAck{Opaque: c.nextOpaque(), Bytes: c.processed}.Append(nil))
	c.processed, c.acked = 0, now
}

// ackInterval is the time after which processed bytes are acknowledged, however few they are.
const ackInterval = 5 * time.Second

func (c *consumer) tick(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.dead:
	case c.negotiation.noop && now.Sub(c.heard) > c.c.node.opts.IdleTimeout:
		c.c.node.log.Warn("producer_silent", "conn", c.name.Name)
		c.c.close()
	case !c.b.takesReplicas():
		c.b.warnFull(now) // the producer stops when the buffer is full
	case c.negotiation.buffer > 0 && (c.processed > c.negotiation.buffer/5 || (c.processed > 0 && now.Sub(c.acked) >= ackInterval)):
		c.acknowledge(now)
		c.c.signal()
	}
}

// handleResize is called when the consumer's share of the bucket's memory has changed.
func (c *consumer) handleResize() {
	buffer := c.b.consumerBuffer()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = buffer
	if c.dead || c.c.node.opts.Version == Version72 { // an older engine only sends the new size when it next responds to the producer
		return
	}
	c.step()
	c.c.signal()
}

func (c *consumer) fill() {}

func (c *consumer) streamCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.streams)
}

// shut drops every stream. Unanswered ADD_STREAMs stay unanswered.
func (c *consumer) shut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dead = true
	for _, s := range c.streams {
		s.release()
	}
	clear(c.streams)
	clear(c.requests)
	c.queued = nil
}

// negotiation tracks the handshake that a consumer performs with its producer before its first
// STREAM_REQ. It only decides what to send; the consumer does the sending.
//
// The handshake consists of a GET_ERROR_MAP, whose result is ignored, and a series of CONTROLs, in
// the same order as in real engines. Engine 8.0 waits for each answer before it sends the next
// request. Engine 7.2 sends some requests together. So the requests are arranged in groups, and
// each group must be fully answered before the next one is sent.
type negotiation struct {
	started bool
	// finishedOnce means that the initial negotiation is complete. From then on streams may be
	// requested, even while a setting is being renegotiated.
	finishedOnce bool
	rest         [][]setting
	// waiting are the unanswered requests, by opaque.
	waiting map[mcbp.Opaque]setting

	// The remaining fields hold the results of the negotiation. v7Status means that the producer
	// has agreed to use the DCP status codes of engine 7. buffer is the last flow-control buffer
	// size that the producer accepted, in bytes, or 0 without flow control.
	v7Status bool
	// syncWrites means that the producer sends durable writes and accepts acknowledgements.
	syncWrites bool
	noop       bool
	buffer     uint32
}

// setting is one request of a consumer's negotiation with its producer. It is a CONTROL with this
// key and value, except that an empty key stands for GET_ERROR_MAP.
type setting struct {
	key, value string
}

const (
	settingNoop         = "enable_noop"
	settingNoopInterval = "set_noop_interval"
	settingV7Status     = "v7_dcp_status_codes"
	settingSyncWrites   = "enable_sync_writes"
	settingBuffer       = "connection_buffer_size"
)

// start builds the list of requests that an engine of the given version would send. Durable writes
// are only negotiated if the consumer has a name, because the producer needs the name to tell which
// node an acknowledgement comes from.
func (n *negotiation) start(version Version, consumerName string, buffer uint32) {
	n.started = true
	interval := "0.100000"
	if version == Version72 {
		interval = "1"
	}
	first := []setting{
		{settingNoop, "true"},
		{settingNoopInterval, interval},
		{"set_priority", "high"},
		{"supports_cursor_dropping_vulcan", "true"},
		{"supports_hifi_MFU", "true"},
		{"send_stream_end_on_client_close_stream", "true"},
		{"enable_expiry_opcode", "true"},
	}
	second := []setting{{"include_deleted_user_xattrs", "true"}}
	if consumerName != "" {
		first = append(first, setting{settingSyncWrites, "true"})
		second = []setting{{"consumer_name", consumerName}, second[0]}
	}
	third := []setting{{settingV7Status, "true"}, {"flatbuffers_system_events", "true"}, {"change_streams", "true"}}
	if version == Version72 {
		n.rest = [][]setting{{bufferSetting(buffer), {}}, first, second}
		n.oneByOne(third)
		return
	}
	n.rest = [][]setting{{{}}}
	n.oneByOne(first)
	n.oneByOne(second)
	n.oneByOne(third)
	n.oneByOne([]setting{{"max_marker_version", "2.2"}, bufferSetting(buffer)})
}

func (n *negotiation) oneByOne(list []setting) {
	for _, s := range list {
		n.rest = append(n.rest, []setting{s})
	}
}

func bufferSetting(buffer uint32) setting {
	return setting{settingBuffer, strconv.FormatUint(uint64(buffer), 10)}
}

// resize queues a CONTROL that tells the producer a new size of the flow-control buffer. It is sent
// after the negotiation's other queued requests.
func (n *negotiation) resize(buffer uint32) {
	n.rest = append(n.rest, []setting{bufferSetting(buffer)})
}

// isFinished reports whether nothing is left to ask or wait for.
func (n *negotiation) isFinished() bool { return n.started && len(n.waiting) == 0 && len(n.rest) == 0 }

// next returns the next group of requests to send, and calls the given function to get an opaque
// for each. It returns nil while an earlier request is unanswered, or if no requests are left.
func (n *negotiation) next(opaque func() mcbp.Opaque) []mcbp.Frame {
	if len(n.waiting) > 0 || len(n.rest) == 0 {
		return nil
	}
	group := n.rest[0]
	n.rest = n.rest[1:]
	n.waiting = make(map[mcbp.Opaque]setting, len(group))
	frames := make([]mcbp.Frame, 0, len(group))
	for _, s := range group {
		o := opaque()
		n.waiting[o] = s
		if s.key == "" {
			frames = append(frames, (&mcbp.Packet{Opcode: mcbp.OpGetErrorMap, Opaque: o, Value: []byte{0, 0}}).Frame())
		} else {
			frames = append(frames, mcbp.Control{Opaque: o, Key: s.key, Value: s.value}.Append(nil))
		}
	}
	return frames
}

// handleAnswer handles an answer. It returns false if there was no such request.
func (n *negotiation) handleAnswer(opaque mcbp.Opaque, status mcbp.Status) bool {
	asked, ok := n.waiting[opaque]
	if !ok {
		return false
	}
	delete(n.waiting, opaque)
	accepted := status == mcbp.StatusSuccess
	switch asked.key {
	case settingNoop:
		n.noop = accepted
	case settingNoopInterval:
		if !accepted && asked.value != "1" { // older producers accept whole seconds only
			n.rest = append([][]setting{{{settingNoopInterval, "1"}}}, n.rest...)
		}
	case settingSyncWrites:
		n.syncWrites = accepted
	case settingV7Status:
		n.v7Status = accepted
	case settingBuffer:
		if size, err := strconv.ParseUint(asked.value, 10, 32); accepted && err == nil {
			n.buffer = uint32(size)
		}
	}
	n.finishedOnce = n.finishedOnce || n.isFinished()
	return true
}

// passiveStream is the consumer's side of a DCP stream: it receives the changes of one vbucket. The
// consumer's mu guards its fields, unless their comments say otherwise. The cut flag is atomic
// because the vbucket sets it without holding that lock.
type passiveStream struct {
	vb     *vbucket
	opaque mcbp.Opaque
	number uint32
	// add is the opaque of the ADD_STREAM.
	add   mcbp.Opaque
	flags uint32
	// requested means that a STREAM_REQ was sent; start is the seqno in the last one.
	requested bool
	start     uint64
	// A closed stream ignores any further messages.
	closed bool
	// last is the newest seqno received.
	//
	// A producer can ask the consumer to confirm that it has received a whole snapshot. confirm is
	// then set, and ackAt is the snapshot's end seqno. Once that seqno has arrived, the consumer
	// confirms by answering the snapshot marker.
	last    uint64
	ackAt   uint64
	confirm bool
	// The next three fields are for acknowledging durable writes to the producer, and are guarded
	// by the vbucket's lock.
	//   - consumer sends the acknowledgements.
	//   - acknowledges is set once the producer has accepted the stream, if it wants
	//     acknowledgements.
	//   - acknowledged is the last seqno that was acknowledged.
	consumer     *consumer
	acknowledges bool
	acknowledged uint64
	// cut is set if the vbucket becomes active or is deleted while the stream is open.
	cut atomic.Bool
}

// admitsStream checks whether a copy accepts an incoming stream. The caller holds mu.
func (v *vbucket) admitsStream() mcbp.Status {
	switch {
	case v.deleted || v.state == mcbp.VBucketActive:
		return mcbp.StatusNotMyVBucket
	case v.passive != nil:
		return mcbp.StatusKeyExists
	}
	return mcbp.StatusSuccess
}

// claim makes s the vbucket's incoming stream.
func (s *passiveStream) claim() mcbp.Status {
	s.vb.mu.Lock()
	defer s.vb.mu.Unlock()
	status := s.vb.admitsStream()
	if status == mcbp.StatusSuccess {
		s.vb.passive = s
	}
	return status
}

// release lets another stream claim the vbucket.
func (s *passiveStream) release() {
	s.vb.mu.Lock()
	defer s.vb.mu.Unlock()
	if s.vb.passive == s {
		s.vb.passive = nil
	}
}

// addStream handles ADD_STREAM: it refuses at once, or answers when the producer has answered.
func (c *consumer) addStream(f mcbp.Frame) error {
	vb := f.VBucket()
	m, err := mcbp.ParseAddStream(f)
	if err != nil || m.Flags&^streamFlags != 0 {
		c.respond(vb, f, mcbp.StatusInvalid)
		return nil
	}
	v := c.b.vb(vb)
	if v == nil {
		c.respond(vb, f, mcbp.StatusNotMyVBucket)
		return nil
	}
	s := &passiveStream{vb: v, consumer: c, add: m.Opaque, flags: m.Flags}
	if status := s.claim(); status != mcbp.StatusSuccess {
		c.respond(vb, f, status)
		return nil
	}
	if proceed, err := c.interceptReceived(vb, f); !proceed {
		s.release()
		return err
	}
	if old := c.streams[vb]; old != nil {
		delete(c.requests, old.opaque)
	}
	s.opaque = c.nextOpaque()
	s.number = c.counter
	c.streams[vb] = s
	c.queued = append(c.queued, s)
	return nil
}

// request sends a stream's STREAM_REQ, either for the first time or again after a rollback.
//
// The stream may have been detached from its vbucket in the meantime, for example because the
// vbucket became active or was deleted. In that case no STREAM_REQ is sent, and the manager's
// ADD_STREAM fails with NOT_MY_VBUCKET.
func (c *consumer) request(s *passiveStream) {
	v := s.vb
	v.mu.Lock()
	if v.passive != s {
		v.mu.Unlock()
		c.forget(s)
		c.answerAdd(s, mcbp.StatusNotMyVBucket)
		return
	}
	r := mcbp.StreamRequest{VBucket: v.id, Opaque: s.opaque, Flags: s.flags, Start: v.high, End: mcbp.EndSeqnoForever}
	r.SnapStart, r.SnapEnd = v.snapshot()
	if v.high > 0 {
		r.VBUUID = v.log.uuid()
	}
	v.mu.Unlock()
	s.requested, s.start = true, r.Start
	c.requests[s.opaque] = s
	c.send(v.id, r.Append(nil))
}

// handleRequestAnswer handles the producer's answer to a STREAM_REQ, and normally passes the
// outcome on to the manager by answering its ADD_STREAM.
//
// As in real engines, the ADD_STREAM is never answered if the stream has meanwhile been closed or
// detached from its vbucket. Nor is it answered if a newer stream has replaced this one, because
// the manager could mistake that answer for the answer to its newer ADD_STREAM.
func (c *consumer) handleRequestAnswer(f mcbp.Frame) error {
	s := c.requests[f.Opaque()]
	if s == nil {
		return errStrayAnswer
	}
	if proceed, err := c.interceptReceived(s.vb.id, f); !proceed {
		return err
	}
	answer, err := mcbp.ParseStreamRequestAnswer(f)
	if err != nil {
		return err
	}
	delete(c.requests, s.opaque)
	if s.closed {
		return nil
	}
	switch status := c.applyStreamAnswer(s, answer); status {
	case mcbp.StatusStreamNotFound:
		c.forget(s)
	case mcbp.StatusRollback:
		c.request(s)
	default:
		if status != mcbp.StatusSuccess {
			c.forget(s)
			s.release()
		}
		c.answerAdd(s, status)
	}
	return nil
}

// applyStreamAnswer updates the vbucket according to the producer's answer to a STREAM_REQ: it
// adopts the producer's failover log, or rolls the vbucket back. The result tells the caller what
// to do next:
//   - [mcbp.StatusRollback]: request the stream again.
//   - [mcbp.StatusStreamNotFound]: give up, because the stream has been detached from its vbucket.
//   - Any other status: answer the ADD_STREAM with it.
//
// If the producer demands a rollback that would change nothing, the result is [mcbp.StatusRange],
// because another request would only get the same demand.
func (c *consumer) applyStreamAnswer(s *passiveStream, answer mcbp.StreamRequestAnswer) mcbp.Status {
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.passive != s {
		return mcbp.StatusStreamNotFound
	}
	switch answer.Status {
	case mcbp.StatusSuccess:
		if len(answer.Log) > 0 {
			v.log = slices.Clone(answer.Log[:min(len(answer.Log), maxFailoverEntries)])
			v.markDirty()
		}
		s.acknowledges = c.negotiation.syncWrites
		v.acknowledge()
	case mcbp.StatusRollback:
		if (answer.Rollback >= s.start && answer.Rollback > 0) || s.start == 0 {
			return mcbp.StatusRange
		}
		if answer.Rollback == 0 && len(v.log) > 1 && v.log[0].Seqno == s.start {
			v.log = slices.Clone(v.log[1:]) // like a real engine, drop an empty branch and ask again
			v.markDirty()
			break
		}
		v.rollback(answer.Rollback)
	}
	return answer.Status
}

// answerAdd answers a stream's ADD_STREAM.
func (c *consumer) answerAdd(s *passiveStream, status mcbp.Status) {
	answer := mcbp.AddStreamAnswer{Opaque: s.add, Status: status, Requested: s.requested, Stream: s.number}
	c.send(s.vb.id, answer.Append(nil))
}

// closeStream answers CLOSE_STREAM. It treats a stream that is still being set up as real engines
// do:
//   - If the STREAM_REQ hasn't been sent yet, because the consumer is still negotiating with the
//     producer, the answer is "not found". The stream opens later anyway.
//   - If the STREAM_REQ has been sent but not answered, the stream is closed, and its ADD_STREAM is
//     never answered.
func (c *consumer) closeStream(f mcbp.Frame) error {
	vb := f.VBucket()
	if proceed, err := c.interceptReceived(vb, f); !proceed {
		return err
	}
	if _, err := mcbp.ParseCloseStream(f); err != nil {
		c.respond(vb, f, mcbp.StatusInvalid)
		return nil
	}
	s := c.streams[vb]
	if s == nil || s.closed || s.cut.Load() || !s.requested {
		c.respond(vb, f, c.noStream())
		return nil
	}
	s.closed = true
	s.release()
	c.respond(vb, f, mcbp.StatusSuccess)
	return nil
}

// streamEnd handles the producer's STREAM_END. It is only answered if there is no such stream.
func (c *consumer) streamEnd(f mcbp.Frame) error {
	if proceed, err := c.interceptReceived(f.VBucket(), f); !proceed {
		return err
	}
	s, status := c.streamOf(f)
	if status != mcbp.StatusSuccess {
		c.answer(f, status)
		return nil
	}
	if _, err := mcbp.ParseStreamEnd(f); err != nil {
		c.answer(f, mcbp.StatusInvalid)
		return nil
	}
	c.forget(s)
	s.release()
	return nil
}

// setVBucketState applies a takeover's change of state. The vbucket's history continues under the
// same UUID.
func (c *consumer) setVBucketState(f mcbp.Frame) error {
	vb := f.VBucket()
	if proceed, err := c.interceptReceived(vb, f); !proceed {
		return err
	}
	s, status := c.streamOf(f)
	if status == mcbp.StatusSuccess && s.closed {
		status = c.noStream()
	}
	if status == mcbp.StatusSuccess {
		status = c.transfer(s, f)
	}
	c.respond(vb, f, status)
	return nil
}

func (c *consumer) transfer(s *passiveStream, f mcbp.Frame) mcbp.Status {
	m, err := mcbp.ParseSetVBucketState(f)
	if err != nil || s.flags&mcbp.StreamFlagTakeover == 0 {
		return mcbp.StatusInvalid
	}
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.passive != s {
		return c.noStream()
	}
	v.setState(m.State, nil, true)
	c.c.node.log.Debug("vbucket_taken_over", "bucket", v.bucket.name, "vb", v.id, "state", m.State.String(), "conn", c.name.Name)
	return mcbp.StatusSuccess
}

// apply applies a data message from the producer. The message is answered only if it cannot be
// applied, or if it completes a snapshot that the producer wants confirmed. apply disconnects a
// producer that ignores flow control; see [bucket.isOverrun].
func (c *consumer) apply(s *passiveStream, f mcbp.Frame) error {
	if c.b.isOverrun() {
		return errOverrun
	}
	status := mcbp.StatusInvalid
	switch f.Opcode() {
	case mcbp.OpDCPSnapshotMarker:
		if m, err := mcbp.ParseSnapshotMarker(f); err == nil {
			status = s.marker(m)
		}
	case mcbp.OpDCPMutation:
		if m, err := mcbp.ParseMutation(f); err == nil {
			status = c.handleDocument(s, m.Key, &item{
				value: m.Value, datatype: m.Datatype, cas: m.CAS, seqno: m.BySeqno, rev: m.RevSeqno,
				flags: m.Flags, expiry: m.Expiration,
			})
		}
	case mcbp.OpDCPSeqnoAdvanced:
		if m, err := mcbp.ParseSeqnoMessage(f); err == nil {
			status = s.handleSeqnoAdvance(m.Seqno)
		}
	case mcbp.OpDCPSystemEvent:
		if m, err := mcbp.ParseSystemEvent(f); err == nil {
			status = c.handleSystemEvent(s, m)
		}
	case mcbp.OpDCPPrepare:
		if m, err := mcbp.ParsePrepare(f); err == nil {
			status = c.handleDocument(s, m.Key, prepareOf(m))
		}
	case mcbp.OpDCPCommit, mcbp.OpDCPAbort:
		if m, err := mcbp.ParseCompletion(f); err == nil {
			status = c.handleCompletion(s, m)
		}
		if status == mcbp.StatusKeyNotFound {
			return errNoPrepare
		}
	case mcbp.OpDCPDeletion, mcbp.OpDCPExpiration:
		if m, err := mcbp.ParseDeletion(f); err == nil {
			status = c.handleDocument(s, m.Key, &item{
				value: m.Value, datatype: m.Datatype, cas: m.CAS, seqno: m.BySeqno, rev: m.RevSeqno,
				deleted: true, expired: m.Version == mcbp.DeletionByExpiry, deleteTime: m.DeleteTime,
			})
		}
	}
	if status == mcbp.StatusStreamNotFound {
		c.forget(s)
		status = c.noStream()
	}
	if status != mcbp.StatusSuccess {
		c.answer(f, status)
		return nil
	}
	c.confirm(s)
	return nil
}

// marker handles a snapshot marker, which announces the next snapshot. If the previous snapshot was
// only partly received, the two are merged into one that runs from the old start to the new end.
// The copy isn't consistent until it has received that whole range.
func (s *passiveStream) marker(m mcbp.SnapshotMarker) mcbp.Status {
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case v.passive != s:
		return mcbp.StatusStreamNotFound
	case m.Start > m.End || m.End < v.high:
		return mcbp.StatusRange
	case v.high >= v.snapEnd:
		v.snapStart = v.high
	}
	v.snapEnd, v.snapCompleted = m.End, m.HighCompleted
	v.durability.recordSnapshot(m)
	s.last = v.high
	s.confirm, s.ackAt = m.Flags&mcbp.SnapshotAck != 0, m.End
	return mcbp.StatusSuccess
}

// documentKey converts the key of a message to a document key. The key's collection
// must exist in v.
func (c *consumer) documentKey(v *vbucket, wire []byte) (string, mcbp.Status) {
	key, collection, status := parseKey(wire, c.collections)
	if status == mcbp.StatusSuccess && !v.open().has(collection) {
		status = mcbp.StatusUnknownCollection
	}
	return key, status
}

// handleDocument stores a document version or prepare that the producer has sent. As in real
// engines, the replica caps the expiry at its own maximum TTL, even though the active has already
// applied one.
func (c *consumer) handleDocument(s *passiveStream, wire []byte, it *item) mcbp.Status {
	key, status := c.documentKey(s.vb, wire)
	if status != mcbp.StatusSuccess {
		return status
	}
	if len(it.value) > maxStored {
		return mcbp.StatusInvalid
	}
	it.key = key
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	if status := s.admits(it.seqno); status != mcbp.StatusSuccess {
		return status
	}
	v.limitExpiry(it, v.bucket.node.opts.Now)
	it.since = v.omitsPreparesFrom()
	if it.kind == document {
		v.put(it)
	} else {
		v.hold(it)
	}
	v.progress()
	return mcbp.StatusSuccess
}

// handleSeqnoAdvance handles SEQNO_ADVANCED: it raises the copy's high seqno without storing an
// item.
func (s *passiveStream) handleSeqnoAdvance(seqno uint64) mcbp.Status {
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	if status := s.admits(seqno); status != mcbp.StatusSuccess {
		return status
	}
	v.visible = seqno
	v.advance(seqno)
	v.progress()
	return mcbp.StatusSuccess
}

// admits checks that an incoming message with this seqno may be applied, and if so records the
// seqno as the last one received. The stream must still be attached to its vbucket. The seqno must
// be above the copy's high seqno, and not beyond the end of the current snapshot. The caller holds
// the vbucket's lock.
func (s *passiveStream) admits(seqno uint64) mcbp.Status {
	switch v := s.vb; {
	case v.passive != s:
		return mcbp.StatusStreamNotFound
	case seqno <= v.high || seqno > v.snapEnd:
		return mcbp.StatusRange
	}
	s.last = seqno
	return mcbp.StatusSuccess
}

// confirm tells the producer that the whole current snapshot has arrived, by answering its snapshot
// marker. It does nothing if the snapshot is still incomplete, or if the marker didn't ask for an
// answer.
func (c *consumer) confirm(s *passiveStream) {
	if !s.confirm || s.last < s.ackAt {
		return
	}
	s.confirm = false
	c.put((&mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPSnapshotMarker, Opaque: s.opaque}).Frame())
}
