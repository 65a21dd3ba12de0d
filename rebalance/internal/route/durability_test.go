package route

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func partsOf(m *Map, batch []mcbp.Packet) [][]int {
	return slices.SortedFunc(maps.Values(new(Client).split(m, batch)), slices.Compare)
}

func TestDurableBatchesAreSplitByVBucketAndReplica(t *testing.T) {
	batch := make([]mcbp.Packet, 64)
	m := &Map{minDurability: "majority", addrs: []string{"n0", "n1", "n2"}, chains: slices.Repeat([][]int{{0, 1}}, 32)}
	for i := range batch {
		batch[i] = mcbp.Packet{Opcode: mcbp.OpSet, VBucket: uint16(i % 32), Key: fmt.Append(nil, i)}
	}
	assert.Len(t, partsOf(m, batch), 16)
	assert.Equal(t, []int{0, 16, 32, 48}, partsOf(m, batch)[0])
	m.chains[16] = []int{0, 2}
	assert.Equal(t, []int{0, 32}, partsOf(m, batch)[0])
}

func TestOnlyKeysWithDurableRequestsLeaveThePlainPartOfABatch(t *testing.T) {
	plain := func(key string) mcbp.Packet {
		extras := mcbp.FrameInfo{ID: mcbp.FrameInfoPreserveTTL}.Append(nil)
		return mcbp.Packet{Opcode: mcbp.OpSubdocCounter, Key: []byte(key), FramingExtras: extras}
	}
	durable := plain("a")
	durable.FramingExtras = mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(durable.FramingExtras)
	for minimum, want := range map[string][][]int{"none": {{0, 2}, {1, 3}}, "": {{0, 2}, {1, 3}}, "majority": {{0, 1, 2, 3}}} {
		m := &Map{minDurability: minimum, addrs: []string{"n0"}, chains: [][]int{{0}}}
		assert.Equal(t, want, partsOf(m, []mcbp.Packet{plain("a"), plain("b"), durable, plain("c")}), minimum)
		assert.False(t, m.isDurable(mcbp.Packet{Opcode: mcbp.OpSubdocGet}), minimum)
	}
}
