package engine

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func key(seqno uint64) string { return fmt.Sprintf("k%d", seqno) }

// Within a snapshot, the snapshot's end is higher than the last received seqno; this test shows
// which statistic is which.
func TestTheReceivedSeqnoIsNotTheSnapshotEnd(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:arrived", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 200, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 1, 80)
	eventually(t, "80 documents have arrived", func() bool {
		info, err := b.VBucketDetails(t.Context(), 3)
		require.NoError(t, err)
		return info.HighSeqno == 80
	})
	assert.Equal(t, "200", b.stat("vbucket-seqno 3", "vb_3:high_seqno"), "the end of the snapshot")
	assert.Equal(t, "80", b.stat("vbucket-seqno 3", "vb_3:abs_high_seqno"), "what has arrived")
	seqnos, err := b.AllVBSeqnos(t.Context())
	require.NoError(t, err)
	assert.EqualValues(t, 80, seqnos[3])
}

// A copy that is promoted inside a snapshot has only what the last complete one contained: its new
// branch begins there, and a copy that has more is rolled back to it.
func TestPromotedCopyBranchesAtLastCompleteSnapshot(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:promoted", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 50, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 1, 50)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 50)) // the failover entry is based on the persisted data
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 51, End: 200, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 51, 150)
	eventually(t, "150 documents have arrived", func() bool {
		info, err := b.VBucketDetails(t.Context(), 3)
		require.NoError(t, err)
		return info.HighSeqno == 150
	})
	require.NoError(t, producer.conn.Close())
	b.become(3, mcbp.VBucketActive)
	log, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	assert.EqualValues(t, 50, log[0].Seqno)

	consumer := b.dcp("replication:ahead", kv.Producer)
	consumer.send(mcbp.StreamRequest{
		VBucket: 3, Opaque: mcbp.Opaque{1}, Start: 100, End: mcbp.EndSeqnoForever, VBUUID: 0xfeed, SnapStart: 100, SnapEnd: 100,
	}.Append(nil))
	refused := consumer.until(mcbp.OpDCPStreamReq, true)
	assert.Equal(t, mcbp.StatusRollback, refused.Status())
	assert.Equal(t, []byte{0, 0, 0, 0, 0, 0, 0, 50}, refused.Value())
}

// A killed engine may come back with less than its replicas have. A replica that then streams from
// it is rolled back.
func TestAReplicaThatIsAheadIsRolledBack(t *testing.T) {
	b := createServing(t)
	b.fill(3, 10)
	log, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	consumer := b.dcp("replication:ahead", kv.Producer)
	consumer.send(mcbp.StreamRequest{
		VBucket: 3, Opaque: mcbp.Opaque{1}, Start: 30, End: mcbp.EndSeqnoForever, VBUUID: log[0].UUID, SnapStart: 30, SnapEnd: 30,
	}.Append(nil))
	assert.Equal(t, mcbp.StatusRollback, consumer.until(mcbp.OpDCPStreamReq, true).Status())
}

// A snapshot from disk has only the newest version of each document: a copy in the middle of one
// may lack documents that an older, complete copy has.
func TestASnapshotFromDiskHasNoOldVersions(t *testing.T) {
	b := createBucket(t)
	b.node.mustBeOurs(t)
	b.serve()
	b.fill(3, 2)
	b.fill(3, 2)
	b.fill(3, 1)
	b.restart() // nothing is in memory that could be sent instead
	b.create()
	consumer := b.dcp("replication:old", kv.Producer)
	consumer.send(mcbp.StreamRequest{VBucket: 3, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	marker, err := mcbp.ParseSnapshotMarker(consumer.until(mcbp.OpDCPSnapshotMarker, false))
	require.NoError(t, err)
	assert.EqualValues(t, 5, marker.End)
	for _, seqno := range []uint64{4, 5} {
		document, err := mcbp.ParseMutation(consumer.until(mcbp.OpDCPMutation, false))
		require.NoError(t, err)
		assert.Equal(t, seqno, document.BySeqno)
	}
}

// A client that stopped inside a snapshot gets the rest of that snapshot: the first marker begins
// where the client's snapshot does, from memory and from disk. If it began where the client
// stopped, the client would believe that it has everything up to there, and after a failover it
// would not roll back far enough.
func TestResumedSnapshotKeepsOriginalStartSeqno(t *testing.T) {
	b := createServing(t)
	b.fill(3, 20)
	markerAfter := func(start, snapStart, snapEnd uint64) (first, last uint64) {
		log, err := b.FailoverLog(t.Context(), 3)
		require.NoError(t, err)
		client := b.dcp("client", kv.Producer)
		defer func() { _ = client.conn.Close() }()
		client.send(mcbp.StreamRequest{
			VBucket: 3, Opaque: mcbp.Opaque{1}, Start: start, SnapStart: snapStart, SnapEnd: snapEnd, End: mcbp.EndSeqnoForever,
			VBUUID: log[len(log)-1].UUID,
		}.Append(nil))
		marker, err := mcbp.ParseSnapshotMarker(client.until(mcbp.OpDCPSnapshotMarker, false))
		require.NoError(t, err)
		document, err := mcbp.ParseMutation(client.until(mcbp.OpDCPMutation, false))
		require.NoError(t, err)
		assert.Equal(t, start+1, document.BySeqno)
		return marker.Start, marker.End
	}
	check := func(source string) {
		for _, c := range []struct{ start, snapStart, snapEnd, want uint64 }{{8, 0, 20, 0}, {8, 5, 20, 5}, {8, 5, 8, 5}, {8, 8, 8, 8}} {
			first, last := markerAfter(c.start, c.snapStart, c.snapEnd)
			assert.Equal(t, []uint64{c.want, 20}, []uint64{first, last}, "%s: %+v", source, c)
		}
	}
	check("memory")
	b.node.mustBeOurs(t)
	b.restart()
	b.create()
	check("disk")
}

// A replica reports up to which seqno it has undecided durable writes: after a failover, the
// survivor with the most of them must become active.
func TestAReplicaReportsItsPreparedSeqno(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:prepared", kv.Consumer)
	stream := producer.feed(3, 0)
	marker := mcbp.SnapshotMarker{Start: 1, End: 3, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}
	producer.snapshot(stream, marker, 1, 2)
	prepare := mcbp.Prepare{
		VBucket: 3, Opaque: stream.Opaque, BySeqno: 3, RevSeqno: 1, CAS: 3 << 16, Level: mcbp.DurabilityMajority,
		Key: append(mcbp.AppendCollectionID(nil, 0), key(3)...), Value: []byte("1"), Datatype: mcbp.DatatypeJSON,
	}
	producer.send(prepare.Append(nil))
	eventually(t, "the prepared write has arrived", func() bool {
		states, err := b.VBucketStates(t.Context())
		require.NoError(t, err)
		return states[3].HighPreparedSeqno == 3
	})
}

// A replica discards the changes that its active lacks, and asks again from there, or from the
// beginning.
func TestAReplicaDiscardsChangesThatItsActiveLacks(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	before := b.dcp("replication:before", kv.Consumer)
	marker := mcbp.SnapshotMarker{Start: 1, End: 10, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}
	before.snapshot(before.feed(3, 0), marker, 1, 10)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 10))
	require.NoError(t, before.conn.Close())
	eventually(t, "the node has noticed", func() bool {
		connections, err := b.DCPConnections(t.Context())
		require.NoError(t, err)
		return len(connections) == 0
	})

	after := b.dcp("replication:after", kv.Consumer)
	after.send(mcbp.AddStream{VBucket: 3, Opaque: mcbp.Opaque{1}}.Append(nil))
	f := after.until(mcbp.OpDCPStreamReq, false)
	request, err := mcbp.ParseStreamRequest(f)
	require.NoError(t, err)
	assert.EqualValues(t, 10, request.Start)
	back := mcbp.Response(f, mcbp.StatusRollback)
	back.Value = binary.BigEndian.AppendUint64(nil, 4)
	after.send(back.Frame())
	request, err = mcbp.ParseStreamRequest(after.until(mcbp.OpDCPStreamReq, false))
	require.NoError(t, err)
	assert.LessOrEqual(t, request.Start, uint64(4))
	info, err := b.VBucketDetails(t.Context(), 3)
	require.NoError(t, err)
	assert.Equal(t, request.Start, info.HighSeqno)
}
