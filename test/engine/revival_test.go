package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// createWithLaggingDeadCopy returns a bucket whose vb 3 is dead, with 5 of its 8 changes on disk.
// Only a crash ends the stall of its disk.
func createWithLaggingDeadCopy(t *testing.T) *bucket {
	b := createRestartable(t)
	b.fill(3, 5)
	b.node.stallDisk(b)
	for _, key := range []string{"a", "b", "c"} {
		_, err := b.Set(t.Context(), 3, key, make([]byte, 1000), 0, 0, 0)
		require.NoError(t, err)
	}
	b.become(3, mcbp.VBucketDead)
	dead := b.copyOf(3)
	require.Equal(t, []uint64{5, 8}, []uint64{dead.PersistedSeqno, dead.HighSeqno})
	return b
}

// So a replica that has the later changes must roll back.
func TestARevivedCopyBranchesAtItsPersistedSeqno(t *testing.T) {
	b := createWithLaggingDeadCopy(t)
	defer b.crash()
	b.become(3, mcbp.VBucketActive)
	assert.Equal(t, []uint64{5, 0}, b.branches(3))
}

func TestADeadCopyCanEndATakeoverAndKeepsItsHistory(t *testing.T) {
	b := createWithLaggingDeadCopy(t)
	defer b.crash()
	before, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)

	producer := b.dcp("resume", kv.Consumer)
	producer.send(mcbp.AddStream{VBucket: 3, Flags: mcbp.StreamFlagTakeover}.Append(nil))
	request, err := mcbp.ParseStreamRequest(producer.until(mcbp.OpDCPStreamReq, false))
	require.NoError(t, err)
	producer.send(mcbp.StreamRequestAnswer{Opaque: request.Opaque, Log: before}.Append(nil))
	require.Equal(t, mcbp.StatusSuccess, producer.until(mcbp.OpDCPAddStream, true).Status())
	producer.send(mcbp.SetVBucketState{VBucket: 3, Opaque: request.Opaque, State: mcbp.VBucketActive}.Append(nil))
	require.Equal(t, mcbp.StatusSuccess, producer.until(mcbp.OpDCPSetVBucketState, true).Status())

	written, err := b.Set(t.Context(), 3, "d", nil, 0, 0, 0)
	require.NoError(t, err)
	assert.EqualValues(t, 9, written.Seqno)
	after, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	assert.Equal(t, before, after)
}

func TestAProducerShowsWhenItLastHeardItsConsumer(t *testing.T) {
	b := createServing(t)
	consumer := b.dcp("heard", kv.Producer)
	lastHeard := func() string { return b.stat("dcp", "eq_dcpq:heard:last_receive_time") }
	control := func() {
		consumer.send(mcbp.Control{Key: "enable_noop", Value: "true"}.Append(nil))
		consumer.until(mcbp.OpDCPControl, true)
	}
	control()
	first := lastHeard()
	require.NotEmpty(t, first)
	assert.Equal(t, first, lastHeard())
	eventually(t, "the time has changed", func() bool {
		control()
		return lastHeard() != first
	})
}
