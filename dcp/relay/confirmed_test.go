package relay_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

func acknowledged(vb uint16, seqno uint64) mcbp.Frame {
	return mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: vb, Seqno: seqno}.Append(nil)
}

// The highest seqno counts, over all connections of the consumer: the one that a stream starts
// from, or one that was acknowledged since.
func TestConfirmedSeqnosSurviveConsumerReconnects(t *testing.T) {
	confirmed := new(relay.Confirmed)
	send := func(from relay.Side, frames ...mcbp.Frame) {
		g := start(t, tcp, relay.Config{Confirmed: confirmed})
		g.writeAsync(from, join(frames...))
		g.expect(from.Other(), join(frames...))
	}
	streamRequest := func(vb uint16, seqno uint64) mcbp.Frame {
		return mcbp.StreamRequest{VBucket: vb, Start: seqno, End: math.MaxUint64, SnapStart: seqno, SnapEnd: seqno}.Append(nil)
	}
	malformed := (&mcbp.Packet{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: 9, Extras: make([]byte, 7)}).Frame()
	send(relay.Consumer, streamRequest(1, 40), streamRequest(2, 0), streamRequest(1024, 7),
		acknowledged(1, 50), noop(0), acknowledged(1, 60), malformed)
	send(relay.Consumer, streamRequest(1, 55), acknowledged(1024, 8))
	send(relay.Producer, acknowledged(3, 100))
	assert.Equal(t, map[uint16]uint64{1: 60, 2: 0, 9: math.MaxUint64 - 1, 1024: 8}, confirmed.Seal())
}

// Once the confirmed seqnos are sealed, no relay forwards a frame that would change them.
func TestSealedRelayForwardsNoConfirmations(t *testing.T) {
	confirmed := new(relay.Confirmed)
	g := start(t, tcp, relay.Config{Confirmed: confirmed})
	g.writeAsync(relay.Consumer, acknowledged(1, 50))
	g.expect(relay.Producer, acknowledged(1, 50))
	assert.Equal(t, map[uint16]uint64{1: 50}, confirmed.Seal())
	g.writeAsync(relay.Consumer, noop(0))
	g.expect(relay.Producer, noop(0))
	g.writeAsync(relay.Consumer, acknowledged(1, 60))
	assert.Equal(t, relay.Consumer, g.failure().Side)
	n, err := g.far[relay.Producer].Read(make([]byte, 1))
	assert.Zero(t, n)
	assert.Error(t, err)
}
