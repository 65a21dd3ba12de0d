package mcbp

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reencode decodes a frame and encodes it again.
func reencode(f Frame) (again Frame, ok bool, err error) {
	m, ok, err := decode(f)
	if !ok || err != nil {
		return nil, ok, err
	}
	return m.Append(nil), true, nil
}

// Every DCP opcode except the obsolete one has a decoder for its request and one for its answer.
func TestEveryDCPFrameHasADecoder(t *testing.T) {
	for op := OpDCPOpen; op <= OpDCPCacheTransferEnd; op++ {
		for _, magic := range []Magic{MagicRequest, MagicResponse} {
			f := (&Packet{Magic: magic, Opcode: op}).Frame()
			_, decoded, _ := reencode(f)
			known, _ := CheckLayout(f)
			assert.Equal(t, op != OpDCPFlush, decoded, "%v", f)
			assert.Equal(t, op != OpDCPFlush, known, "%v", f)
		}
	}
}

// Frames that no decoder may accept: other magics, and framing extras where none are allowed.
func TestDecodersRejectWrongMagicAndFramingExtras(t *testing.T) {
	inStream := []string{
		"close stream", "stream end", "marker v1", "marker v2.0", "marker v2.2", "mutation", "deletion v1", "deletion v2",
		"expiration", "set vbucket state", "system event", "scope drop", "flat system event", "prepare", "prepared deletion",
		"seqno acknowledged", "commit", "abort", "seqno advanced", "oso start", "cache transfer", "cache transfer end",
	}
	for name, f := range allLayouts() {
		for form, change := range map[string]func(*Packet){
			"server":               func(p *Packet) { p.Magic = MagicServerRequest + p.Magic&1 },
			"no framing extras":    func(p *Packet) { p.Magic = framed(p.Magic) },
			"a barrier":            func(p *Packet) { p.Magic, p.FramingExtras = framed(p.Magic), []byte{0x00} },
			"stream id 0":          func(p *Packet) { p.Magic, p.FramingExtras = framed(p.Magic), []byte{0x22, 0, 0} },
			"two stream ids":       func(p *Packet) { p.Magic, p.FramingExtras = framed(p.Magic), []byte{0x22, 0, 1, 0x22, 0, 1} },
			"a stream id cut off":  func(p *Packet) { p.Magic, p.FramingExtras = framed(p.Magic), []byte{0x22, 1} },
			"a durability instead": func(p *Packet) { p.Magic, p.FramingExtras = framed(p.Magic), []byte{0x12, 0, 1} },
		} {
			_, _, err := reencode(rebuilt(f, change))
			var layout *LayoutError
			assert.ErrorAs(t, err, &layout, "%s: %s", name, form)
		}
		withID := rebuilt(f, func(p *Packet) { p.Magic, p.FramingExtras = framed(p.Magic), []byte{0x22, 0x01, 0x02} })
		again, _, err := reencode(withID)
		if !slices.Contains(inStream, name) {
			assert.Error(t, err, name)
			continue
		}
		require.NoError(t, err, name)
		assert.Equal(t, []byte(withID), []byte(again), name)
	}
}

func framed(m Magic) Magic {
	if m.IsResponse() {
		return MagicFramingResponse
	}
	return MagicFramingRequest
}

// If a decoder dropped a part of the header, a relay or a test would send something
// else than it got.
func TestDecodersNeverDropHeaderFields(t *testing.T) {
	for name, f := range allLayouts() {
		for what, change := range map[string]func(*Packet){
			"cas":      func(p *Packet) { p.CAS = 0x0123456789abcdef },
			"json":     func(p *Packet) { p.Datatype ^= DatatypeJSON },
			"snappy":   func(p *Packet) { p.Datatype ^= DatatypeSnappy },
			"xattr":    func(p *Packet) { p.Datatype ^= DatatypeXattr },
			"no type":  func(p *Packet) { p.Datatype = 0x80 },
			"vbucket":  func(p *Packet) { p.VBucket ^= 0x0102 },
			"opaque":   func(p *Packet) { p.Opaque = Opaque{0xff, 0, 0, 0xff} },
			"unlikely": func(p *Packet) { p.Status = 0xbeef },
		} {
			changed := rebuilt(f, change)
			again, _, err := reencode(changed)
			if err != nil {
				var layout *LayoutError
				require.ErrorAs(t, err, &layout, "%s: %s", name, what)
				continue
			}
			assert.Equal(t, []byte(changed), []byte(again), "%s: %s", name, what)
		}
	}
}

func TestParseStatusAnswerRejectsUnsupportedOpcodes(t *testing.T) {
	for _, op := range []Opcode{OpGet, OpSelectBucket, OpDCPFlush, OpDCPAddStream, OpDCPStreamReq, OpDCPGetFailoverLog} {
		_, err := ParseStatusAnswer((&Packet{Magic: MagicResponse, Opcode: op}).Frame())
		var layout *LayoutError
		assert.ErrorAs(t, err, &layout, "%v", op)
	}
}
