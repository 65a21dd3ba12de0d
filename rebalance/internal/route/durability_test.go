package route

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestDurableBatchesAreSpreadByVBucketAndReplica(t *testing.T) {
	batch := make([]mcbp.Packet, 128)
	for i := range batch {
		batch[i] = mcbp.Packet{Opcode: mcbp.OpSet, VBucket: uint16(i % 64)}
	}
	m := &Map{minDurability: "majority"}
	assert.Equal(t, map[int][]int{0: {0, 1}, 1: {2, 3}}, m.spread(batch[:4]))
	assert.Equal(t, []int{0, 64, 1, 65, 2, 66, 3, 67}, m.spread(batch)[0])
	assert.Len(t, m.spread(batch), parallelWrites)
	m.addrs, m.chains = []string{"n0", "n1", "n2"}, [][]int{{0, 1}, {0, 2}, {0, 1}, {0, 2}}
	assert.Equal(t, map[int][]int{0: {0, 2}, 1: {1, 3}}, m.spread(batch[:4]))
}

func TestTheMinimumDurabilityDecidesWhichBatchesAreDurable(t *testing.T) {
	read := mcbp.Packet{Opcode: mcbp.OpSubdocGet}
	plain := mcbp.Packet{Opcode: mcbp.OpSubdocCounter, FramingExtras: mcbp.FrameInfo{ID: mcbp.FrameInfoPreserveTTL}.Append(nil)}
	durable := plain
	durable.FramingExtras = mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(plain.FramingExtras)
	batches := [][]mcbp.Packet{{read, read}, {plain, plain, plain}, {plain, durable, plain}}
	for minimum, groups := range map[string][]int{"none": {0, 0, 1}, "majority": {0, 1, 1}, "": {0, 0, 1}} {
		for i, batch := range batches {
			assert.Len(t, (&Map{minDurability: minimum}).spread(batch), groups[i], "batch %d under %q", i, minimum)
		}
	}
}
