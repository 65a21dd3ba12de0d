package kvnode

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// openDCP answers OPEN, which turns the connection into a DCP producer or consumer. Any earlier
// connection with the same name is shut down before the answer is sent.
func (c *conn) openDCP(b *bucket, f mcbp.Frame) *mcbp.Packet {
	open, err := mcbp.ParseOpen(f)
	if err != nil || c.end() != nil || !validOpen(open) {
		return c.answer(f, mcbp.StatusInvalid)
	}
	l := link{
		c: c, b: b, collections: c.features.has(mcbp.FeatureCollections),
		name: Connection{Node: c.node.opts.Name, Bucket: b.name, Name: open.Name},
	}
	var end dcpEnd
	if open.Flags&mcbp.OpenFlagProducer != 0 {
		l.name.Role = RoleProducer
		end = newProducer(l, open.Flags)
	} else {
		end = newConsumer(l, open.ConsumerName)
	}
	if hooks := c.node.opts.Hooks; hooks != nil {
		hooks.Received(l.name, 0, f)
	}
	c.dcp.Store(&end)
	if !b.openDCP(c, end) {
		c.dcp.Store(nil)
		return c.answer(f, mcbp.StatusNoBucket)
	}
	c.node.wg.Go(func() { c.pump(end) })
	c.node.log.Debug("dcp_connection_opened", "bucket", b.name, "conn", l.name.Name, "role", l.name.Role.String())
	return c.answer(f, mcbp.StatusSuccess)
}

// openFlags are the flags of DCP_OPEN that this node supports.
const openFlags = mcbp.OpenFlagsReplicaProducer | mcbp.OpenFlagNoValue | mcbp.OpenFlagNoValueKeepType

// validOpen checks the flags and the value of an OPEN. Only a consumer's OPEN may have a value,
// which contains the consumer's name.
func validOpen(open mcbp.Open) bool {
	has := func(flag uint32) bool { return open.Flags&flag != 0 }
	switch {
	case has(^openFlags), has(mcbp.OpenFlagNoValue) && has(mcbp.OpenFlagNoValueKeepType),
		has(mcbp.OpenFlagDeletedUserXattrs) && !has(mcbp.OpenFlagXattrs):
		return false
	}
	return len(open.Value) == 0 || (open.ConsumerName != "" && !has(mcbp.OpenFlagProducer))
}

// streamFlags are the flags of ADD_STREAM and STREAM_REQ that this node supports.
const streamFlags = mcbp.StreamFlagTakeover | mcbp.StreamFlagDiskOnly | mcbp.StreamFlagToLatest | mcbp.StreamFlagActiveOnly |
	mcbp.StreamFlagStrictVBUUID | mcbp.StreamFlagFromLatest | mcbp.StreamFlagIgnorePurged

// link is embedded in both producer and consumer. It holds their connection, and has the methods
// that pass their control frames through the node's [Interceptor].
type link struct {
	c    *conn
	b    *bucket
	name Connection
	// collections means that keys start with a collection id.
	collections bool
	// outstanding counts, for flow control, the bytes that a producer has sent and its consumer has
	// not yet acknowledged. It is nil in a consumer.
	outstanding *atomic.Int64
}

func (l *link) connection() Connection { return l.name }

// put queues a complete frame for sending. On a producer, it also adds the frame to the
// unacknowledged bytes that flow control limits.
func (l *link) put(f mcbp.Frame) {
	if l.outstanding != nil {
		l.outstanding.Add(int64(mcbp.FlowControlCost(f)))
	}
	l.c.out.append(f)
}

// interceptReceived asks the interceptor about a received control frame. It reports whether to
// handle the frame; an error closes the connection.
func (l *link) interceptReceived(vb uint16, f mcbp.Frame) (proceed bool, err error) {
	hooks := l.c.node.opts.Hooks
	if hooks == nil {
		return true, nil
	}
	act := hooks.Received(l.name, vb, f)
	l.perform(act)
	if act.Close {
		return false, errInjectedClose
	}
	return !act.Drop, nil
}

// send sends a DCP control frame, unless the node's [Interceptor] drops it or closes the
// connection. It carries out the interceptor's decision and returns it. Only the decision's End
// field is left for the caller to act on.
func (l *link) send(vb uint16, f mcbp.Frame) Action {
	hooks := l.c.node.opts.Hooks
	if hooks == nil {
		l.put(f)
		return Action{}
	}
	act := hooks.Sending(l.name, vb, f)
	l.perform(act)
	if act.Close {
		l.c.close()
	} else if !act.Drop {
		l.put(f)
	}
	return act
}

func (l *link) perform(act Action) {
	for _, f := range act.Send {
		l.put(f)
	}
}

// respond sends an answer about a vbucket, with nothing but a status.
func (l *link) respond(vb uint16, to mcbp.Frame, status mcbp.Status) {
	l.send(vb, l.c.answer(to, status).Frame())
}

// producer is the sending end of a replication. It uses two goroutines: the connection's reader
// answers the consumer's requests, and the connection's writer (the pump) sends the messages of the
// streams. A stream that has something to send is put on a [readyList], from which the pump takes
// it.
type producer struct {
	link
	// flags are the flags of the OPEN.
	flags uint32
	// xattrs means that the consumer receives extended attributes. deletedXattrs means that it also
	// receives user attributes in deletions.
	xattrs, deletedXattrs bool
	// datatypes are those that the consumer has negotiated.
	datatypes mcbp.Datatype

	// window is the size of the consumer's buffer in bytes; 0 without flow control. The producer
	// sends while fewer bytes are outstanding, so one message may exceed it.
	window atomic.Int64
	// itemsSent counts the changes sent on all streams.
	itemsSent atomic.Uint64
	// received is when the consumer last sent something, in Unix milliseconds.
	received atomic.Int64
	// expirations means that the consumer understands EXPIRATION; others get a deletion.
	expirations atomic.Bool
	ready       readyList

	mu      sync.Mutex
	dead    bool
	streams map[uint16]*activeStream
	// settings come from the consumer's CONTROLs.
	settings producerSettings
	noop     noopState
}

// producerSettings are what a consumer can set with CONTROL.
type producerSettings struct {
	noop         bool
	noopInterval time.Duration
	// endOnClose means that the producer sends a STREAM_END after it has answered a CLOSE_STREAM.
	endOnClose bool
	// syncWrites means that the producer sends the messages of durable writes, and uses the V2
	// layout for snapshot markers. consumerName is the name under which the consumer's node appears
	// in replication topologies.
	syncWrites   bool
	consumerName string
	// flatEvents means that the producer encodes system events, which report changes to scopes and
	// collections, as FlatBuffers.
	flatEvents bool
	// marker22 means that the consumer accepts version 2.2 of the snapshot marker. The producer
	// only uses that version for disk snapshots.
	marker22 bool
}

const defaultNoopInterval = 20 * time.Second

func newProducer(l link, flags uint32) *producer {
	p := &producer{
		link:   l,
		flags:  flags,
		xattrs: flags&mcbp.OpenFlagXattrs != 0, deletedXattrs: flags&mcbp.OpenFlagDeletedUserXattrs != 0,
		datatypes: l.c.features.datatypes(),
		streams:   map[uint16]*activeStream{},
		settings:  producerSettings{noopInterval: defaultNoopInterval},
		noop:      noopState{counter: firstNoop},
	}
	p.outstanding = &atomic.Int64{}
	return p
}

func (p *producer) handle(f mcbp.Frame) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead {
		return errShut
	}
	p.received.Store(time.Now().UnixMilli())
	if f.IsResponse() {
		return p.handleAnswer(f)
	}
	switch f.Opcode() {
	case mcbp.OpDCPStreamReq:
		return p.streamRequest(f)
	case mcbp.OpDCPCloseStream:
		return p.closeStream(f)
	case mcbp.OpDCPBufferAck:
		p.bufferAck(f)
	case mcbp.OpDCPControl:
		p.respond(0, f, p.control(f))
	case mcbp.OpDCPGetFailoverLog:
		p.c.reply(p.c.failoverLog(p.b, f))
	case mcbp.OpDCPNoop:
		p.respond(0, f, mcbp.StatusSuccess)
	case mcbp.OpDCPSeqnoAcknowledged:
		p.handleAck(f)
	default:
		return errWrongEnd
	}
	return nil
}

// streamRequest answers STREAM_REQ. No message of the new stream may overtake the answer, so the
// stream can't join the send queue until the answer is in the outbox.
func (p *producer) streamRequest(f mcbp.Frame) error {
	vb := f.VBucket()
	if proceed, err := p.interceptReceived(vb, f); !proceed {
		return err
	}
	request, err := mcbp.ParseStreamRequest(f)
	status := mcbp.StatusSuccess
	switch old := p.streams[vb]; {
	case err != nil || request.Flags&^streamFlags != 0:
		status = mcbp.StatusInvalid
	case old != nil && !old.ending():
		status = mcbp.StatusKeyExists
	case p.ready.len() > 2*len(p.b.vbs): // the consumer does not read the ends of its streams
		status = mcbp.StatusTemporaryFailure
	case p.settings.consumerName != "" || request.Flags&mcbp.StreamFlagTakeover != 0: // the consumer is another node
		status = p.b.markReplicated()
	}
	if status != mcbp.StatusSuccess {
		p.respond(vb, f, status)
		return nil
	}
	s, answer := p.openStream(request)
	switch answer.Status {
	case mcbp.StatusNotMyVBucket, mcbp.StatusUnknownScope, mcbp.StatusUnknownCollection: // these come with a value
		p.respond(vb, f, answer.Status)
		return nil
	}
	act := p.send(vb, answer.Append(nil))
	if s == nil {
		return nil
	}
	p.streams[vb] = s
	p.noop.streamed = true
	if act.End {
		s.vb.removeStream(s)
		s.end(act.Reason)
	}
	// Start the stream. [newActiveStream] has set this flag to disable notify during the setup.
	s.queued.Store(false)
	s.notify()
	return nil
}

// openStream decides on a STREAM_REQ and, if it accepts, attaches the stream to its vbucket.
func (p *producer) openStream(r mcbp.StreamRequest) (*activeStream, mcbp.StreamRequestAnswer) {
	answer := mcbp.StreamRequestAnswer{Opaque: r.Opaque}
	v := p.b.vb(r.VBucket)
	if v == nil {
		answer.Status = mcbp.StatusNotMyVBucket
		return nil, answer
	}
	options, status := parseStreamOptions(r.Value)
	switch {
	case len(r.Value) > 0 && !p.collections:
		status = mcbp.StatusInvalid
	case status == mcbp.StatusSuccess && options.limited && !options.scoped && p.settings.syncWrites: // engines do not combine them
		status = mcbp.StatusNotSupported
	}
	if status != mcbp.StatusSuccess {
		answer.Status = status
		return nil, answer
	}
	r.Value = nil // it aliases the reader's buffer
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.mayStream(r.Flags) {
		answer.Status = mcbp.StatusNotMyVBucket
		return nil, answer
	}
	if r.Flags&mcbp.StreamFlagFromLatest != 0 {
		r.Start = v.high
		r.SnapStart = v.high
		r.SnapEnd = v.high
		if r.VBUUID == 0 {
			r.VBUUID = v.log.uuid()
		}
	}
	if r.SnapStart > r.Start || r.Start > r.SnapEnd || r.Start > r.End {
		answer.Status = mcbp.StatusRange
		return nil, answer
	}
	filter, status := options.filter(v.open(), p.collections)
	if status != mcbp.StatusSuccess {
		answer.Status = status
		return nil, answer
	}
	decision := resumption{request: r, consumerPurge: options.purge, high: v.high, purge: v.purged, log: v.log}
	if seqno, needed := decision.rollback(); needed {
		answer.Status, answer.Rollback = mcbp.StatusRollback, seqno
		return nil, answer
	}
	if r.Flags&mcbp.StreamFlagDiskOnly != 0 && r.Start > v.persistedSeqno() {
		answer.Status = mcbp.StatusRange
		return nil, answer
	}
	r.End = v.streamEnd(r)
	s := newActiveStream(p, v, r, filter)
	v.streams = append(v.streams, s)
	answer.Log = append(failoverLog(nil), v.log...)
	return s, answer
}

// closeStream answers CLOSE_STREAM. If the consumer has asked for a STREAM_END, it
// follows the answer.
func (p *producer) closeStream(f mcbp.Frame) error {
	vb := f.VBucket()
	if proceed, err := p.interceptReceived(vb, f); !proceed {
		return err
	}
	if _, err := mcbp.ParseCloseStream(f); err != nil {
		p.respond(vb, f, mcbp.StatusInvalid)
		return nil
	}
	s := p.streams[vb]
	if s == nil || s.ending() {
		p.respond(vb, f, mcbp.StatusKeyNotFound)
		return nil
	}
	s.vb.removeStream(s)
	delete(p.streams, vb)
	p.respond(vb, f, mcbp.StatusSuccess)
	if p.settings.endOnClose {
		s.end(mcbp.EndClosed)
	} else {
		s.abandon()
	}
	return nil
}

// handleAnswer handles an answer from the consumer. It ignores errors about messages of a stream
// that the consumer no longer has.
func (p *producer) handleAnswer(f mcbp.Frame) error {
	switch f.Opcode() {
	case mcbp.OpDCPNoop:
		return p.noop.handleAnswer(f.Opaque())
	case mcbp.OpDCPSetVBucketState, mcbp.OpDCPSnapshotMarker:
		for vb, s := range p.streams {
			if s.request.Opaque != f.Opaque() || s.ending() {
				continue
			}
			if f.Opcode() == mcbp.OpDCPSnapshotMarker {
				s.handleMarkerAnswer(f.Status())
				return nil
			}
			if proceed, err := p.interceptReceived(vb, f); !proceed {
				return err
			}
			s.handleStateAnswer(f.Status())
			return nil
		}
	case mcbp.OpDCPAddStream, mcbp.OpDCPCloseStream, mcbp.OpDCPStreamReq:
		return errStrayAnswer
	}
	return nil
}

func (p *producer) bufferAck(f mcbp.Frame) {
	ack, err := mcbp.ParseBufferAck(f)
	if err != nil {
		p.respond(0, f, mcbp.StatusInvalid)
		return
	}
	for {
		out := p.outstanding.Load()
		if p.outstanding.CompareAndSwap(out, max(0, out-int64(ack.Bytes))) {
			break
		}
	}
	p.c.signal()
}

// windowOpen reports whether flow control allows another message.
func (p *producer) windowOpen() bool {
	window := p.window.Load()
	return window == 0 || p.outstanding.Load() < window
}

// control applies a setting.
func (p *producer) control(f mcbp.Frame) mcbp.Status {
	m, err := mcbp.ParseControl(f)
	if err != nil {
		return mcbp.StatusInvalid
	}
	switch m.Key {
	case "enable_noop":
		return setBool(&p.settings.noop, m.Value)
	case "send_stream_end_on_client_close_stream":
		return setBool(&p.settings.endOnClose, m.Value)
	case "enable_sync_writes":
		if m.Value != "true" {
			return mcbp.StatusInvalid
		}
		p.settings.syncWrites = true
	case "enable_expiry_opcode":
		var on bool
		status := setBool(&on, m.Value)
		if status == mcbp.StatusSuccess {
			p.expirations.Store(on && p.flags&mcbp.OpenFlagDeleteTimes != 0) // the message has a time of deletion
		}
		return status
	case "set_noop_interval":
		seconds, err := p.parseInterval(m.Value)
		if err != nil || !(seconds > 0 && seconds <= maxNoopSeconds) {
			return mcbp.StatusInvalid
		}
		p.settings.noopInterval = time.Duration(seconds * float64(time.Second))
	case "connection_buffer_size":
		size, err := strconv.ParseUint(m.Value, 10, 32)
		if err != nil {
			return mcbp.StatusInvalid
		}
		p.window.Store(int64(size))
		p.c.signal()
	case "max_marker_version":
		if p.c.node.opts.Version == Version72 || m.Value != "2.2" {
			return mcbp.StatusInvalid
		}
		if !p.collections {
			return mcbp.StatusNotSupported
		}
		p.settings.marker22 = true
	case "consumer_name":
		if m.Value == "" {
			return mcbp.StatusInvalid
		}
		p.settings.consumerName = m.Value
	case "flatbuffers_system_events":
		if m.Value != "true" {
			return mcbp.StatusInvalid
		}
		p.settings.flatEvents = true
	case "include_deleted_user_xattrs":
		if m.Value != "true" || p.flags&mcbp.OpenFlagDeletedUserXattrs == 0 {
			return mcbp.StatusInvalid
		}
	case "supports_cursor_dropping", "supports_cursor_dropping_vulcan", "supports_hifi_MFU":
		// With these keys the consumer only announces its capabilities, so they are accepted and
		// have no effect.
	case "change_streams", "stream_buffer_size", "enable_stream_id", "force_value_compression":
		return mcbp.StatusNotSupported
	default:
		if !slices.Contains(permissions[m.Key], m.Value) {
			return mcbp.StatusInvalid
		}
	}
	return mcbp.StatusSuccess
}

// permissions lists the CONTROL settings that the producer accepts but ignores, with the valid
// values of each. They are either scheduling hints, or allow something that this producer never
// does, such as sending snapshots out of order.
var permissions = map[string][]string{
	"set_priority":                  {"high", "medium", "low"},
	"backfill_order":                {"round-robin", "sequential"},
	"enable_out_of_order_snapshots": {"true", "true_with_seqno_advanced"},
	"v7_dcp_status_codes":           {"true"},
}

// parseInterval parses a number of seconds; older engines accept whole ones only.
func (p *producer) parseInterval(word string) (float64, error) {
	if p.c.node.opts.Version == Version72 {
		seconds, err := strconv.ParseUint(word, 10, 32)
		return float64(seconds), err
	}
	return strconv.ParseFloat(word, 64)
}

const maxNoopSeconds = 10800

func setBool(at *bool, word string) mcbp.Status {
	switch word {
	case "true":
		*at = true
	case "false":
		*at = false
	default:
		return mcbp.StatusInvalid
	}
	return mcbp.StatusSuccess
}

func (p *producer) settle() {}

// shut detaches every stream without a STREAM_END.
func (p *producer) shut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dead = true
	for _, s := range p.streams {
		s.abandon()
		s.vb.removeStream(s)
	}
	clear(p.streams)
}

// stream returns the stream of vb, or nil if there is none or its end has been sent.
func (p *producer) stream(vb uint16) *activeStream {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.streams[vb]
}

// statStreams reports the flags with which each stream was requested.
func (p *producer) statStreams(s stats, prefix string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, vb := range slices.Sorted(maps.Keys(p.streams)) {
		s.addUint(fmt.Sprintf("%s%d_flags", prefix, vb), uint64(p.streams[vb].request.Flags))
	}
}

func (p *producer) streamCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.streams)
}

// readyList is the queue of a producer's streams that may have something to send. Its lock is
// innermost: streams are added while their vbucket is locked.
type readyList struct {
	mu   sync.Mutex
	list []*activeStream
	head int
}

func (r *readyList) push(s *activeStream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = append(r.list, s)
}

func (r *readyList) len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.list) - r.head
}

// pop removes and returns the first stream in the list. It returns nil if the list is empty.
func (r *readyList) pop() *activeStream {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.head == len(r.list) {
		return nil
	}
	s := r.list[r.head]
	r.list[r.head] = nil
	r.head++
	switch {
	case r.head == len(r.list):
		r.list, r.head = r.list[:0], 0
	case r.head > len(r.list)/2:
		n := copy(r.list, r.list[r.head:])
		clear(r.list[n:])
		r.list, r.head = r.list[:n], 0
	}
	return s
}
