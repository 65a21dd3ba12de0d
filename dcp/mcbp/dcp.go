package mcbp

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
)

// Open turns a connection into a DCP connection.
type Open struct {
	Opaque Opaque
	// Name is the connection's name, 1 to [MaxConnectionNameLen] bytes.
	Name string
	// Flags are OpenFlag values. [OpenFlagProducer] makes the receiver the producer.
	Flags uint32
	// Sequence is a value that some clients send in the reserved bytes. Engines ignore it.
	Sequence uint32
	// ConsumerName is the node name that a consumer sends in the JSON value; if empty,
	// no value is sent.
	ConsumerName string
	// Value is the received JSON value, which includes ConsumerName. It aliases the parsed frame.
	// If it is not empty, Append sends it as it is.
	Value []byte
}

var openShape = shape{
	opcode: OpDCPOpen, scope: ofConnection, extras: []int{8}, key: required, value: optional, datatype: DatatypeJSON,
}

// openValue is the JSON value of an OPEN.
type openValue struct {
	ConsumerName string `json:"consumer_name"`
}

// ParseOpen decodes an OPEN. A value must be marked as JSON by its datatype. Flags are not checked.
func ParseOpen(f Frame) (Open, error) {
	if err := openShape.check(f); err != nil {
		return Open{}, err
	}
	if err := checkJSON(f); err != nil {
		return Open{}, err
	}
	if n := f.KeyLen(); n > MaxConnectionNameLen {
		return Open{}, badLayout(f, "name of %d bytes, not 1 to %d", n, MaxConnectionNameLen)
	}
	m := Open{
		Opaque: f.Opaque(), Name: string(f.Key()),
		Sequence: binary.BigEndian.Uint32(f.Extras()), Flags: binary.BigEndian.Uint32(f.Extras()[4:]),
	}
	if len(f.Value()) == 0 {
		return m, nil
	}
	var v openValue
	if err := json.Unmarshal(f.Value(), &v); err != nil {
		return Open{}, badLayout(f, "value is not the JSON of an OPEN")
	}
	m.ConsumerName, m.Value = v.ConsumerName, f.Value()
	return m, nil
}

// Append appends the encoding of m to b. If Append generates the JSON value, it puts a space after
// the colon, as cluster managers do.
func (m Open) Append(b []byte) []byte {
	var extras [8]byte
	binary.BigEndian.PutUint32(extras[:], m.Sequence)
	binary.BigEndian.PutUint32(extras[4:], m.Flags)
	p := Packet{Opcode: OpDCPOpen, Opaque: m.Opaque, Extras: extras[:], Key: []byte(m.Name)}
	switch {
	case len(m.Value) > 0:
		p.Datatype, p.Value = DatatypeJSON, m.Value
	case m.ConsumerName != "":
		name, err := json.Marshal(m.ConsumerName)
		if err != nil {
			panic(err) // a string can always be encoded
		}
		p.Datatype = DatatypeJSON
		p.Value = append(append([]byte(`{"consumer_name": `), name...), '}')
	}
	return p.Append(b)
}

// BufferAck tells a producer how many bytes the consumer has processed since the previous
// BufferAck. It has no answer.
type BufferAck struct {
	Opaque Opaque
	Bytes  uint32
}

var bufferAckShape = shape{opcode: OpDCPBufferAck, scope: ofConnection, extras: []int{4}}

// ParseBufferAck decodes a BUFFER_ACK.
func ParseBufferAck(f Frame) (BufferAck, error) {
	if err := bufferAckShape.check(f); err != nil {
		return BufferAck{}, err
	}
	return BufferAck{Opaque: f.Opaque(), Bytes: binary.BigEndian.Uint32(f.Extras())}, nil
}

// Append appends the encoding of m to b.
func (m BufferAck) Append(b []byte) []byte {
	var extras [4]byte
	binary.BigEndian.PutUint32(extras[:], m.Bytes)
	return (&Packet{Opcode: OpDCPBufferAck, Opaque: m.Opaque, Extras: extras[:]}).Append(b)
}

// FlowControlCost returns the number of bytes that f counts for in flow control: the producer adds
// them to its outstanding bytes, and the consumer acknowledges them. The cost is the size of the
// frame, except that it is 0 for responses, CONTROL and NOOP, and the size plus 2 for a PREPARE.
// Both ends must count exactly the same way. f must be a frame from a producer to a consumer.
func FlowControlCost(f Frame) uint32 {
	if f.IsResponse() {
		return 0
	}
	size := HeaderLen + f.BodyLen()
	switch f.Opcode() {
	case OpDCPNoop, OpDCPControl:
		return 0
	case OpDCPPrepare:
		return size + 2
	}
	return size
}

// Control sets a property of a DCP connection.
type Control struct {
	Opaque     Opaque
	Key, Value string
}

var controlShape = shape{opcode: OpDCPControl, scope: ofConnection, extras: noExtras, key: required, value: optional}

// ParseControl decodes a CONTROL. An empty key is an error; whether an empty value is valid depends
// on the key.
func ParseControl(f Frame) (Control, error) {
	if err := controlShape.check(f); err != nil {
		return Control{}, err
	}
	return Control{Opaque: f.Opaque(), Key: string(f.Key()), Value: string(f.Value())}, nil
}

// Append appends the encoding of m to b.
func (m Control) Append(b []byte) []byte {
	return (&Packet{Opcode: OpDCPControl, Opaque: m.Opaque, Key: []byte(m.Key), Value: []byte(m.Value)}).Append(b)
}

// Noop asks a consumer whether it is alive. The consumer must answer at once, with a bare header
// and the same opaque.
type Noop struct{ Opaque Opaque }

var noopShape = shape{opcode: OpDCPNoop, scope: ofConnection, extras: noExtras}

// ParseNoop decodes a DCP NOOP.
func ParseNoop(f Frame) (Noop, error) {
	if err := noopShape.check(f); err != nil {
		return Noop{}, err
	}
	return Noop{Opaque: f.Opaque()}, nil
}

// Append appends the encoding of m to b.
func (m Noop) Append(b []byte) []byte {
	return (&Packet{Opcode: OpDCPNoop, Opaque: m.Opaque}).Append(b)
}

// SeqnoMessage is a frame whose extras are a single seqno: SEQNO_ADVANCED or SEQNO_ACKNOWLEDGED.
type SeqnoMessage struct {
	Opcode  Opcode
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	Seqno    uint64
}

var (
	seqnoAdvancedShape     = shape{opcode: OpDCPSeqnoAdvanced, scope: ofStream, extras: []int{8}}
	seqnoAcknowledgedShape = shape{opcode: OpDCPSeqnoAcknowledged, scope: ofStream, extras: []int{8}}
)

// ParseSeqnoMessage decodes a SEQNO_ADVANCED or a SEQNO_ACKNOWLEDGED.
func ParseSeqnoMessage(f Frame) (SeqnoMessage, error) {
	s := &seqnoAdvancedShape
	if f.Opcode() == OpDCPSeqnoAcknowledged {
		s = &seqnoAcknowledgedShape
	}
	if err := s.check(f); err != nil {
		return SeqnoMessage{}, err
	}
	return SeqnoMessage{
		Opcode: f.Opcode(), VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f),
		Seqno: binary.BigEndian.Uint64(f.Extras()),
	}, nil
}

// Append appends the encoding of m to b.
func (m SeqnoMessage) Append(b []byte) []byte {
	var extras [8]byte
	binary.BigEndian.PutUint64(extras[:], m.Seqno)
	return (&Packet{Opcode: m.Opcode, VBucket: m.VBucket, Opaque: m.Opaque, Extras: extras[:]}).appendInStream(b, m.StreamID)
}

// AddStream asks a consumer to open a stream for a vbucket.
type AddStream struct {
	VBucket uint16
	Opaque  Opaque
	// Flags are StreamFlag values, which the consumer copies into its STREAM_REQ.
	Flags uint32
}

var addStreamShape = shape{opcode: OpDCPAddStream, extras: []int{4}}

// ParseAddStream decodes an ADD_STREAM.
func ParseAddStream(f Frame) (AddStream, error) {
	if err := addStreamShape.check(f); err != nil {
		return AddStream{}, err
	}
	return AddStream{VBucket: f.VBucket(), Opaque: f.Opaque(), Flags: binary.BigEndian.Uint32(f.Extras())}, nil
}

// Append appends the encoding of m to b.
func (m AddStream) Append(b []byte) []byte {
	var extras [4]byte
	binary.BigEndian.PutUint32(extras[:], m.Flags)
	return (&Packet{Opcode: OpDCPAddStream, VBucket: m.VBucket, Opaque: m.Opaque, Extras: extras[:]}).Append(b)
}

// AddStreamAnswer is the consumer's answer to an ADD_STREAM. It is sent once the consumer's
// STREAM_REQ has been answered, or at once if the consumer refuses.
type AddStreamAnswer struct {
	Opaque Opaque
	Status Status
	// Requested means that a STREAM_REQ was sent; otherwise the answer has no extras.
	Requested bool
	// Stream is the counter from which the consumer derived the stream's opaque. Never compare it
	// with the opaque in the stream's frames: this field is in network byte order, but the opaque
	// is not.
	Stream uint32
	// Text is the engine's optional explanation of a refusal. It aliases the parsed frame.
	Text Text
}

var addStreamAnswerShape = shape{
	opcode: OpDCPAddStream, response: true, extras: []int{0, 4}, value: optional, datatype: datatypeAny,
}

// ParseAddStreamAnswer decodes the answer to an ADD_STREAM. A successful answer must
// identify the stream.
func ParseAddStreamAnswer(f Frame) (AddStreamAnswer, error) {
	if err := addStreamAnswerShape.check(f); err != nil {
		return AddStreamAnswer{}, err
	}
	text, err := textOf(f)
	if err != nil {
		return AddStreamAnswer{}, err
	}
	m := AddStreamAnswer{Opaque: f.Opaque(), Status: f.Status(), Requested: f.ExtrasLen() == 4, Text: text}
	if m.Status == StatusSuccess && !m.Requested {
		return AddStreamAnswer{}, badLayout(f, "success without a stream's opaque")
	}
	if m.Requested {
		m.Stream = binary.BigEndian.Uint32(f.Extras())
	}
	return m, nil
}

// Append appends the encoding of m to b.
func (m AddStreamAnswer) Append(b []byte) []byte {
	p := m.Text.answer(OpDCPAddStream, m.Opaque, m.Status)
	var extras [4]byte
	if m.Requested {
		binary.BigEndian.PutUint32(extras[:], m.Stream)
		p.Extras = extras[:]
	}
	return p.Append(b)
}

// CloseStream asks either end to close a stream. The answer is a bare header.
type CloseStream struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
}

var closeStreamShape = shape{opcode: OpDCPCloseStream, scope: ofStream, extras: noExtras}

// ParseCloseStream decodes a CLOSE_STREAM.
func ParseCloseStream(f Frame) (CloseStream, error) {
	if err := closeStreamShape.check(f); err != nil {
		return CloseStream{}, err
	}
	return CloseStream{VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f)}, nil
}

// Append appends the encoding of m to b.
func (m CloseStream) Append(b []byte) []byte {
	return (&Packet{Opcode: OpDCPCloseStream, VBucket: m.VBucket, Opaque: m.Opaque}).appendInStream(b, m.StreamID)
}

// StreamRequest asks a producer for the changes of a vbucket. Its opaque identifies the
// stream from now on.
type StreamRequest struct {
	VBucket uint16
	Opaque  Opaque
	// Flags are StreamFlag values.
	Flags uint32
	// Start is the last seqno that the consumer has. End is the last seqno that it wants;
	// replication uses [EndSeqnoForever].
	Start, End uint64
	// VBUUID is the failover log entry that Start belongs to; 0 starts from scratch.
	VBUUID uint64
	// SnapStart and SnapEnd are the snapshot that contains Start.
	SnapStart, SnapEnd uint64
	// Value is an optional JSON filter, which is not decoded. It aliases the parsed frame.
	Value []byte
	// Unmarked means that there is a value but its datatype is not JSON. Some clients send that,
	// and engines accept it.
	Unmarked bool
}

var streamRequestShape = shape{opcode: OpDCPStreamReq, extras: []int{48}, value: optional, datatype: DatatypeJSON}

// ParseStreamRequest decodes a STREAM_REQ. The order of the seqnos is not checked; the producer
// does that.
func ParseStreamRequest(f Frame) (StreamRequest, error) {
	if err := streamRequestShape.check(f); err != nil {
		return StreamRequest{}, err
	}
	x := f.Extras()
	if reserved := binary.BigEndian.Uint32(x[4:]); reserved != 0 {
		return StreamRequest{}, badLayout(f, "%#08x in the reserved bytes", reserved)
	}
	marked, n := f.Datatype() == DatatypeJSON, len(f.Value())
	if marked && n == 0 {
		return StreamRequest{}, badLayout(f, "no value with datatype %v", f.Datatype())
	}
	return StreamRequest{
		VBucket:   f.VBucket(),
		Opaque:    f.Opaque(),
		Flags:     binary.BigEndian.Uint32(x),
		Start:     binary.BigEndian.Uint64(x[8:]),
		End:       binary.BigEndian.Uint64(x[16:]),
		VBUUID:    binary.BigEndian.Uint64(x[24:]),
		SnapStart: binary.BigEndian.Uint64(x[32:]),
		SnapEnd:   binary.BigEndian.Uint64(x[40:]),
		Value:     f.Value(),
		Unmarked:  n > 0 && !marked,
	}, nil
}

// Append appends the encoding of m to b. A value is sent with datatype JSON, unless
// Unmarked is set.
func (m StreamRequest) Append(b []byte) []byte {
	var x [48]byte
	binary.BigEndian.PutUint32(x[:], m.Flags)
	binary.BigEndian.PutUint64(x[8:], m.Start)
	binary.BigEndian.PutUint64(x[16:], m.End)
	binary.BigEndian.PutUint64(x[24:], m.VBUUID)
	binary.BigEndian.PutUint64(x[32:], m.SnapStart)
	binary.BigEndian.PutUint64(x[40:], m.SnapEnd)
	p := Packet{Opcode: OpDCPStreamReq, VBucket: m.VBucket, Opaque: m.Opaque, Extras: x[:], Value: m.Value}
	if len(m.Value) > 0 && !m.Unmarked {
		p.Datatype = DatatypeJSON
	}
	return p.Append(b)
}

// StreamRequestAnswer is the producer's answer to a STREAM_REQ. Status decides which of Log,
// Rollback and Text is used.
type StreamRequestAnswer struct {
	Opaque Opaque
	Status Status
	// Log is the producer's failover log. It is used if Status is [StatusSuccess].
	Log []FailoverEntry
	// Rollback is the seqno to roll back to. It is used if Status is [StatusRollback].
	Rollback uint64
	// Text is the engine's optional explanation of any other status. It aliases the parsed frame.
	Text Text
}

var streamRequestAnswerShape = shape{
	opcode: OpDCPStreamReq, response: true, extras: noExtras, value: optional, datatype: datatypeAny,
}

// ParseStreamRequestAnswer decodes the answer to a STREAM_REQ.
func ParseStreamRequestAnswer(f Frame) (StreamRequestAnswer, error) {
	if err := streamRequestAnswerShape.check(f); err != nil {
		return StreamRequestAnswer{}, err
	}
	m := StreamRequestAnswer{Opaque: f.Opaque(), Status: f.Status()}
	if m.Status != StatusSuccess && m.Status != StatusRollback {
		var err error
		m.Text, err = textOf(f)
		return m, err
	}
	if f.Datatype() != 0 {
		return StreamRequestAnswer{}, badLayout(f, "unexpected datatype %v", f.Datatype())
	}
	switch m.Status {
	case StatusSuccess:
		log, err := ParseFailoverLog(f.Value())
		if err != nil {
			return StreamRequestAnswer{}, badLayout(f, "%v", err)
		}
		m.Log = log
	case StatusRollback:
		if len(f.Value()) != 8 {
			return StreamRequestAnswer{}, badLayout(f, "rollback seqno of %d bytes, not 8", len(f.Value()))
		}
		m.Rollback = binary.BigEndian.Uint64(f.Value())
	}
	return m, nil
}

// Append appends the encoding of m to b.
func (m StreamRequestAnswer) Append(b []byte) []byte {
	p := Packet{Magic: MagicResponse, Opcode: OpDCPStreamReq, Opaque: m.Opaque, Status: m.Status}
	switch m.Status {
	case StatusSuccess:
		p.Value = AppendFailoverLog(nil, m.Log)
	case StatusRollback:
		p.Value = binary.BigEndian.AppendUint64(nil, m.Rollback)
	default:
		p.Datatype, p.Value = m.Text.Datatype, m.Text.Value
	}
	return p.Append(b)
}

// StreamEnd is a producer's last message on a stream. It has no answer.
type StreamEnd struct {
	VBucket uint16
	// Opaque is the stream's opaque, never the ADD_STREAM's.
	Opaque Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	Reason   EndReason
}

var streamEndShape = shape{opcode: OpDCPStreamEnd, scope: ofStream, extras: []int{4}}

// ParseStreamEnd decodes a STREAM_END. Unknown reasons are accepted: they mean that the stream
// failed, not that the frame is malformed.
func ParseStreamEnd(f Frame) (StreamEnd, error) {
	if err := streamEndShape.check(f); err != nil {
		return StreamEnd{}, err
	}
	return StreamEnd{
		VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f), Reason: EndReason(binary.BigEndian.Uint32(f.Extras())),
	}, nil
}

// Append appends the encoding of m to b.
func (m StreamEnd) Append(b []byte) []byte {
	var extras [4]byte
	binary.BigEndian.PutUint32(extras[:], uint32(m.Reason))
	return (&Packet{Opcode: OpDCPStreamEnd, VBucket: m.VBucket, Opaque: m.Opaque, Extras: extras[:]}).appendInStream(b, m.StreamID)
}

// SetVBucketState tells the consumer of a takeover stream the new state of its vbucket. It is
// always answered, with the same opaque.
type SetVBucketState struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	State    VBucketState
	// Value is an optional JSON value, which is not decoded. It aliases the parsed frame.
	Value []byte
}

var setVBucketStateShape = shape{
	opcode: OpDCPSetVBucketState, scope: ofStream, extras: []int{1}, value: optional, datatype: DatatypeJSON,
}

// ParseSetVBucketState decodes a SET_VBUCKET_STATE. Unknown states are an error, and so is a value
// that is not marked as JSON.
func ParseSetVBucketState(f Frame) (SetVBucketState, error) {
	if err := setVBucketStateShape.check(f); err != nil {
		return SetVBucketState{}, err
	}
	if err := checkJSON(f); err != nil {
		return SetVBucketState{}, err
	}
	state := VBucketState(f.Extras()[0])
	if state < VBucketActive || state > VBucketDead {
		return SetVBucketState{}, badLayout(f, "unknown state %d", byte(state))
	}
	return SetVBucketState{
		VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f), State: state, Value: f.Value(),
	}, nil
}

// Append appends the encoding of m to b. A value is sent with datatype JSON.
func (m SetVBucketState) Append(b []byte) []byte {
	extras := [1]byte{byte(m.State)}
	p := Packet{Opcode: OpDCPSetVBucketState, VBucket: m.VBucket, Opaque: m.Opaque, Extras: extras[:], Value: m.Value}
	if len(m.Value) > 0 {
		p.Datatype = DatatypeJSON
	}
	return p.appendInStream(b, m.StreamID)
}

// MarkerVersion is the layout of a SNAPSHOT_MARKER.
type MarkerVersion uint8

// The marker layouts. V1 has all fields in the extras. The V2 layouts have only a version byte in
// the extras, and the fields in the value.
const (
	MarkerV1 MarkerVersion = iota
	MarkerV20
	MarkerV22
)

// Flags of a SNAPSHOT_MARKER.
const (
	SnapshotMemory     uint32 = 0x01
	SnapshotDisk       uint32 = 0x02
	SnapshotCheckpoint uint32 = 0x04
	// SnapshotAck asks the consumer to answer the marker once it has the whole snapshot.
	SnapshotAck        uint32 = 0x08
	SnapshotHistory    uint32 = 0x10
	SnapshotDuplicates uint32 = 0x20
)

// SnapshotMarker starts a snapshot, which contains the messages up to the next marker.
type SnapshotMarker struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	Version  MarkerVersion
	// Start and End are the first and last seqno of the snapshot, both inclusive.
	Start, End uint64
	Flags      uint32
	// MaxVisible and HighCompleted are sent by all V2 layouts. Purge and HighPrepared are sent only
	// by [MarkerV22].
	MaxVisible, HighCompleted, Purge, HighPrepared uint64
}

const (
	markerV1Extras  = 20
	markerV20Value  = 36
	markerV22Value  = 52
	markerV20OnWire = 0x00
	markerV22OnWire = 0x02
)

var snapshotMarkerShape = shape{opcode: OpDCPSnapshotMarker, scope: ofStream, extras: []int{1, markerV1Extras}, value: optional}

// ParseSnapshotMarker decodes a SNAPSHOT_MARKER of any of the three layouts.
func ParseSnapshotMarker(f Frame) (SnapshotMarker, error) {
	if err := snapshotMarkerShape.check(f); err != nil {
		return SnapshotMarker{}, err
	}
	m := SnapshotMarker{VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f)}
	var want int
	body := f.Value()
	switch {
	case f.ExtrasLen() == markerV1Extras:
		body = f.Extras()
		if len(f.Value()) != 0 {
			return SnapshotMarker{}, badLayout(f, "value of %d bytes in layout V1", len(f.Value()))
		}
		want = markerV1Extras
	case f.Extras()[0] == markerV20OnWire:
		m.Version, want = MarkerV20, markerV20Value
	case f.Extras()[0] == markerV22OnWire:
		m.Version, want = MarkerV22, markerV22Value
	default:
		return SnapshotMarker{}, badLayout(f, "unknown marker version %#02x", f.Extras()[0])
	}
	if len(body) != want {
		return SnapshotMarker{}, badLayout(f, "marker of %d bytes, not %d", len(body), want)
	}
	m.Start = binary.BigEndian.Uint64(body)
	m.End = binary.BigEndian.Uint64(body[8:])
	m.Flags = binary.BigEndian.Uint32(body[16:])
	if m.Version >= MarkerV20 {
		m.MaxVisible = binary.BigEndian.Uint64(body[20:])
		m.HighCompleted = binary.BigEndian.Uint64(body[28:])
	}
	if m.Version >= MarkerV22 {
		m.Purge = binary.BigEndian.Uint64(body[36:])
		m.HighPrepared = binary.BigEndian.Uint64(body[44:])
	}
	return m, nil
}

// Append appends the encoding of m to b.
func (m SnapshotMarker) Append(b []byte) []byte {
	var body [markerV22Value]byte
	binary.BigEndian.PutUint64(body[:], m.Start)
	binary.BigEndian.PutUint64(body[8:], m.End)
	binary.BigEndian.PutUint32(body[16:], m.Flags)
	binary.BigEndian.PutUint64(body[20:], m.MaxVisible)
	binary.BigEndian.PutUint64(body[28:], m.HighCompleted)
	binary.BigEndian.PutUint64(body[36:], m.Purge)
	binary.BigEndian.PutUint64(body[44:], m.HighPrepared)

	p := Packet{Opcode: OpDCPSnapshotMarker, VBucket: m.VBucket, Opaque: m.Opaque}
	var version [1]byte
	switch m.Version {
	case MarkerV1:
		p.Extras = body[:markerV1Extras]
		return p.appendInStream(b, m.StreamID)
	case MarkerV20:
		version[0], p.Value = markerV20OnWire, body[:markerV20Value]
	default:
		version[0], p.Value = markerV22OnWire, body[:]
	}
	p.Extras = version[:]
	return p.appendInStream(b, m.StreamID)
}

// OSOPhase is the start or the end of an OSO snapshot.
type OSOPhase uint32

// The phases.
const (
	OSOStart OSOPhase = 1
	OSOEnd   OSOPhase = 2
)

// OSOSnapshot marks the start or end of an out-of-sequence-order (OSO) snapshot, whose documents
// are not sorted by seqno. If the connection breaks in the middle of one, the consumer must resume
// from the highest seqno that it had before the snapshot began.
type OSOSnapshot struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	Phase    OSOPhase
}

var osoSnapshotShape = shape{opcode: OpDCPOSOSnapshot, scope: ofStream, extras: []int{4}}

// ParseOSOSnapshot decodes an OSO_SNAPSHOT. An unknown phase is an error.
func ParseOSOSnapshot(f Frame) (OSOSnapshot, error) {
	if err := osoSnapshotShape.check(f); err != nil {
		return OSOSnapshot{}, err
	}
	phase := OSOPhase(binary.BigEndian.Uint32(f.Extras()))
	if phase != OSOStart && phase != OSOEnd {
		return OSOSnapshot{}, badLayout(f, "unknown phase %d", uint32(phase))
	}
	return OSOSnapshot{VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f), Phase: phase}, nil
}

// Append appends the encoding of m to b.
func (m OSOSnapshot) Append(b []byte) []byte {
	var extras [4]byte
	binary.BigEndian.PutUint32(extras[:], uint32(m.Phase))
	p := Packet{Opcode: OpDCPOSOSnapshot, VBucket: m.VBucket, Opaque: m.Opaque, Extras: extras[:]}
	return p.appendInStream(b, m.StreamID)
}

// Mutation carries a new version of a document. Key and Value alias the parsed frame. The key
// includes the collection id if collections were negotiated.
type Mutation struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID   uint16
	Datatype   Datatype
	CAS        uint64
	BySeqno    uint64
	RevSeqno   uint64
	Flags      uint32
	Expiration uint32
	LockTime   uint32
	NRU        uint8
	Key, Value []byte
}

var mutationShape = shape{
	opcode: OpDCPMutation, scope: ofStream, extras: []int{31}, key: required, value: optional, datatype: datatypeAny, cas: true,
}

// ParseMutation decodes a MUTATION. Extended metadata is an error; no current engine sends it.
func ParseMutation(f Frame) (Mutation, error) {
	if err := mutationShape.check(f); err != nil {
		return Mutation{}, err
	}
	x := f.Extras()
	if n := binary.BigEndian.Uint16(x[28:]); n != 0 {
		return Mutation{}, badLayout(f, "%d bytes of extended metadata", n)
	}
	return Mutation{
		VBucket:    f.VBucket(),
		Opaque:     f.Opaque(),
		StreamID:   streamID(f),
		Datatype:   f.Datatype(),
		CAS:        f.CAS(),
		BySeqno:    binary.BigEndian.Uint64(x),
		RevSeqno:   binary.BigEndian.Uint64(x[8:]),
		Flags:      binary.BigEndian.Uint32(x[16:]),
		Expiration: binary.BigEndian.Uint32(x[20:]),
		LockTime:   binary.BigEndian.Uint32(x[24:]),
		NRU:        x[30],
		Key:        f.Key(),
		Value:      f.Value(),
	}, nil
}

// Append appends the encoding of m to b.
func (m *Mutation) Append(b []byte) []byte {
	var x [31]byte
	binary.BigEndian.PutUint64(x[:], m.BySeqno)
	binary.BigEndian.PutUint64(x[8:], m.RevSeqno)
	binary.BigEndian.PutUint32(x[16:], m.Flags)
	binary.BigEndian.PutUint32(x[20:], m.Expiration)
	binary.BigEndian.PutUint32(x[24:], m.LockTime)
	x[30] = m.NRU
	p := Packet{
		Opcode: OpDCPMutation, Datatype: m.Datatype, VBucket: m.VBucket, Opaque: m.Opaque, CAS: m.CAS,
		Extras: x[:], Key: m.Key, Value: m.Value,
	}
	return p.appendInStream(b, m.StreamID)
}

// DeletionVersion is the layout of a DELETION.
type DeletionVersion uint8

// The layouts. V2 is used if DCP_OPEN had [OpenFlagDeleteTimes]. An EXPIRATION has its own opcode,
// but the same content as a deletion.
const (
	DeletionV1 DeletionVersion = iota
	DeletionV2
	DeletionByExpiry
)

// Deletion reports that a document was deleted or has expired. Key and Value alias the parsed
// frame. The value, if any, holds only extended attributes.
type Deletion struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID   uint16
	Version    DeletionVersion
	Datatype   Datatype
	CAS        uint64
	BySeqno    uint64
	RevSeqno   uint64
	DeleteTime uint32
	Key, Value []byte
}

var (
	deletionShape = shape{
		opcode: OpDCPDeletion, scope: ofStream, extras: []int{18, 21}, key: required, value: optional, datatype: datatypeAny, cas: true,
	}
	expirationShape = shape{
		opcode: OpDCPExpiration, scope: ofStream, extras: []int{20}, key: required, value: optional, datatype: datatypeAny, cas: true,
	}
)

// ParseDeletion decodes a DELETION in either layout, or an EXPIRATION.
func ParseDeletion(f Frame) (Deletion, error) {
	s, version := &deletionShape, DeletionV1
	if f.Opcode() == OpDCPExpiration {
		s, version = &expirationShape, DeletionByExpiry
	} else if f.ExtrasLen() == 21 {
		version = DeletionV2
	}
	if err := s.check(f); err != nil {
		return Deletion{}, err
	}
	x := f.Extras()
	m := Deletion{
		VBucket:  f.VBucket(),
		Opaque:   f.Opaque(),
		StreamID: streamID(f),
		Version:  version,
		Datatype: f.Datatype(),
		CAS:      f.CAS(),
		BySeqno:  binary.BigEndian.Uint64(x),
		RevSeqno: binary.BigEndian.Uint64(x[8:]),
		Key:      f.Key(),
		Value:    f.Value(),
	}
	if version == DeletionV1 {
		if n := binary.BigEndian.Uint16(x[16:]); n != 0 {
			return Deletion{}, badLayout(f, "%d bytes of extended metadata", n)
		}
		return m, nil
	}
	m.DeleteTime = binary.BigEndian.Uint32(x[16:])
	if version == DeletionV2 && x[20] != 0 {
		return Deletion{}, badLayout(f, "%#02x in the unused byte", x[20])
	}
	return m, nil
}

// Append appends the encoding of m to b.
func (m *Deletion) Append(b []byte) []byte {
	var x [21]byte
	binary.BigEndian.PutUint64(x[:], m.BySeqno)
	binary.BigEndian.PutUint64(x[8:], m.RevSeqno)
	p := Packet{
		Opcode: OpDCPDeletion, Datatype: m.Datatype, VBucket: m.VBucket, Opaque: m.Opaque, CAS: m.CAS,
		Key: m.Key, Value: m.Value,
	}
	switch m.Version {
	case DeletionV1:
		p.Extras = x[:18]
	case DeletionV2:
		binary.BigEndian.PutUint32(x[16:], m.DeleteTime)
		p.Extras = x[:]
	default:
		binary.BigEndian.PutUint32(x[16:], m.DeleteTime)
		p.Opcode, p.Extras = OpDCPExpiration, x[:20]
	}
	return p.appendInStream(b, m.StreamID)
}

// Prepare carries a durable write that is neither committed nor aborted yet. Key and Value alias
// the parsed frame. In flow control it counts two bytes more than its size; see [FlowControlCost].
type Prepare struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID   uint16
	Datatype   Datatype
	CAS        uint64
	BySeqno    uint64
	RevSeqno   uint64
	Flags      uint32
	Expiration uint32
	LockTime   uint32
	NRU        uint8
	// Deleted means that the write is a deletion.
	Deleted    bool
	Level      DurabilityLevel
	Key, Value []byte
}

var prepareShape = shape{
	opcode: OpDCPPrepare, scope: ofStream, extras: []int{31}, key: required, value: optional, datatype: datatypeAny, cas: true,
}

// ParsePrepare decodes a PREPARE. An unknown durability level is an error.
func ParsePrepare(f Frame) (Prepare, error) {
	if err := prepareShape.check(f); err != nil {
		return Prepare{}, err
	}
	x := f.Extras()
	if x[29] > 1 {
		return Prepare{}, badLayout(f, "deleted flag is %d, must be 0 or 1", x[29])
	}
	level := DurabilityLevel(x[30])
	if !level.isKnown() {
		return Prepare{}, badLayout(f, "unknown durability level %d", x[30])
	}
	return Prepare{
		VBucket:    f.VBucket(),
		Opaque:     f.Opaque(),
		StreamID:   streamID(f),
		Datatype:   f.Datatype(),
		CAS:        f.CAS(),
		BySeqno:    binary.BigEndian.Uint64(x),
		RevSeqno:   binary.BigEndian.Uint64(x[8:]),
		Flags:      binary.BigEndian.Uint32(x[16:]),
		Expiration: binary.BigEndian.Uint32(x[20:]),
		LockTime:   binary.BigEndian.Uint32(x[24:]),
		NRU:        x[28],
		Deleted:    x[29] == 1,
		Level:      level,
		Key:        f.Key(),
		Value:      f.Value(),
	}, nil
}

// Append appends the encoding of m to b.
func (m *Prepare) Append(b []byte) []byte {
	var x [31]byte
	binary.BigEndian.PutUint64(x[:], m.BySeqno)
	binary.BigEndian.PutUint64(x[8:], m.RevSeqno)
	binary.BigEndian.PutUint32(x[16:], m.Flags)
	binary.BigEndian.PutUint32(x[20:], m.Expiration)
	binary.BigEndian.PutUint32(x[24:], m.LockTime)
	x[28], x[30] = m.NRU, byte(m.Level)
	if m.Deleted {
		x[29] = 1
	}
	p := Packet{
		Opcode: OpDCPPrepare, Datatype: m.Datatype, VBucket: m.VBucket, Opaque: m.Opaque, CAS: m.CAS,
		Extras: x[:], Key: m.Key, Value: m.Value,
	}
	return p.appendInStream(b, m.StreamID)
}

// Completion is the COMMIT or ABORT of a prepared write. Key aliases the parsed frame.
type Completion struct {
	// Opcode is [OpDCPCommit] or [OpDCPAbort].
	Opcode  Opcode
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	CAS      uint64
	// Prepared is the seqno of the PREPARE, Seqno that of this message.
	Prepared, Seqno uint64
	Key             []byte
}

var (
	commitShape = shape{opcode: OpDCPCommit, scope: ofStream, extras: []int{16}, key: required, cas: true}
	abortShape  = shape{opcode: OpDCPAbort, scope: ofStream, extras: []int{16}, key: required, cas: true}
)

// ParseCompletion decodes a COMMIT or an ABORT.
func ParseCompletion(f Frame) (Completion, error) {
	s := &commitShape
	if f.Opcode() == OpDCPAbort {
		s = &abortShape
	}
	if err := s.check(f); err != nil {
		return Completion{}, err
	}
	x := f.Extras()
	return Completion{
		Opcode: f.Opcode(), VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f), CAS: f.CAS(),
		Prepared: binary.BigEndian.Uint64(x), Seqno: binary.BigEndian.Uint64(x[8:]), Key: f.Key(),
	}, nil
}

// Append appends the encoding of m to b.
func (m Completion) Append(b []byte) []byte {
	var x [16]byte
	binary.BigEndian.PutUint64(x[:], m.Prepared)
	binary.BigEndian.PutUint64(x[8:], m.Seqno)
	p := Packet{Opcode: m.Opcode, VBucket: m.VBucket, Opaque: m.Opaque, CAS: m.CAS, Extras: x[:], Key: m.Key}
	return p.appendInStream(b, m.StreamID)
}

// EventID is the type of a SYSTEM_EVENT.
type EventID uint32

// The events.
const (
	EventCollectionBegin  EventID = 0
	EventCollectionEnd    EventID = 1
	EventScopeCreate      EventID = 3
	EventScopeDrop        EventID = 4
	EventCollectionModify EventID = 5
)

var eventNames = map[EventID]string{
	EventCollectionBegin: "collection begins", EventCollectionEnd: "collection ends", EventScopeCreate: "scope created",
	EventScopeDrop: "scope dropped", EventCollectionModify: "collection modified",
}

// String describes the event.
func (e EventID) String() string {
	if name, ok := eventNames[e]; ok {
		return name
	}
	return fmt.Sprintf("event %d", uint32(e))
}

// Encodings of a SYSTEM_EVENT's value. The packed ones are decoded by [SystemEvent.Packed].
const (
	EventPackedV0    uint8 = 0
	EventPackedV1    uint8 = 1
	EventFlatBuffers uint8 = 2
)

// SystemEvent tells a consumer about a change of collections or scopes. Key and Value alias the
// parsed frame.
type SystemEvent struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	Datatype Datatype
	CAS      uint64
	BySeqno  uint64
	Event    EventID
	// Version is the encoding of Value.
	Version uint8
	// Key is the name of a new collection or scope.
	Key, Value []byte
}

var systemEventShape = shape{
	opcode: OpDCPSystemEvent, scope: ofStream, extras: []int{13}, key: optional, value: optional, datatype: datatypeAny, cas: true,
}

// packedLen is the length of a packed value in bytes, by event and version.
var packedLen = map[EventID][2]int{
	EventCollectionBegin: {16, 20},
	EventCollectionEnd:   {16, 0},
	EventScopeCreate:     {12, 0},
	EventScopeDrop:       {12, 0},
}

// ParseSystemEvent decodes a SYSTEM_EVENT. It rejects unknown events and versions, a packed value
// of the wrong length, and a name in an event that should have none.
func ParseSystemEvent(f Frame) (SystemEvent, error) {
	if err := systemEventShape.check(f); err != nil {
		return SystemEvent{}, err
	}
	x := f.Extras()
	m := SystemEvent{
		VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f), Datatype: f.Datatype(), CAS: f.CAS(),
		BySeqno: binary.BigEndian.Uint64(x), Event: EventID(binary.BigEndian.Uint32(x[8:])), Version: x[12],
		Key: f.Key(), Value: f.Value(),
	}
	if _, known := eventNames[m.Event]; !known || m.Version > EventFlatBuffers {
		return SystemEvent{}, badLayout(f, "%v, version %d", m.Event, m.Version)
	}
	if m.Version == EventFlatBuffers {
		return m, nil
	}
	if want := packedLen[m.Event][m.Version]; want == 0 || len(m.Value) != want {
		return SystemEvent{}, badLayout(f, "value of %d bytes for %v, version %d", len(m.Value), m.Event, m.Version)
	}
	named := m.Event == EventCollectionBegin || m.Event == EventScopeCreate
	if named != (len(m.Key) > 0) {
		return SystemEvent{}, badLayout(f, "name of %d bytes for %v", len(m.Key), m.Event)
	}
	return m, nil
}

// Append appends the encoding of m to b.
func (m *SystemEvent) Append(b []byte) []byte {
	var x [13]byte
	binary.BigEndian.PutUint64(x[:], m.BySeqno)
	binary.BigEndian.PutUint32(x[8:], uint32(m.Event))
	x[12] = m.Version
	p := Packet{
		Opcode: OpDCPSystemEvent, Datatype: m.Datatype, VBucket: m.VBucket, Opaque: m.Opaque, CAS: m.CAS,
		Extras: x[:], Key: m.Key, Value: m.Value,
	}
	return p.appendInStream(b, m.StreamID)
}

// PackedEvent is the decoded value of a [SystemEvent] that uses one of the packed encodings,
// [EventPackedV0] or [EventPackedV1]. Collection is 0 in scope events. MaxTTL, in seconds, is only
// sent by version 1.
type PackedEvent struct {
	Manifest   uint64
	Scope      uint32
	Collection uint32
	MaxTTL     uint32
}

// Packed decodes the value of a parsed event. ok is false if the value is encoded with FlatBuffers
// rather than packed.
func (m *SystemEvent) Packed() (e PackedEvent, ok bool) {
	if m.Version == EventFlatBuffers {
		return PackedEvent{}, false
	}
	v := m.Value
	e = PackedEvent{Manifest: binary.BigEndian.Uint64(v), Scope: binary.BigEndian.Uint32(v[8:])}
	if len(v) >= 16 {
		e.Collection = binary.BigEndian.Uint32(v[12:])
	}
	if len(v) >= 20 {
		e.MaxTTL = binary.BigEndian.Uint32(v[16:])
	}
	return e, true
}

// AppendPacked encodes e as the value of a SYSTEM_EVENT with the given event ID and version, and
// appends the result to b. It panics if there is no such encoding.
func (e PackedEvent) AppendPacked(b []byte, event EventID, version uint8) []byte {
	if version > EventPackedV1 || packedLen[event][version] == 0 {
		panic(fmt.Sprintf("mcbp: no packed encoding of %v, version %d", event, version))
	}
	var v [20]byte
	binary.BigEndian.PutUint64(v[:], e.Manifest)
	binary.BigEndian.PutUint32(v[8:], e.Scope)
	binary.BigEndian.PutUint32(v[12:], e.Collection)
	binary.BigEndian.PutUint32(v[16:], e.MaxTTL)
	return append(b, v[:packedLen[event][version]]...)
}

// CacheTransfer carries documents from the producer's cache, not ordered by seqno.
type CacheTransfer struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
	// Records is one or more encoded [CacheRecord]. It aliases the parsed frame.
	Records []byte
}

// CacheRecord is a document in a [CacheTransfer].
type CacheRecord struct {
	CAS        uint64
	BySeqno    uint64
	RevSeqno   uint64
	Flags      uint32
	Expiration uint32
	Datatype   Datatype
	Hint       uint8
	// Key includes the collection id. Value is empty if only key and metadata are sent.
	Key, Value []byte
}

const (
	cacheRecordHeader = 40
	minCacheKeyLen    = 2
)

var (
	cacheTransferShape    = shape{opcode: OpDCPCacheTransfer, scope: ofStream, extras: noExtras, value: required}
	cacheTransferEndShape = shape{opcode: OpDCPCacheTransferEnd, scope: ofStream, extras: noExtras}
)

// ParseCacheTransfer decodes a CACHE_TRANSFER. Every record must be complete.
func ParseCacheTransfer(f Frame) (CacheTransfer, error) {
	if err := cacheTransferShape.check(f); err != nil {
		return CacheTransfer{}, err
	}
	for rest := f.Value(); len(rest) > 0; {
		_, next, why := cutCacheRecord(rest)
		if why != "" {
			return CacheTransfer{}, badLayout(f, "%s, %d bytes before the end", why, len(rest))
		}
		rest = next
	}
	return CacheTransfer{VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f), Records: f.Value()}, nil
}

// Append appends the encoding of m to b.
func (m CacheTransfer) Append(b []byte) []byte {
	p := Packet{Opcode: OpDCPCacheTransfer, VBucket: m.VBucket, Opaque: m.Opaque, Value: m.Records}
	return p.appendInStream(b, m.StreamID)
}

// NextCacheRecord decodes the first record of a parsed [CacheTransfer], and returns that record and
// the bytes of the remaining records. records must not be empty.
func NextCacheRecord(records []byte) (r CacheRecord, rest []byte, err error) {
	r, rest, why := cutCacheRecord(records)
	if why != "" {
		return CacheRecord{}, records, fmt.Errorf("mcbp: bad cache record: %s", why)
	}
	return r, rest, nil
}

func cutCacheRecord(b []byte) (r CacheRecord, rest []byte, why string) {
	if len(b) < cacheRecordHeader {
		return CacheRecord{}, nil, "truncated record"
	}
	valueLen := uint64(binary.BigEndian.Uint32(b[24:]))
	keyLen := uint64(binary.BigEndian.Uint16(b[36:]))
	r = CacheRecord{
		CAS:        binary.BigEndian.Uint64(b),
		BySeqno:    binary.BigEndian.Uint64(b[8:]),
		RevSeqno:   binary.BigEndian.Uint64(b[16:]),
		Flags:      binary.BigEndian.Uint32(b[28:]),
		Expiration: binary.BigEndian.Uint32(b[32:]),
		Datatype:   Datatype(b[38]),
		Hint:       b[39],
	}
	rest = b[cacheRecordHeader:]
	switch {
	case keyLen < minCacheKeyLen:
		return CacheRecord{}, nil, fmt.Sprintf("record with a key of %d bytes", keyLen)
	case keyLen+valueLen > uint64(len(rest)):
		return CacheRecord{}, nil, fmt.Sprintf("record with a key of %d bytes and a value of %d", keyLen, valueLen)
	case r.Datatype&^datatypeAny != 0:
		return CacheRecord{}, nil, fmt.Sprintf("record of datatype %v", r.Datatype)
	}
	r.Key, rest = rest[:keyLen:keyLen], rest[keyLen:]
	r.Value, rest = rest[:valueLen:valueLen], rest[valueLen:]
	return r, rest, ""
}

// Append appends the encoding of the record to b.
func (r *CacheRecord) Append(b []byte) []byte {
	var h [cacheRecordHeader]byte
	binary.BigEndian.PutUint64(h[:], r.CAS)
	binary.BigEndian.PutUint64(h[8:], r.BySeqno)
	binary.BigEndian.PutUint64(h[16:], r.RevSeqno)
	binary.BigEndian.PutUint32(h[24:], uint32(len(r.Value)))
	binary.BigEndian.PutUint32(h[28:], r.Flags)
	binary.BigEndian.PutUint32(h[32:], r.Expiration)
	binary.BigEndian.PutUint16(h[36:], uint16(len(r.Key)))
	h[38], h[39] = byte(r.Datatype), r.Hint
	b = append(b, h[:]...)
	b = append(b, r.Key...)
	return append(b, r.Value...)
}

// CacheTransferEnd marks the end of a cache transfer. The stream continues with the documents that
// were not in the cache.
type CacheTransferEnd struct {
	VBucket uint16
	Opaque  Opaque
	// StreamID identifies one of several streams for the vbucket; 0 if there is only one.
	StreamID uint16
}

// ParseCacheTransferEnd decodes a CACHE_TRANSFER_END.
func ParseCacheTransferEnd(f Frame) (CacheTransferEnd, error) {
	if err := cacheTransferEndShape.check(f); err != nil {
		return CacheTransferEnd{}, err
	}
	return CacheTransferEnd{VBucket: f.VBucket(), Opaque: f.Opaque(), StreamID: streamID(f)}, nil
}

// Append appends the encoding of m to b.
func (m CacheTransferEnd) Append(b []byte) []byte {
	return (&Packet{Opcode: OpDCPCacheTransferEnd, VBucket: m.VBucket, Opaque: m.Opaque}).appendInStream(b, m.StreamID)
}
