package route

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestOnlyManyDurableWritesAreSpread(t *testing.T) {
	batch := make([]mcbp.Packet, 100)
	for i := range batch {
		batch[i] = mcbp.Packet{Opcode: mcbp.OpSet, VBucket: uint16(i / 2)}
	}
	m := &Map{minDurability: "majority"}
	assert.Nil(t, m.spread(batch[1:3]))
	assert.Equal(t, [][]int{{0, 3}, {1, 2}}, m.spread(batch[1:5]))
	assert.Len(t, m.spread(batch), parallelWrites)
	assert.Len(t, m.spread(make([]mcbp.Packet, 100)), 1, "a single vbucket")
	assert.Nil(t, new(Map).spread(batch), "plain writes under an unknown minimum")
}

func TestTheMinimumDurabilityDecidesWhichRequestsMayWait(t *testing.T) {
	read := mcbp.Packet{Opcode: mcbp.OpSubdocGet}
	plain := mcbp.Packet{Opcode: mcbp.OpSubdocCounter, FramingExtras: mcbp.FrameInfo{ID: mcbp.FrameInfoPreserveTTL}.Append(nil)}
	durable := plain
	durable.FramingExtras = mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(plain.FramingExtras)
	batches := [][]mcbp.Packet{{read, read}, {plain, plain, plain}, {plain, durable, plain}}
	for minimum, first := range map[string][]int{"none": {-1, -1, 1}, "majority": {-1, 0, 0}, "": {-1, 2, 1}} {
		for i, batch := range batches {
			assert.Equal(t, first[i], (&Map{minDurability: minimum}).firstWaiting(batch), "batch %d under %q", i, minimum)
		}
	}
}
