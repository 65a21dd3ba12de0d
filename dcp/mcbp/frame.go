package mcbp

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"time"
)

// HeaderLen is the length of a frame's header in bytes.
const HeaderLen = 24

// DefaultMaxBody is the default limit for the body of a frame, in bytes.
const DefaultMaxBody = 64 << 20

// Magic is the first byte of a frame.
type Magic byte

// The magics. Frames with a framing magic have a one-byte key length and carry framing extras
// before the ordinary extras.
const (
	MagicRequest         Magic = 0x80
	MagicResponse        Magic = 0x81
	MagicServerRequest   Magic = 0x82
	MagicServerResponse  Magic = 0x83
	MagicFramingRequest  Magic = 0x08
	MagicFramingResponse Magic = 0x18
)

// Known reports whether m starts a frame that this package can parse.
func (m Magic) Known() bool {
	switch m {
	case MagicRequest, MagicResponse, MagicServerRequest, MagicServerResponse, MagicFramingRequest, MagicFramingResponse:
		return true
	}
	return false
}

// IsResponse reports whether m marks a response, in which bytes 6 and 7 of the header are a status
// rather than a vbucket.
func (m Magic) IsResponse() bool {
	return m == MagicResponse || m == MagicServerResponse || m == MagicFramingResponse
}

func (m Magic) hasFraming() bool { return m == MagicFramingRequest || m == MagicFramingResponse }

// ErrShortHeader means that there are fewer than [HeaderLen] bytes so far: read more and try again.
var ErrShortHeader = errors.New("mcbp: header incomplete")

// MalformedError is a frame that violates the protocol. The connection it came from cannot be used
// any more.
type MalformedError struct {
	Header [HeaderLen]byte
	Why    string
}

func (e *MalformedError) Error() string {
	return fmt.Sprintf("malformed frame: %s (header %s)", e.Why, hex.EncodeToString(e.Header[:]))
}

// FrameLen returns the length in bytes, header included, of the frame that starts at b[0].
//
// It returns [ErrShortHeader] if b is shorter than a header, and a *[MalformedError] for an unknown
// magic, a body longer than maxBody, or parts that do not fit into the body.
func FrameLen(b []byte, maxBody uint32) (int, error) {
	if len(b) < HeaderLen {
		return 0, ErrShortHeader
	}
	f := Frame(b)
	body := f.BodyLen()
	switch {
	case !f.Magic().Known():
		return 0, malformed(b, "unknown magic")
	case body > maxBody:
		return 0, malformed(b, fmt.Sprintf("body of %d bytes exceeds the limit of %d", body, maxBody))
	case uint64(f.framingLen())+uint64(f.ExtrasLen())+uint64(f.KeyLen()) > uint64(body):
		return 0, malformed(b, fmt.Sprintf("framing extras, extras and key are longer than the body of %d bytes", body))
	}
	return HeaderLen + int(body), nil
}

func malformed(b []byte, why string) error {
	e := &MalformedError{Why: why}
	copy(e.Header[:], b)
	return e
}

// Frame is a whole frame. The header accessors need only the header. Validate the frame with
// [FrameLen] or [Parse] first: the other accessors trust the lengths in the header.
type Frame []byte

// Parse splits b into its first frame, which aliases b, and the rest. Errors are those of
// [FrameLen]. If the body is incomplete, the error wraps [ErrShortHeader].
func Parse(b []byte, maxBody uint32) (Frame, []byte, error) {
	n, err := FrameLen(b, maxBody)
	if err != nil {
		return nil, b, err
	}
	if len(b) < n {
		return nil, b, fmt.Errorf("%w: %d of %d bytes", ErrShortHeader, len(b), n)
	}
	return Frame(b[:n:n]), b[n:], nil
}

// Magic is byte 0.
func (f Frame) Magic() Magic { return Magic(f[0]) }

// Opcode is byte 1. Server-initiated requests and their answers (0x82, 0x83) have their own set of
// opcodes, which is not defined here.
func (f Frame) Opcode() Opcode { return Opcode(f[1]) }

// IsResponse reports whether the frame answers a request.
func (f Frame) IsResponse() bool { return f.Magic().IsResponse() }

// KeyLen is the length of the key in bytes. The field has 16 bits, or 8 in frames with
// framing extras.
func (f Frame) KeyLen() int {
	if f.Magic().hasFraming() {
		return int(f[3])
	}
	return int(binary.BigEndian.Uint16(f[2:]))
}

func (f Frame) framingLen() int {
	if f.Magic().hasFraming() {
		return int(f[2])
	}
	return 0
}

// ExtrasLen is the length of the extras in bytes.
func (f Frame) ExtrasLen() int { return int(f[4]) }

// Datatype is the datatype of the value.
func (f Frame) Datatype() Datatype { return Datatype(f[5]) }

// VBucket is the vbucket of a request. In a response these bytes are the status.
func (f Frame) VBucket() uint16 { return binary.BigEndian.Uint16(f[6:]) }

// Status is the status of a response. In a request these bytes are the vbucket.
func (f Frame) Status() Status { return Status(binary.BigEndian.Uint16(f[6:])) }

// BodyLen is the length of everything after the header, in bytes.
func (f Frame) BodyLen() uint32 { return binary.BigEndian.Uint32(f[8:]) }

// Opaque is the raw opaque.
func (f Frame) Opaque() Opaque { return Opaque(f[12:16]) }

// CAS is the compare-and-swap value of the document.
func (f Frame) CAS() uint64 { return binary.BigEndian.Uint64(f[16:]) }

// FramingExtras is the part before the extras; empty unless the magic has framing.
func (f Frame) FramingExtras() []byte { return f[HeaderLen : HeaderLen+f.framingLen()] }

// Extras is the part with the opcode's own fields.
func (f Frame) Extras() []byte {
	at := HeaderLen + f.framingLen()
	return f[at : at+f.ExtrasLen()]
}

// Key is the key.
func (f Frame) Key() []byte {
	at := HeaderLen + f.framingLen() + f.ExtrasLen()
	return f[at : at+f.KeyLen()]
}

// Value is everything after the key.
func (f Frame) Value() []byte {
	return f[HeaderLen+f.framingLen()+f.ExtrasLen()+f.KeyLen():]
}

// String describes the frame for logs and errors, without key and value.
func (f Frame) String() string {
	if len(f) < HeaderLen {
		return fmt.Sprintf("frame of %d bytes", len(f))
	}
	if m := f.Magic(); m == MagicServerRequest || m == MagicServerResponse {
		return fmt.Sprintf("server opcode %#02x (response %t) opaque=%v body=%d", f[1], f.IsResponse(), f.Opaque(), f.BodyLen())
	}
	if f.IsResponse() {
		return fmt.Sprintf("%v response %v opaque=%v body=%d", f.Opcode(), f.Status(), f.Opaque(), f.BodyLen())
	}
	return fmt.Sprintf("%v request vb=%d opaque=%v body=%d", f.Opcode(), f.VBucket(), f.Opaque(), f.BodyLen())
}

// Packet is a frame to encode. The zero value with an opcode is a bare request.
type Packet struct {
	// Magic defaults to [MagicRequest].
	Magic    Magic
	Opcode   Opcode
	Datatype Datatype
	// VBucket is only sent in requests, Status only in responses.
	VBucket uint16
	Status  Status
	Opaque  Opaque
	CAS     uint64

	// FramingExtras are only sent with the framing magics.
	FramingExtras []byte
	Extras        []byte
	Key           []byte
	Value         []byte
}

// Response returns the answer to a request, with the request's opcode and opaque and
// the given status.
func Response(to Frame, status Status) *Packet {
	return &Packet{Magic: MagicResponse, Opcode: to.Opcode(), Opaque: to.Opaque(), Status: status}
}

// Len is the encoded length in bytes.
func (p *Packet) Len() int {
	return HeaderLen + len(p.FramingExtras) + len(p.Extras) + len(p.Key) + len(p.Value)
}

// Append appends the encoding of p to b.
//
// It panics if a part is too long for its length field (extras and framing extras 255 bytes; key 65
// 535, or 255 with framing extras; body 4 GiB). These lengths must come from the program itself,
// never from a peer.
func (p *Packet) Append(b []byte) []byte {
	return p.encode(b, cmp.Or(p.Magic, MagicRequest), p.FramingExtras)
}

// appendInStream appends p to b as a message of the stream identified by id. id is 0 if the vbucket
// has only one stream.
func (p *Packet) appendInStream(b []byte, id uint16) []byte {
	if id == 0 {
		return p.encode(b, MagicRequest, nil)
	}
	framing := [streamIDLen]byte{streamIDHeader, byte(id >> 8), byte(id)}
	return p.encode(b, MagicFramingRequest, framing[:])
}

// Validate returns an error if [Packet.Append] would panic.
func (p *Packet) Validate() error { return p.validate(cmp.Or(p.Magic, MagicRequest), p.FramingExtras) }

func (p *Packet) validate(magic Magic, framing []byte) error {
	body := len(framing) + len(p.Extras) + len(p.Key) + len(p.Value)
	maxKey := math.MaxUint16
	if magic.hasFraming() {
		maxKey = math.MaxUint8
	} else if len(framing) > 0 {
		return fmt.Errorf("mcbp: %v with magic %#02x has framing extras; a request needs MagicFramingRequest", p.Opcode, byte(magic))
	}
	if len(p.Extras) > math.MaxUint8 || len(framing) > math.MaxUint8 || len(p.Key) > maxKey || uint64(body) > math.MaxUint32 {
		return fmt.Errorf("mcbp: %v with framing extras %d, extras %d, key %d, body %d bytes does not fit",
			p.Opcode, len(framing), len(p.Extras), len(p.Key), body)
	}
	return nil
}

// encode appends p to b, using magic and framing instead of p.Magic and p.FramingExtras.
func (p *Packet) encode(b []byte, magic Magic, framing []byte) []byte {
	if err := p.validate(magic, framing); err != nil {
		panic(err.Error())
	}
	body := len(framing) + len(p.Extras) + len(p.Key) + len(p.Value)
	var h [HeaderLen]byte
	h[0], h[1] = byte(magic), byte(p.Opcode)
	if magic.hasFraming() {
		h[2], h[3] = byte(len(framing)), byte(len(p.Key))
	} else {
		binary.BigEndian.PutUint16(h[2:], uint16(len(p.Key)))
	}
	h[4], h[5] = byte(len(p.Extras)), byte(p.Datatype)
	if magic.IsResponse() {
		binary.BigEndian.PutUint16(h[6:], uint16(p.Status))
	} else {
		binary.BigEndian.PutUint16(h[6:], p.VBucket)
	}
	binary.BigEndian.PutUint32(h[8:], uint32(body))
	copy(h[12:], p.Opaque[:])
	binary.BigEndian.PutUint64(h[16:], p.CAS)

	b = append(b, h[:]...)
	b = append(b, framing...)
	b = append(b, p.Extras...)
	b = append(b, p.Key...)
	return append(b, p.Value...)
}

// Frame encodes p into a new slice.
func (p *Packet) Frame() Frame { return p.Append(make([]byte, 0, p.Len())) }

// Opaque is the four raw bytes that match a response to its request, or a message to its stream.
type Opaque [4]byte

// String returns eight hex digits, in the order on the wire.
func (o Opaque) String() string { return hex.EncodeToString(o[:]) }

// Uint32 reads the opaque in network byte order. Use it only for opaques that this program created,
// because a peer's byte order is unknown.
func (o Opaque) Uint32() uint32 { return binary.BigEndian.Uint32(o[:]) }

// OpaqueFromUint32 encodes v in network byte order.
func OpaqueFromUint32(v uint32) (o Opaque) {
	binary.BigEndian.PutUint32(o[:], v)
	return o
}

// FrameInfo is an object in the framing extras. Requests and responses have different ids.
type FrameInfo struct {
	ID uint16
	// Data aliases the parsed bytes.
	Data []byte
}

// IDs of frame infos in requests.
const (
	FrameInfoBarrier     uint16 = 0
	FrameInfoDurability  uint16 = 1
	FrameInfoStreamID    uint16 = 2
	FrameInfoImpersonate uint16 = 4
	FrameInfoPreserveTTL uint16 = 5
	FrameInfoPrivilege   uint16 = 6
	FrameInfoAuthToken   uint16 = 7
)

// IDs of frame infos in responses.
const (
	FrameInfoServerDuration   uint16 = 0
	FrameInfoReadUnits        uint16 = 1
	FrameInfoWriteUnits       uint16 = 2
	FrameInfoThrottleDuration uint16 = 3
)

// frameInfoEscape in an id or length nibble means that an extra byte follows, which is
// added to the nibble.
const frameInfoEscape = 15

// Limits of a frame info.
const (
	MaxFrameInfoID  = frameInfoEscape + math.MaxUint8
	MaxFrameInfoLen = frameInfoEscape + math.MaxUint8
)

// FramingError means that the framing extras are not a sequence of frame infos, or that a frame
// info has the wrong content for its id.
type FramingError struct {
	// At is the offset of the frame info in the parsed bytes.
	At  int
	Why string
}

func (e *FramingError) Error() string {
	return fmt.Sprintf("bad framing extras at byte %d: %s", e.At, e.Why)
}

// NextFrameInfo splits framing extras, which must not be empty, into the first frame info and the
// rest. The error is a *[FramingError]. Each frame info has only one valid encoding, so
// [FrameInfo.Append] reproduces the parsed bytes.
func NextFrameInfo(b []byte) (info FrameInfo, rest []byte, err error) {
	info, rest, why := cutFrameInfo(b)
	if why != "" {
		return FrameInfo{}, b, &FramingError{Why: why}
	}
	return info, rest, nil
}

// CheckFrameInfos validates the framing extras of a frame. They must be a sequence of [FrameInfo]
// entries, and each entry with a known ID must have the right size. IDs mean different things in
// requests and responses, so the caller says which the frame is. The error is a *[FramingError].
func CheckFrameInfos(b []byte, response bool) error {
	for rest := b; len(rest) > 0; {
		info, next, why := cutFrameInfo(rest)
		if why == "" {
			why = info.flaw(response)
		}
		if why != "" {
			return &FramingError{At: len(b) - len(rest), Why: why}
		}
		rest = next
	}
	return nil
}

func cutFrameInfo(b []byte) (info FrameInfo, rest []byte, why string) {
	if len(b) == 0 {
		return FrameInfo{}, nil, "no frame info"
	}
	numbers, at := [2]int{int(b[0] >> 4), int(b[0] & 0x0f)}, 1
	for i, n := range numbers {
		if n != frameInfoEscape {
			continue
		}
		if at == len(b) {
			return FrameInfo{}, nil, "truncated header"
		}
		numbers[i] += int(b[at])
		at++
	}
	id, size := numbers[0], numbers[1]
	if size > len(b)-at {
		return FrameInfo{}, nil, fmt.Sprintf("frame info %d of %d bytes, but %d are left", id, size, len(b)-at)
	}
	return FrameInfo{ID: uint16(id), Data: b[at : at+size : at+size]}, b[at+size:], ""
}

// Append appends the encoding of the frame info to b. It panics if the id or the data
// exceeds its limit.
func (i FrameInfo) Append(b []byte) []byte {
	if i.ID > MaxFrameInfoID || len(i.Data) > MaxFrameInfoLen {
		panic(fmt.Sprintf("mcbp: a frame info %d of %d bytes does not fit", i.ID, len(i.Data)))
	}
	id, size := min(int(i.ID), frameInfoEscape), min(len(i.Data), frameInfoEscape)
	b = append(b, byte(id<<4|size))
	if id == frameInfoEscape {
		b = append(b, byte(i.ID-frameInfoEscape))
	}
	if size == frameInfoEscape {
		b = append(b, byte(len(i.Data)-frameInfoEscape))
	}
	return append(b, i.Data...)
}

// flaw describes what is wrong with i.Data. It returns "" if the data is valid or the
// id is unknown.
func (i FrameInfo) flaw(response bool) string {
	n, ok := len(i.Data), true
	switch {
	case response:
		ok = n == 2 || i.ID > FrameInfoThrottleDuration
	case i.ID == FrameInfoDurability:
		_, why := parseDurability(i.Data)
		return why
	case i.ID == FrameInfoBarrier, i.ID == FrameInfoPreserveTTL:
		ok = n == 0
	case i.ID == FrameInfoStreamID, i.ID == FrameInfoAuthToken:
		ok = n == 2
	case i.ID == FrameInfoImpersonate, i.ID == FrameInfoPrivilege:
		ok = n > 0
	}
	if !ok {
		return fmt.Sprintf("frame info %d of %d bytes (response %t)", i.ID, n, response)
	}
	return ""
}

// DurabilityLevel says which copies must have a durable write before it is acknowledged.
type DurabilityLevel uint8

// The levels.
const (
	DurabilityMajority           DurabilityLevel = 1
	DurabilityMajorityAndPersist DurabilityLevel = 2
	DurabilityPersistToMajority  DurabilityLevel = 3
)

const (
	durabilityLen                    = 1
	durabilityLenWithTimeout         = 3
	durabilityTimeoutReserved uint16 = math.MaxUint16

	// The first byte and the total length of framing extras that contain only a stream id.
	streamIDHeader = byte(FrameInfoStreamID)<<4 | 2
	streamIDLen    = 3
)

func (l DurabilityLevel) isKnown() bool {
	return l >= DurabilityMajority && l <= DurabilityPersistToMajority
}

// Durability is the durability requirement of a write.
type Durability struct {
	Level DurabilityLevel
	// Timeout is the timeout of the write, in whole milliseconds from 1 to 65 534; 0 means the
	// engine's default.
	Timeout time.Duration
}

// ParseDurability decodes the data of a [FrameInfoDurability]. The error is a *[FramingError].
func ParseDurability(data []byte) (Durability, error) {
	d, why := parseDurability(data)
	if why != "" {
		return Durability{}, &FramingError{Why: why}
	}
	return d, nil
}

func parseDurability(data []byte) (d Durability, why string) {
	if len(data) != durabilityLen && len(data) != durabilityLenWithTimeout {
		return d, fmt.Sprintf("a durability requirement of %d bytes", len(data))
	}
	d.Level = DurabilityLevel(data[0])
	if !d.Level.isKnown() {
		return d, fmt.Sprintf("unknown durability level %d", data[0])
	}
	if len(data) == durabilityLenWithTimeout {
		ms := binary.BigEndian.Uint16(data[1:])
		if ms == 0 || ms == durabilityTimeoutReserved {
			return d, fmt.Sprintf("reserved durability timeout %#04x", ms)
		}
		d.Timeout = time.Duration(ms) * time.Millisecond
	}
	return d, ""
}

// AppendInfo appends the requirement to b as a frame info. The timeout is rounded up to a
// millisecond and limited to the maximum.
func (d Durability) AppendInfo(b []byte) []byte {
	data := [durabilityLenWithTimeout]byte{byte(d.Level)}
	if d.Timeout <= 0 {
		return FrameInfo{ID: FrameInfoDurability, Data: data[:durabilityLen]}.Append(b)
	}
	ms := min((d.Timeout+time.Millisecond-1)/time.Millisecond, time.Duration(durabilityTimeoutReserved-1))
	binary.BigEndian.PutUint16(data[1:], uint16(ms))
	return FrameInfo{ID: FrameInfoDurability, Data: data[:]}.Append(b)
}
