package engine

import (
	"crypto/rand"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// The stream that loses its cursor is never read to its end, because the engine would then hang.
func TestAReplicaThatKeepsTheCursorEndsItsStreamUnderMemoryPressure(t *testing.T) {
	const pressure = ";checkpoint_memory_recovery_lower_mark=0.001;checkpoint_memory_recovery_upper_mark=0.002"
	name := newName()
	b := createConfigured(t, realEngine(t, "cursors"), name, bucketConfig(name, 16, "persistent")+pressure)
	b.serve()
	b.fill(3, 4)
	b.forceBackfills()
	write := func(vb uint16, key string) {
		_, err := b.Set(t.Context(), vb, key, make([]byte, 500_000), 0, 0, 0)
		require.NoError(t, err)
	}
	b.mustDo(opStopPersistence, "")
	for _, key := range []string{"k5", "k6"} { // each in a checkpoint of its own
		b.become(3, mcbp.VBucketActive)
		write(3, key)
		b.become(3, mcbp.VBucketReplica)
	}
	readers := map[bool]*peer{}
	for _, mayDrop := range []bool{true, false} {
		reader := b.openDCP(kv.DCPOpen{Name: rand.Text(), Role: kv.Producer})
		reader.send(
			mcbp.Control{Key: "connection_buffer_size", Value: "1"}.Append(nil), // it pauses after the marker
			mcbp.Control{Key: "supports_cursor_dropping", Value: strconv.FormatBool(mayDrop)}.Append(nil),
			mcbp.StreamRequest{VBucket: 3, End: 6}.Append(nil))
		marker, err := mcbp.ParseSnapshotMarker(reader.until(mcbp.OpDCPSnapshotMarker, false))
		require.NoError(t, err)
		assert.EqualValues(t, 6, marker.End, "the snapshot includes what isn't on disk")
		readers[mayDrop] = reader
	}
	b.mustDo(opStartPersistence, "")
	b.become(2, mcbp.VBucketActive)
	eventually(t, "a cursor is dropped", func() bool {
		write(2, "k") // this wakes the task that frees memory
		return b.stat("", "ep_cursors_dropped") != "0"
	})

	readers[false].send(mcbp.Control{Key: "connection_buffer_size", Value: "10000000"}.Append(nil))
	latest, reason := readers[false].finishReading()
	assert.Equal(t, mcbp.EndOK, reason)
	assert.Len(t, latest, 6)
	assert.Equal(t, "1", b.stat("", "ep_cursors_dropped"))
	for _, key := range []string{"ep_checkpoint_memory", "ep_checkpoint_memory_recovery_upper_mark_bytes"} {
		assert.Regexp(t, `^[1-9]\d*$`, b.stat("", key), "a reading that keeps its cursor watches %s", key)
	}
}
