package dcp

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// Bugs found by the exploration (explore_test.go), one test each.

func TestTheTakeoverTimeoutStartsAtTheAddStreamResponse(t *testing.T) {
	s := newScript(t)
	limits := Limits{}.withDefaults()
	s.request(streamChange{VB: 3, Kind: opTakeover})
	s.streamReq(3, 1)
	s.reqAnswer(1, mcbp.StatusSuccess)
	s.pass(limits.Add / 2)
	s.addAnswer(3, mcbp.StatusSuccess)
	s.pass(limits.Takeover - limits.Add/4)
	require.NoError(t, s.crash, "the answer was progress")
	s.pass(limits.Add / 4)
	var timeout *TakeoverTimeout
	require.ErrorAs(t, s.crash, &timeout)
	assert.Equal(t, []uint16{3}, timeout.VBs)
}

func TestAnEarlyStreamEndOfACompletedTakeoverLeaksNoState(t *testing.T) {
	s := newScript(t)
	id := s.request(streamChange{VB: 3, Kind: opTakeover})
	s.streamReq(3, 1)
	s.reqAnswer(1, mcbp.StatusSuccess)
	s.state(1, mcbp.VBucketActive)
	s.stateAnswer(1, mcbp.StatusSuccess)
	s.end(3, 1, mcbp.EndOK)
	s.requireUnanswered(id)
	s.addAnswer(3, mcbp.StatusSuccess)
	s.ok(id)
	assert.Empty(t, s.m.byStream)
}

func TestTheReplyReportsTheStateOfAnExistingStream(t *testing.T) {
	s := newScript(t)
	s.live(1, 1)
	id := s.call(opAdd, 1, 2)
	s.streamReq(2, 2)
	s.end(1, 1, mcbp.EndStateChanged)
	assert.Len(t, s.ended, 1, "whoever had asked for the stream before hears of its end")
	s.addAnswer(2, mcbp.StatusSuccess)
	var ended *StreamEndedError
	s.requireFailed(id, 1, &ended)
	require.NoError(t, s.answers[id][2])
	s.live(1, 3)
	s.end(1, 3, mcbp.EndStateChanged)
	assert.Len(t, s.ended, 2, "a call that is answered is told nothing more")
}

func TestTheReplyReportsAStreamThatAnotherCallClosed(t *testing.T) {
	s := newScript(t)
	id := s.call(opAdd, 1, 2)
	s.streamReq(1, 1)
	s.streamReq(2, 2)
	s.addAnswer(1, mcbp.StatusSuccess)
	other := s.call(opClose, 1)
	s.closeAnswer(relay.Consumer, 1, mcbp.StatusSuccess)
	s.closeAnswer(relay.Producer, 1, mcbp.StatusSuccess)
	s.ok(other)
	s.addAnswer(2, mcbp.StatusSuccess)
	var ended *StreamEndedError
	s.requireFailed(id, 1, &ended)
	assert.Equal(t, mcbp.EndClosed, ended.Reason)
	assert.NotContains(t, s.answers[id], uint16(2))

	both := s.request(streamChange{VB: 3, Kind: opAdd}, streamChange{VB: 3, Kind: opClose})
	s.streamReq(3, 3)
	s.addAnswer(3, mcbp.StatusSuccess)
	s.closeAnswer(relay.Consumer, 3, mcbp.StatusSuccess)
	s.closeAnswer(relay.Producer, 3, mcbp.StatusSuccess)
	s.ok(both)
}

// Frames that the machine acts on must have a valid layout. Anything else crashes the connection,
// with the header in the reason.
func TestHandledFramesAreParsedStrictly(t *testing.T) {
	end := func(change func(*mcbp.Packet)) *mcbp.Packet {
		p := &mcbp.Packet{Opcode: mcbp.OpDCPStreamEnd, VBucket: 3, Opaque: streamOpaque(1), Extras: []byte{0, 0, 0, 2}}
		change(p)
		return p
	}
	state := func(change func(*mcbp.Packet)) *mcbp.Packet {
		p := &mcbp.Packet{Opcode: mcbp.OpDCPSetVBucketState, VBucket: 3, Opaque: streamOpaque(1), Extras: []byte{3}}
		change(p)
		return p
	}
	for name, bad := range map[string]*mcbp.Packet{
		"an end of three bytes":       end(func(p *mcbp.Packet) { p.Extras = p.Extras[1:] }),
		"an end of five bytes":        end(func(p *mcbp.Packet) { p.Extras = append(p.Extras, 0) }),
		"an end with a key":           end(func(p *mcbp.Packet) { p.Key = []byte("key") }),
		"an end with a value":         end(func(p *mcbp.Packet) { p.Value = []byte("value") }),
		"an end with a CAS":           end(func(p *mcbp.Packet) { p.CAS = 1 }),
		"an end marked as compressed": end(func(p *mcbp.Packet) { p.Datatype = mcbp.DatatypeSnappy }),
		"no state":                    state(func(p *mcbp.Packet) { p.Extras = nil }),
		"two states":                  state(func(p *mcbp.Packet) { p.Extras = []byte{3, 1} }),
		"a state that is none":        state(func(p *mcbp.Packet) { p.Extras = []byte{0} }),
		"a state after the last":      state(func(p *mcbp.Packet) { p.Extras = []byte{5} }),
		"a state with a key":          state(func(p *mcbp.Packet) { p.Key = []byte("key") }),
		"a state with plain text":     state(func(p *mcbp.Packet) { p.Value = []byte("text") }),
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			id := s.call(opTakeover, 3)
			s.streamReq(3, 1)
			s.reqAnswer(1, mcbp.StatusSuccess)
			assert.Equal(t, relay.Drop, s.frame(relay.Producer, bad))
			var crash *MalformedFrame
			require.ErrorAs(t, s.crash, &crash)
			assert.Equal(t, RoleProducer, crash.Role)
			assert.Equal(t, []byte(bad.Frame()[:mcbp.HeaderLen]), crash.Header[:])
			assert.ErrorContains(t, s.crash, hex.EncodeToString(crash.Header[:]))
			assert.ErrorContains(t, s.crash, bad.Opcode.String())
			assert.NotContains(t, s.crash.Error(), "text")
			s.requireUnanswered(id)
		})
	}
}

// The same goes for answers: otherwise the status of some other frame would be believed.
func TestHandledResponsesAreParsedStrictly(t *testing.T) {
	opaque := func(s *script, op mcbp.Opcode) mcbp.Opaque { return s.last(relay.Consumer, op, 3).Opaque() }
	add := func(s *script) *mcbp.Packet {
		s.call(opAdd, 3)
		return &mcbp.Packet{Opcode: mcbp.OpDCPAddStream, Opaque: opaque(s, mcbp.OpDCPAddStream), Extras: []byte{0, 0, 0, 1}}
	}
	closing := func(s *script) *mcbp.Packet {
		s.live(3, 1)
		s.call(opClose, 3)
		return &mcbp.Packet{Opcode: mcbp.OpDCPCloseStream, Opaque: opaque(s, mcbp.OpDCPCloseStream)}
	}
	state := func(s *script) *mcbp.Packet {
		s.call(opTakeover, 3)
		s.streamReq(3, 1)
		s.reqAnswer(1, mcbp.StatusSuccess)
		s.addAnswer(3, mcbp.StatusSuccess)
		s.frame(relay.Producer, &mcbp.Packet{Opcode: mcbp.OpDCPSetVBucketState, VBucket: 3, Opaque: streamOpaque(1), Extras: []byte{1}})
		return &mcbp.Packet{Opcode: mcbp.OpDCPSetVBucketState, Opaque: streamOpaque(1)}
	}
	both := []relay.Side{relay.Consumer, relay.Producer}
	for name, c := range map[string]struct {
		of     func(*script) *mcbp.Packet
		sides  []relay.Side
		change func(*mcbp.Packet)
	}{
		"an add that names no stream": {add, both[:1], func(p *mcbp.Packet) { p.Extras = nil }},
		"an add with a short opaque":  {add, both[:1], func(p *mcbp.Packet) { p.Extras = p.Extras[1:] }},
		"an add with a long opaque":   {add, both[:1], func(p *mcbp.Packet) { p.Extras = append(p.Extras, 0) }},
		"an add with a key":           {add, both[:1], func(p *mcbp.Packet) { p.Key = []byte("key") }},
		"an add that explains itself": {add, both[:1], func(p *mcbp.Packet) { p.Value = []byte("text") }},
		"an add with a CAS":           {add, both[:1], func(p *mcbp.Packet) { p.CAS = 1 }},
		"an add of no datatype":       {add, both[:1], func(p *mcbp.Packet) { p.Datatype = mcbp.DatatypeJSON }},
		"a refused add with extras": {
			add, both[:1], func(p *mcbp.Packet) { p.Status, p.Extras = mcbp.StatusNotMyVBucket, make([]byte, 8) },
		},
		"a refused add with a key": {
			add, both[:1], func(p *mcbp.Packet) { p.Status, p.Key = mcbp.StatusNotMyVBucket, []byte("key") },
		},
		"a close with extras":          {closing, both, func(p *mcbp.Packet) { p.Extras = make([]byte, 4) }},
		"a close with a key":           {closing, both, func(p *mcbp.Packet) { p.Key = []byte("key") }},
		"a close that explains itself": {closing, both, func(p *mcbp.Packet) { p.Value = []byte("text") }},
		"a missing stream with extras": {
			closing, both, func(p *mcbp.Packet) { p.Status, p.Extras = mcbp.StatusStreamNotFound, []byte{1} },
		},
		"an active with extras":          {state, both[:1], func(p *mcbp.Packet) { p.Extras = []byte{1} }},
		"an active with a key":           {state, both[:1], func(p *mcbp.Packet) { p.Key = []byte("key") }},
		"an active that explains itself": {state, both[:1], func(p *mcbp.Packet) { p.Value = []byte("text") }},
		"an active that is compressed":   {state, both[:1], func(p *mcbp.Packet) { p.Datatype = mcbp.DatatypeSnappy }},
		"a refused active with more":     {state, both[:1], func(p *mcbp.Packet) { p.Status, p.Extras = mcbp.StatusBusy, []byte{1} }},
		"an add of nobody, without extras": {func(s *script) *mcbp.Packet {
			p := add(s)
			p.Opaque = mcbp.Opaque{1}
			return p
		}, both[:1], func(p *mcbp.Packet) { p.Extras = nil }},
	} {
		for _, side := range c.sides {
			t.Run(name+" from the "+roleOf(side), func(t *testing.T) {
				s := newScript(t)
				bad := c.of(s)
				bad.Magic = mcbp.MagicResponse
				c.change(bad)
				require.NoError(t, s.crash)
				assert.Equal(t, relay.Drop, s.frame(side, bad))
				var crash *MalformedFrame
				require.ErrorAs(t, s.crash, &crash)
				assert.Equal(t, roleOf(side), crash.Role)
				assert.Equal(t, []byte(bad.Frame()[:mcbp.HeaderLen]), crash.Header[:])
				assert.ErrorContains(t, s.crash, hex.EncodeToString(crash.Header[:]))
				assert.ErrorContains(t, s.crash, bad.Opcode.String())
				assert.NotContains(t, s.crash.Error(), "text")
				s.requireUnanswered(s.calls)
			})
		}
	}
}

// Real engines may add the stream or an explanation to a refusal.
func TestErrorResponsesMayHaveABody(t *testing.T) {
	for _, extras := range [][]byte{nil, {0, 0, 0, 1}} {
		for _, text := range []string{"", `{"error":{"context":"why"}}`} {
			s := newScript(t)
			id := s.call(opAdd, 3)
			p := &mcbp.Packet{
				Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPAddStream, Opaque: s.last(relay.Consumer, mcbp.OpDCPAddStream, 3).Opaque(),
				Status: mcbp.StatusNotMyVBucket, Extras: extras, Value: []byte(text),
			}
			if text != "" {
				p.Datatype = mcbp.DatatypeJSON
			}
			s.frame(relay.Consumer, p)
			require.NoError(t, s.crash)
			assert.ErrorIs(t, s.answers[id][3], mcbp.StatusNotMyVBucket)
		}
	}
}
