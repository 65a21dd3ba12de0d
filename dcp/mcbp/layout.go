package mcbp

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
)

// LayoutError is a well-formed frame whose parts have the wrong lengths or values for its opcode.
// The byte stream is still intact, so the receiver may answer with [StatusInvalid] and continue.
type LayoutError struct {
	Header [HeaderLen]byte
	Why    string
}

func (e *LayoutError) Error() string {
	return fmt.Sprintf("bad layout of %v: %s (header %s)", Opcode(e.Header[1]), e.Why, hex.EncodeToString(e.Header[:]))
}

func badLayout(f Frame, format string, args ...any) error {
	e := &LayoutError{Why: fmt.Sprintf(format, args...)}
	copy(e.Header[:], f)
	return e
}

// presence says whether a part of a frame is forbidden, allowed or required.
type presence uint8

const (
	absent presence = iota
	optional
	required
)

func (p presence) allows(n int) bool {
	switch p {
	case absent:
		return n == 0
	case required:
		return n > 0
	}
	return true
}

func (p presence) String() string { return [...]string{"absent", "optional", "required"}[p] }

// scope is what the vbucket field of a request refers to.
type scope uint8

const (
	_ scope = iota // a vbucket, as in most requests
	// ofConnection means that the request concerns the connection or the node, so its vbucket field
	// must be 0.
	ofConnection
	// ofStream: the request is about a stream of the vbucket. If there are several streams, the
	// framing extras identify one.
	ofStream
)

// shape describes a valid request or response for one opcode: which parts it has, and how long its
// extras are. Decoders check a frame against its shape first, and can then index into it safely.
//
// If a decoder discards a field, the shape allows only one value for it. Encoding a decoded message
// thus reproduces the original bytes.
type shape struct {
	opcode     Opcode
	response   bool
	scope      scope
	extras     []int
	key, value presence
	// datatype has a bit set for each datatype flag that the frame may have.
	datatype Datatype
	cas      bool
}

func (s *shape) check(f Frame) error {
	if f.Opcode() != s.opcode || f.IsResponse() != s.response {
		return badLayout(f, "not a %v (response %t)", s.opcode, s.response)
	}
	if err := s.checkForm(f); err != nil {
		return err
	}
	if !slices.Contains(s.extras, f.ExtrasLen()) {
		return badLayout(f, "extras of %d bytes, not one of %v", f.ExtrasLen(), s.extras)
	}
	if !s.key.allows(f.KeyLen()) {
		return badLayout(f, "key of %d bytes, but it is %v", f.KeyLen(), s.key)
	}
	n := len(f.Value())
	if !s.value.allows(n) {
		return badLayout(f, "value of %d bytes, but it is %v", n, s.value)
	}
	if d := f.Datatype() &^ s.datatype; d != 0 {
		return badLayout(f, "unexpected datatype %v", d)
	}
	if f.CAS() != 0 && !s.cas {
		return badLayout(f, "unexpected CAS")
	}
	return nil
}

// checkForm checks the magic and the fields that depend on it.
func (s *shape) checkForm(f Frame) error {
	switch f.Magic() {
	case MagicResponse:
		return nil
	case MagicRequest:
		if s.scope == ofConnection && f.VBucket() != 0 {
			return badLayout(f, "unexpected vbucket %d", f.VBucket())
		}
		return nil
	case MagicFramingRequest:
		if s.scope != ofStream {
			break
		}
		x := f.FramingExtras()
		if len(x) != streamIDLen || x[0] != streamIDHeader || binary.BigEndian.Uint16(x[1:]) == 0 {
			return badLayout(f, "%d bytes of framing extras are not a stream id", len(x))
		}
		return nil
	}
	return badLayout(f, "magic %#02x", byte(f.Magic()))
}

// streamID returns the stream id in the framing extras of a checked frame; 0 if there is none.
func streamID(f Frame) uint16 {
	x := f.FramingExtras()
	if len(x) == 0 {
		return 0
	}
	return binary.BigEndian.Uint16(x[1:])
}

// checkJSON checks that f has the JSON datatype if and only if it has a value.
func checkJSON(f Frame) error {
	if marked := f.Datatype() == DatatypeJSON; marked != (len(f.Value()) > 0) {
		return badLayout(f, "value of %d bytes with datatype %v", len(f.Value()), f.Datatype())
	}
	return nil
}

var noExtras = []int{0}

// CheckLayout checks a whole frame against the layout of its opcode and direction. known is false
// if this package has no layout for the frame. That applies to most client document commands,
// file-based rebalance commands, new opcodes, server-initiated requests, and responses with framing
// extras. The error is a *[LayoutError].
func CheckLayout(f Frame) (known bool, err error) {
	switch f.Magic() {
	case MagicServerRequest, MagicServerResponse, MagicFramingResponse:
		return false, nil
	}
	if _, known, err := decode(f); known {
		return true, err
	}
	if f.IsResponse() {
		return answerRules.check(f)
	}
	return commandRules.check(f)
}

// rule is the layout of a command outside DCP, in one direction.
type rule struct {
	shape
	// content validates the frame beyond its lengths; it may be nil.
	content func(Frame) error
}

type rules map[Opcode]*rule

func (r rules) check(f Frame) (known bool, err error) {
	rule := r[f.Opcode()]
	if rule == nil {
		return false, nil
	}
	if err := rule.shape.check(f); err != nil {
		return true, err
	}
	if rule.content == nil {
		return true, nil
	}
	return true, rule.content(f)
}

// ruleBook indexes rules by opcode.
func ruleBook(list ...*rule) rules {
	r := make(rules, len(list))
	for _, rule := range list {
		r[rule.opcode] = rule
	}
	return r
}

var commandRules = ruleBook(
	&rule{shape{opcode: OpHello, scope: ofConnection, extras: noExtras, key: optional, value: optional}, checkHello},
	&rule{shape{opcode: OpSASLListMechs, scope: ofConnection, extras: noExtras}, nil},
	&rule{shape{opcode: OpSASLAuth, scope: ofConnection, extras: noExtras, key: required, value: optional}, nil},
	&rule{shape{opcode: OpSASLStep, scope: ofConnection, extras: noExtras, key: required, value: optional}, nil},
	&rule{shape{opcode: OpStat, extras: noExtras, key: optional, value: optional, datatype: DatatypeJSON}, checkJSON},
	&rule{shape{opcode: OpSetVBucket, extras: []int{1}, value: optional, datatype: DatatypeJSON}, checkSetVBucket},
	&rule{shape{opcode: OpGetVBucket, extras: noExtras}, nil},
	&rule{shape{opcode: OpDelVBucket, extras: noExtras, value: optional}, checkDelVBucket},
	&rule{shape{opcode: OpGetAllVBSeqnos, extras: []int{0, 4, 8}}, checkGetAllVBSeqnos},
	&rule{shape{opcode: OpSetParam, extras: []int{4}, key: required, value: required}, nil},
	&rule{shape{opcode: OpCreateBucket, scope: ofConnection, extras: noExtras, key: required, value: required}, nil},
	&rule{shape{opcode: OpSelectBucket, scope: ofConnection, extras: noExtras, key: required}, nil},
	&rule{shape{opcode: OpEnableTraffic, scope: ofConnection, extras: noExtras}, nil},
	&rule{shape{opcode: OpDisableTraffic, scope: ofConnection, extras: noExtras}, nil},
	&rule{shape{
		opcode: OpSetClusterConfig, scope: ofConnection, extras: []int{16}, key: optional, value: required, datatype: DatatypeJSON,
	}, nil},
	&rule{shape{opcode: OpGetClusterConfig, scope: ofConnection, extras: []int{0, 16}}, nil},
	&rule{shape{opcode: OpSeqnoPersistence, extras: []int{8}}, nil},
	&rule{shape{opcode: OpGetErrorMap, scope: ofConnection, extras: noExtras, value: required}, valueOf(2)},
)

// answerRules are the layouts of responses to commands outside DCP. A response's value is only
// checked if the command has succeeded. An error response may have any value, because that is just
// an explanation.
var answerRules = ruleBook(
	answerRule(OpHello, absent, valuesOf(featureLen)),
	answerRule(OpSASLListMechs, absent, anyValue),
	answerRule(OpSASLAuth, absent, anyValue),
	answerRule(OpSASLStep, absent, anyValue),
	answerRule(OpStat, optional, anyValue),
	answerRule(OpSetVBucket, absent, noValue),
	answerRule(OpGetVBucket, absent, valueOf(4)),
	answerRule(OpDelVBucket, absent, noValue),
	answerRule(OpGetAllVBSeqnos, absent, valuesOf(vbSeqnoLen)),
	answerRule(OpSetParam, absent, noValue),
	answerRule(OpCreateBucket, absent, noValue),
	answerRule(OpSelectBucket, absent, noValue),
	answerRule(OpEnableTraffic, absent, noValue),
	answerRule(OpDisableTraffic, absent, noValue),
	answerRule(OpSetClusterConfig, absent, noValue),
	answerRule(OpGetClusterConfig, absent, anyValue),
	answerRule(OpSeqnoPersistence, absent, noValue),
	answerRule(OpGetErrorMap, absent, anyValue),
)

func answerRule(op Opcode, key presence, success func(Frame) error) *rule {
	s := shape{opcode: op, response: true, extras: noExtras, key: key, value: optional, datatype: datatypeAny, cas: true}
	return &rule{s, func(f Frame) error {
		if f.Status() == StatusSuccess {
			return success(f)
		}
		return nil
	}}
}

func anyValue(Frame) error { return nil }

func noValue(f Frame) error {
	_, err := textOf(f)
	return err
}

// valueOf returns a check that a frame's value is n bytes long.
func valueOf(n int) func(Frame) error {
	return func(f Frame) error {
		if len(f.Value()) != n {
			return badLayout(f, "value of %d bytes, not %d", len(f.Value()), n)
		}
		return nil
	}
}

// valuesOf returns a check that a frame's value is a list of n-byte records.
func valuesOf(n int) func(Frame) error {
	return func(f Frame) error {
		if len(f.Value())%n != 0 {
			return badLayout(f, "value of %d bytes is not a list of %d-byte records", len(f.Value()), n)
		}
		return nil
	}
}

func checkHello(f Frame) error {
	if n := f.KeyLen(); n > MaxAgentNameLen {
		return badLayout(f, "agent name of %d bytes, more than %d", n, MaxAgentNameLen)
	}
	return valuesOf(featureLen)(f)
}

func checkSetVBucket(f Frame) error {
	if s := VBucketState(f.Extras()[0]); s < VBucketActive || s > VBucketDead {
		return badLayout(f, "unknown state %d", byte(s))
	}
	return checkJSON(f)
}

func checkDelVBucket(f Frame) error {
	if v := f.Value(); len(v) != 0 && string(v) != "async=0" {
		return badLayout(f, "value of %d bytes is not async=0", len(v))
	}
	return nil
}

func checkGetAllVBSeqnos(f Frame) error {
	if f.ExtrasLen() == 0 {
		return nil
	}
	if s := binary.BigEndian.Uint32(f.Extras()); s > uint32(VBucketDead) {
		return badLayout(f, "unknown state %d", s)
	}
	return nil
}

const (
	featureLen = 2
	vbSeqnoLen = 10
)

// AppendFeatures appends the value of a HELLO, or of its answer, to b.
func AppendFeatures(b []byte, features []Feature) []byte {
	for _, f := range features {
		b = binary.BigEndian.AppendUint16(b, uint16(f))
	}
	return b
}

// ParseFeatures decodes the value of a HELLO or its answer. Engines answer in their own order, so
// compare features as sets.
func ParseFeatures(value []byte) ([]Feature, error) {
	if len(value)%featureLen != 0 {
		return nil, fmt.Errorf("mcbp: feature list of %d bytes is not a list of %d-byte features", len(value), featureLen)
	}
	features := make([]Feature, 0, len(value)/featureLen)
	for ; len(value) > 0; value = value[featureLen:] {
		features = append(features, Feature(binary.BigEndian.Uint16(value)))
	}
	return features, nil
}

// VBSeqno is the high seqno of a vbucket in the answer of GET_ALL_VB_SEQNOS.
type VBSeqno struct {
	VBucket uint16
	Seqno   uint64
}

// AppendVBSeqnos appends the value of a GET_ALL_VB_SEQNOS answer to b.
func AppendVBSeqnos(b []byte, seqnos []VBSeqno) []byte {
	for _, s := range seqnos {
		b = binary.BigEndian.AppendUint16(b, s.VBucket)
		b = binary.BigEndian.AppendUint64(b, s.Seqno)
	}
	return b
}

// ParseVBSeqnos decodes the value of a GET_ALL_VB_SEQNOS answer.
func ParseVBSeqnos(value []byte) ([]VBSeqno, error) {
	if len(value)%vbSeqnoLen != 0 {
		return nil, fmt.Errorf("mcbp: vbucket seqnos of %d bytes are not a list of %d-byte records", len(value), vbSeqnoLen)
	}
	seqnos := make([]VBSeqno, 0, len(value)/vbSeqnoLen)
	for ; len(value) > 0; value = value[vbSeqnoLen:] {
		seqnos = append(seqnos, VBSeqno{VBucket: binary.BigEndian.Uint16(value), Seqno: binary.BigEndian.Uint64(value[2:])})
	}
	return seqnos, nil
}

// FailoverEntry is an entry of a vbucket's failover log: the branch of history identified by UUID
// starts after Seqno.
type FailoverEntry struct {
	UUID  uint64
	Seqno uint64
}

const failoverEntryLen = 16

// AppendFailoverLog appends the encoding of a log, newest entry first, to b, as in the answers of
// STREAM_REQ and GET_FAILOVER_LOG.
func AppendFailoverLog(b []byte, log []FailoverEntry) []byte {
	for _, e := range log {
		b = binary.BigEndian.AppendUint64(b, e.UUID)
		b = binary.BigEndian.AppendUint64(b, e.Seqno)
	}
	return b
}

// ParseFailoverLog decodes a failover log. Its length must be a multiple of 16 bytes;
// it may be empty.
func ParseFailoverLog(value []byte) ([]FailoverEntry, error) {
	if len(value)%failoverEntryLen != 0 {
		return nil, fmt.Errorf("mcbp: failover log of %d bytes is not a list of %d-byte entries", len(value), failoverEntryLen)
	}
	log := make([]FailoverEntry, 0, len(value)/failoverEntryLen)
	for ; len(value) > 0; value = value[failoverEntryLen:] {
		log = append(log, FailoverEntry{UUID: binary.BigEndian.Uint64(value), Seqno: binary.BigEndian.Uint64(value[8:])})
	}
	return log, nil
}

// FailoverLogRequest asks for a vbucket's failover log.
type FailoverLogRequest struct {
	// Opcode is [OpDCPGetFailoverLog] on a DCP connection, [OpGetFailoverLog] on others.
	Opcode  Opcode
	VBucket uint16
	Opaque  Opaque
}

var (
	failoverLogShape    = shape{opcode: OpGetFailoverLog, extras: noExtras}
	dcpFailoverLogShape = shape{opcode: OpDCPGetFailoverLog, extras: noExtras}
)

// ParseFailoverLogRequest decodes a GET_FAILOVER_LOG with either opcode.
func ParseFailoverLogRequest(f Frame) (FailoverLogRequest, error) {
	s := &failoverLogShape
	if f.Opcode() == OpDCPGetFailoverLog {
		s = &dcpFailoverLogShape
	}
	if err := s.check(f); err != nil {
		return FailoverLogRequest{}, err
	}
	return FailoverLogRequest{Opcode: f.Opcode(), VBucket: f.VBucket(), Opaque: f.Opaque()}, nil
}

// Append appends the encoding of m to b.
func (m FailoverLogRequest) Append(b []byte) []byte {
	return (&Packet{Opcode: m.Opcode, VBucket: m.VBucket, Opaque: m.Opaque}).Append(b)
}

// FailoverLogAnswer is the answer to a GET_FAILOVER_LOG. Log is set with [StatusSuccess], Text
// otherwise.
type FailoverLogAnswer struct {
	Opcode Opcode
	Opaque Opaque
	Status Status
	Log    []FailoverEntry
	// Text aliases the parsed frame.
	Text Text
}

// ParseFailoverLogAnswer decodes the answer to a GET_FAILOVER_LOG with either opcode.
func ParseFailoverLogAnswer(f Frame) (FailoverLogAnswer, error) {
	s := shape{opcode: OpGetFailoverLog, response: true, extras: noExtras, value: optional, datatype: datatypeAny}
	if f.Opcode() == OpDCPGetFailoverLog {
		s.opcode = OpDCPGetFailoverLog
	}
	if err := s.check(f); err != nil {
		return FailoverLogAnswer{}, err
	}
	m := FailoverLogAnswer{Opcode: f.Opcode(), Opaque: f.Opaque(), Status: f.Status()}
	if m.Status != StatusSuccess {
		var err error
		m.Text, err = textOf(f)
		return m, err
	}
	if f.Datatype() != 0 {
		return FailoverLogAnswer{}, badLayout(f, "unexpected datatype %v", f.Datatype())
	}
	log, err := ParseFailoverLog(f.Value())
	if err != nil {
		return FailoverLogAnswer{}, badLayout(f, "%v", err)
	}
	m.Log = log
	return m, nil
}

// Append appends the encoding of m to b.
func (m FailoverLogAnswer) Append(b []byte) []byte {
	p := m.Text.answer(m.Opcode, m.Opaque, m.Status)
	if m.Status == StatusSuccess {
		p.Datatype, p.Value = 0, AppendFailoverLog(nil, m.Log)
	}
	return p.Append(b)
}

// Text is the body that an engine sends with a status other than success: an explanation or, with
// [StatusNotMyVBucket], the cluster map. It is for information only.
type Text struct {
	Datatype Datatype
	Value    []byte
}

// textOf returns the text of an answer. A success has none.
func textOf(f Frame) (Text, error) {
	n, datatype := len(f.Value()), f.Datatype()
	switch {
	case n == 0 && datatype == 0:
		return Text{}, nil
	case n == 0:
		return Text{}, badLayout(f, "no value with datatype %v", datatype)
	case f.Status() == StatusSuccess:
		return Text{}, badLayout(f, "unexpected value of %d bytes in a successful response", n)
	}
	return Text{Datatype: datatype, Value: f.Value()}, nil
}

func (t Text) answer(op Opcode, opaque Opaque, status Status) Packet {
	return Packet{Magic: MagicResponse, Opcode: op, Opaque: opaque, Status: status, Datatype: t.Datatype, Value: t.Value}
}

// StatusAnswer is an answer with nothing but a status. Every DCP request has such an answer, except
// ADD_STREAM, STREAM_REQ and GET_FAILOVER_LOG. Messages of a stream are only answered if something
// is wrong.
type StatusAnswer struct {
	Opcode Opcode
	Opaque Opaque
	Status Status
	// Text is the engine's optional explanation of a refusal. It aliases the parsed frame.
	Text Text
}

// ParseStatusAnswer decodes an answer without a payload.
func ParseStatusAnswer(f Frame) (StatusAnswer, error) {
	op := f.Opcode()
	switch {
	case op < OpDCPOpen || op > OpDCPCacheTransferEnd, op == OpDCPFlush,
		op == OpDCPAddStream, op == OpDCPStreamReq, op == OpDCPGetFailoverLog:
		return StatusAnswer{}, badLayout(f, "the response to this request needs more than a status")
	}
	s := shape{opcode: op, response: true, extras: noExtras, value: optional, datatype: datatypeAny}
	if err := s.check(f); err != nil {
		return StatusAnswer{}, err
	}
	text, err := textOf(f)
	if err != nil {
		return StatusAnswer{}, err
	}
	return StatusAnswer{Opcode: op, Opaque: f.Opaque(), Status: f.Status(), Text: text}, nil
}

// Append appends the encoding of m to b.
func (m StatusAnswer) Append(b []byte) []byte {
	p := m.Text.answer(m.Opcode, m.Opaque, m.Status)
	return p.Append(b)
}

// noPrivilege matches the engines' message: "can't execute DCP_OPEN operation without the
// DcpConsumer privilege".
var noPrivilege = regexp.MustCompile(`without the ([A-Za-z]{1,64}) privilege`)

// MissingPrivilege returns the name of the privilege that the user lacks, if f is an answer with
// [StatusNoAccess] that names it. Without [FeatureXerror] an engine sends no such answer, and
// closes the socket instead.
func MissingPrivilege(f Frame) string {
	if !f.IsResponse() || f.Status() != StatusNoAccess {
		return ""
	}
	if found := noPrivilege.FindSubmatch(f.Value()); found != nil {
		return string(found[1])
	}
	return ""
}

// ErrCollectionID means that a key does not start with a collection id: unsigned LEB128 of at most
// 32 bits, in its shortest form.
var ErrCollectionID = errors.New("mcbp: no collection id at the start of the key")

// AppendCollectionID appends the encoding of id to b. Once collections have been negotiated, keys
// start with it.
func AppendCollectionID(b []byte, id uint32) []byte {
	for ; id >= 0x80; id >>= 7 {
		b = append(b, byte(id)|0x80)
	}
	return append(b, byte(id))
}

// SplitCollection splits a key into collection id and rest. The rest aliases the key, and may be
// empty. The error is [ErrCollectionID].
func SplitCollection(key []byte) (id uint32, rest []byte, err error) {
	var v uint64
	for i, c := range key {
		v |= uint64(c&0x7f) << (7 * i)
		switch {
		case v > math.MaxUint32, i > 0 && c == 0:
			return 0, nil, ErrCollectionID
		case c < 0x80:
			return uint32(v), key[i+1:], nil
		case i == 4:
			return 0, nil, ErrCollectionID
		}
	}
	return 0, nil, ErrCollectionID
}
