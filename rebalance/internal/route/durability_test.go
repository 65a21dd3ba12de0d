package route

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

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
