package kvnode

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// consumer is the receiving end of a replication. A cluster manager tells it what to stream with
// ADD_STREAM; it does everything else by itself. It holds mu while handling a frame, so that no
// frame has an effect after shut.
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

// streamOf returns the stream that message f belongs to. It returns an error status if the vbucket
// has no stream, or if the stream has a different opaque. The status is one of the newer DCP codes
// if the producer has agreed to use them, and otherwise the older equivalent.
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

// forget removes a stream from the tables, if it is there.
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

// answer answers f with just a status, bypassing any interceptor.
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

// step sends the frames that are due, as described at [consumer.settle]. Unlike settle, it doesn't
// record that input has arrived, so it can be called at other times too. The caller holds mu.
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

// negotiation is the sequence of requests that a consumer sends to its producer before its first
// STREAM_REQ, in the same order as in real engines: GET_ERROR_MAP, whose result is unused, and
// CONTROLs. The requests go out in groups, and each group must be fully answered before the next is
// sent; with current engines every group has one request. A negotiation only decides what to send;
// the consumer does the sending.
type negotiation struct {
	started bool
	// finishedOnce means that the initial negotiation is complete. From then on streams may be
	// requested, even while a setting is being renegotiated.
	finishedOnce bool
	rest         [][]setting
	// waiting are the unanswered requests, by opaque.
	waiting map[mcbp.Opaque]setting

	// The results of the negotiation. buffer is the last buffer size that the producer accepted, in
	// bytes; 0 without flow control.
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

// start prepares the requests. Only a consumer with a name can acknowledge durable writes.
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

// next returns the requests to send now, with opaques from the counter.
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

// passiveStream receives the changes of a vbucket. The lock of the consumer that owns the stream
// guards its fields, unless their comments say otherwise. The field cut is atomic, because the
// vbucket sets it without that lock.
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
	// last is the newest seqno received. confirm means that the producer wants an answer to the
	// current snapshot's marker. That answer is due when last reaches ackAt, the end of the
	// snapshot.
	last    uint64
	ackAt   uint64
	confirm bool
	// The vbucket's lock guards the next three fields, which are for acknowledging durable writes.
	// acknowledges means that the producer has accepted the stream and wants seqno
	// acknowledgements. They are sent through consumer, and acknowledged is the seqno in the last
	// one.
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

// request sends a stream's STREAM_REQ, either for the first time or again after a rollback. If the
// stream has lost its vbucket while it was waiting, for example because the vbucket became active
// or was deleted, request instead refuses the ADD_STREAM with NOT_MY_VBUCKET.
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

// handleRequestAnswer handles the producer's answer to a STREAM_REQ. If the stream was closed or
// cut off meanwhile, its ADD_STREAM is never answered, as in real engines. The same goes for a
// stream that another one has replaced: a manager that adds again must not mistake the old answer
// for the new one.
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

// applyStreamAnswer applies the answer to the vbucket: it adopts the failover log, or rolls back.
// It returns the status for the ADD_STREAM, [mcbp.StatusRollback] to request again, or
// [mcbp.StatusStreamNotFound] if the stream was cut off. A rollback that changes nothing is
// returned as an error, because the producer would only repeat it.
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

// closeStream answers CLOSE_STREAM as real engines do. If the stream is still waiting for the
// negotiation, the answer is "not found", and the stream opens anyway. If it has already been
// requested, it is closed, and its ADD_STREAM is never answered.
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
// applied, or if it completes a snapshot that the producer wants confirmed. A producer is
// disconnected if it sends more than the bucket's quota and the flow-control buffer allow.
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

// marker handles a snapshot marker, which starts a snapshot. If the previous snapshot was not
// received completely, the two are merged: the copy keeps the old snapshot's start and takes the
// new one's end, because it is incomplete in that whole range.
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

// handleDocument stores a document version received from the producer. As in real engines, the
// consumer applies the maximum TTL again.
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

// admits checks the seqno of an incoming message, and records it as the last one received. The
// seqno must be above the copy's high seqno, and not beyond the end of the current snapshot. The
// caller holds the vbucket's lock.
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

// confirm answers the snapshot's marker once the snapshot is complete, if the producer
// asked for that.
func (c *consumer) confirm(s *passiveStream) {
	if !s.confirm || s.last < s.ackAt {
		return
	}
	s.confirm = false
	c.put((&mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPSnapshotMarker, Opaque: s.opaque}).Frame())
}
