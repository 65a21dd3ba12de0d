package engine

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// These rules make it safe to read any copy: see rebalance/internal/vbstream/copy.go.

// request requests vbucket 3 from its start, and returns once the node has accepted that.
func (b *bucket) request(open kv.DCPOpen, flags uint32, end uint64) *peer {
	open.Name, open.Role, open.WithoutSnappy = rand.Text(), kv.Producer, true
	reader := b.openDCP(open)
	reader.send(mcbp.StreamRequest{VBucket: 3, Flags: flags | mcbp.StreamFlagIgnorePurged, End: end}.Append(nil))
	require.Equal(b.t, mcbp.StatusSuccess, reader.until(mcbp.OpDCPStreamReq, true).Status())
	return reader
}

func (p *peer) nextMarker() mcbp.SnapshotMarker {
	marker, err := mcbp.ParseSnapshotMarker(p.until(mcbp.OpDCPSnapshotMarker, false))
	require.NoError(p.t, err)
	return marker
}

// insideASnapshot makes vbucket 3 a replica that has a snapshot up to seqno 4, and half of the next
// one, up to 8. All of that is persisted.
func insideASnapshot(t *testing.T, kind string) (b *bucket, producer *peer, sendRest func()) {
	name := newName()
	b = createConfigured(t, theNode(t), name, bucketConfig(name, 16, kind))
	b.become(3, mcbp.VBucketReplica)
	producer = b.dcp("replication:inside", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{End: 4, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 1, 4)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 5, End: 8, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 5, 6)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 6))
	return b, producer, func() { producer.mutations(stream, 7, 8) }
}

func TestADiskOnlyStreamOnlyHasWhatIsPersisted(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 4)
	b.node.stallDisk(b)
	defer b.crash() // frees the disk
	for _, key := range []string{"k1", "k5"} {
		_, err := b.Set(t.Context(), 3, key, nil, 0, 0, 0)
		require.NoError(t, err)
	}
	reader := b.request(kv.DCPOpen{}, mcbp.StreamFlagDiskOnly, 6)
	assert.EqualValues(t, 4, reader.nextMarker().End, "only this shows that the stream falls short")
	latest, reason := reader.finishReading()
	assert.Equal(t, mcbp.EndOK, reason)
	assert.Len(t, latest, 4)
	assert.EqualValues(t, 1, latest["k1"].seqno)
}

func TestADiskOnlyStreamGoesBeyondItsEnd(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		b.fill(3, 1)
		reader := b.request(kv.DCPOpen{}, mcbp.StreamFlagDiskOnly, 2)
		assert.EqualValues(t, 5, reader.nextMarker().End)
		latest, _ := reader.finishReading()
		assert.Len(t, latest, 4)
		assert.EqualValues(t, 5, latest["k1"].seqno)
	})
}

func TestAReplicaStreamsFromDiskOnlyOnceItsOpenSnapshotIsPersisted(t *testing.T) {
	b, _, sendRest := insideASnapshot(t, "persistent")
	reader := b.request(kv.DCPOpen{}, mcbp.StreamFlagDiskOnly, 6)
	b.request(kv.DCPOpen{}, 0, 6).awaitSeqno(6) // by now it could have sent as much
	sendRest()
	assert.EqualValues(t, 8, reader.nextMarker().End)
	latest, reason := reader.finishReading()
	assert.Equal(t, mcbp.EndOK, reason)
	assert.Len(t, latest, 8)
}

// So the reader of a replica that was cut off can't wait for the stream's end.
func TestAReplicaEndsAStreamOnlyOnceItsOpenSnapshotIsComplete(t *testing.T) {
	for _, kind := range []string{"persistent", "ephemeral"} {
		t.Run(kind, func(t *testing.T) {
			b, _, sendRest := insideASnapshot(t, kind)
			reader := b.request(kv.DCPOpen{}, mcbp.StreamFlagToLatest, mcbp.EndSeqnoForever)
			reader.awaitSeqno(6)
			sendRest()
			rest, reason := reader.finishReading()
			assert.Equal(t, mcbp.EndOK, reason)
			assert.Len(t, rest, 2)
		})
	}
}

// Its marker then promises too much, so a reader has to wait for the snapshot itself.
func TestAnEphemeralReplicaStreamsHalfASnapshot(t *testing.T) {
	b, _, sendRest := insideASnapshot(t, "ephemeral")
	reader := b.request(kv.DCPOpen{}, mcbp.StreamFlagDiskOnly, 6)
	assert.EqualValues(t, 8, reader.nextMarker().End)
	latest, reason := reader.finishReading()
	assert.Equal(t, mcbp.EndOK, reason)
	assert.Len(t, latest, 6)

	sendRest()
	assert.Len(t, b.reading(), 8)
}

func TestACopyThatWasCutOffInASnapshotSendsItsChangesInAnOrdinaryStream(t *testing.T) {
	for _, kind := range []string{"persistent", "ephemeral"} {
		t.Run(kind, func(t *testing.T) {
			b, producer, _ := insideASnapshot(t, kind)
			require.NoError(t, producer.conn.Close())
			b.become(3, mcbp.VBucketDead)
			b.become(3, mcbp.VBucketReplica)
			info, err := b.VBucketSeqno(t.Context(), 3)
			require.NoError(t, err)
			assert.Equal(t, []uint64{6, 8}, []uint64{info.High, info.SnapshotEnd})
			assert.Equal(t, 6, b.request(kv.DCPOpen{}, 0, 6).awaitSeqno(6))
		})
	}
}

// If its active dies just after a marker, a replica can't be read from disk until the next write.
func TestAnEmptySnapshotStaysOpenOnANewStream(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:empty", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{End: 4, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 1, 4)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 5, End: 6, Flags: mcbp.SnapshotMemory}, 5, 0)
	producer.answer(&mcbp.Packet{Opcode: mcbp.OpDCPNoop}) // it has handled the marker
	b.dcp("replication:empty", kv.Consumer).feed(3, 0)
	info, err := b.VBucketSeqno(t.Context(), 3)
	require.NoError(t, err)
	assert.Equal(t, []uint64{4, 6}, []uint64{info.High, info.SnapshotEnd})
}

// awaitSeqno reads up to the mutation with a seqno, and returns the number of mutations.
func (p *peer) awaitSeqno(seqno uint64) int {
	for count := 1; ; count++ {
		m, err := mcbp.ParseMutation(p.until(mcbp.OpDCPMutation, false))
		require.NoError(p.t, err)
		if m.BySeqno == seqno {
			return count
		}
	}
}

func TestADiskOnlyStreamHasNoCursor(t *testing.T) {
	realEngine(t, "cursors")
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		for _, state := range []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica} {
			b.become(3, state)
			for flags, want := range map[uint32]bool{0: true, mcbp.StreamFlagDiskOnly: false} {
				name := rand.Text()
				reader := b.openDCP(kv.DCPOpen{Name: name, Role: kv.Producer})
				reader.send(
					mcbp.Control{Key: "connection_buffer_size", Value: "1"}.Append(nil), // it pauses after the marker
					mcbp.StreamRequest{VBucket: 3, Flags: flags, End: mcbp.EndSeqnoForever}.Append(nil))
				reader.nextMarker()
				hasCursor := false
				require.NoError(t, b.Stats(t.Context(), "checkpoint 3", func(key, _ string) {
					hasCursor = hasCursor || strings.Contains(key, name)
				}))
				assert.Equal(t, want, hasCursor, "%v, flags %d", state, flags)
			}
		}
	})
}
