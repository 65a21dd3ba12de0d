package engine

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// These rules are about who must confirm a durable write. A failover relies on them.

// chain makes a vbucket active with a topology of one chain.
func (b *bucket) chain(vb uint16, members ...string) {
	require.NoError(b.t, b.SetVBucket(b.t.Context(), vb, mcbp.VBucketActive, [][]string{members}))
}

// replica streams a vbucket from the beginning, as a member of its topology.
func (b *bucket) replica(vb uint16, name string) *peer {
	p := b.dcp("replication:"+name, kv.Producer)
	for key, value := range map[string]string{"consumer_name": name, "enable_sync_writes": "true"} {
		p.send(mcbp.Control{Key: key, Value: value}.Append(nil))
		require.Equal(b.t, mcbp.StatusSuccess, p.until(mcbp.OpDCPControl, true).Status(), key)
	}
	p.send(mcbp.StreamRequest{VBucket: vb, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	require.Equal(b.t, mcbp.StatusSuccess, p.until(mcbp.OpDCPStreamReq, true).Status())
	return p
}

// awaitPrepare waits for a replica's next prepare, and returns its seqno.
func (p *peer) awaitPrepare() uint64 {
	prepare, err := mcbp.ParsePrepare(p.until(mcbp.OpDCPPrepare, false))
	require.NoError(p.t, err)
	return prepare.BySeqno
}

// confirm acknowledges a replica's prepares up to a seqno, and waits until the node has read that.
func (p *peer) confirm(vb uint16, seqno uint64) {
	p.send(mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: vb, Opaque: mcbp.Opaque{1}, Seqno: seqno}.Append(nil))
	p.send(mcbp.Control{Key: "enable_noop", Value: "true"}.Append(nil))
	p.until(mcbp.OpDCPControl, true)
}

func durableClient(b *bucket) *peer {
	return greeted(b, mcbp.FeatureXerror, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication)
}

// durably is a SET or DELETE that needs a majority.
func durably(op mcbp.Opcode, vb uint16, key string, timeout time.Duration) *mcbp.Packet {
	return &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority, Timeout: timeout}.AppendInfo(nil),
		Opcode: op, VBucket: vb, Key: []byte(key), Extras: defaultExtras(op),
	}
}

// beginDurably sends a durable change, and returns its client once it is prepared.
func (b *bucket) beginDurably(op mcbp.Opcode, vb uint16, key string) *peer {
	before, client := b.copyOf(vb).HighSeqno, durableClient(b)
	client.send(durably(op, vb, key, testTimeout).Frame())
	eventually(b.t, "the change is prepared", func() bool { return b.copyOf(vb).HighSeqno > before })
	return client
}

// A write times out without a majority of each chain, in which empty slots count too. Copies
// outside the topology don't count.
func TestADurableWriteNeedsAMajorityOfEachChain(t *testing.T) {
	self := theNode(t).name
	for name, c := range map[string]struct {
		topology [][]string
		// too few confirm the first write, and last completes the majority for the second.
		tooFew []string
		last   string
	}{
		"one replica":   {[][]string{{self, "b"}}, nil, "b"},
		"a stranger":    {[][]string{{self, "b"}}, []string{"x"}, "b"},
		"two replicas":  {[][]string{{self, "b", "c"}}, nil, "c"},
		"an empty slot": {[][]string{{self, "b", "c", ""}}, []string{"b"}, "c"},
		"the old chain": {[][]string{{self, "b"}, {self, "c"}}, []string{"c"}, "b"},
		"the new chain": {[][]string{{self, "b"}, {self, "c"}}, []string{"b"}, "c"},
	} {
		t.Run(name, func(t *testing.T) {
			name := newName()
			b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, "persistent")+";sync_writes_max_allowed_replicas=3")
			require.NoError(t, b.SetVBucket(t.Context(), 3, mcbp.VBucketActive, c.topology))
			require.Equal(t, c.topology, b.copyOf(3).Topology)
			b.admit()
			var replicas []*peer
			for _, name := range c.tooFew {
				replicas = append(replicas, b.replica(3, name))
			}
			last, client := b.replica(3, c.last), durableClient(b)
			write := func(timeout time.Duration) mcbp.Status {
				client.send(durably(mcbp.OpSet, 3, "k", timeout).Frame())
				for _, replica := range replicas {
					replica.confirm(3, replica.awaitPrepare())
				}
				return client.until(mcbp.OpSet, true).Status()
			}
			assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, write(50*time.Millisecond))
			last.awaitPrepare()
			replicas = append(replicas, last)
			assert.Equal(t, mcbp.StatusSuccess, write(testTimeout))
		})
	}
}

// A handover relies on this to know that a vbucket has had no durable write for a while.
func TestOnlyDurableWritesMoveTheDurableSeqnos(t *testing.T) {
	b := createServing(t)
	b.chain(3, b.node.name, "b")
	replica := b.replica(3, "b")
	durableSeqnos := func() [2]uint64 {
		info, err := b.VBucketSeqno(t.Context(), 3)
		require.NoError(t, err)
		return [2]uint64{info.HighPrepared, info.HighCompleted}
	}
	client := b.beginDurably(mcbp.OpSet, 3, "durable")
	seqno := replica.awaitPrepare()
	assert.Equal(t, [2]uint64{seqno, 0}, durableSeqnos())
	replica.confirm(3, seqno)
	require.Equal(t, mcbp.StatusSuccess, client.until(mcbp.OpSet, true).Status())
	eventually(t, "the write counts as completed", func() bool { return durableSeqnos() == [2]uint64{seqno, seqno} })

	_, err := b.Set(t.Context(), 3, "plain", nil, 0, 0, 0)
	require.NoError(t, err)
	b.chain(3, b.node.name, "b")
	assert.Equal(t, [2]uint64{seqno, seqno}, durableSeqnos())
}

func TestAnActiveWithoutReplicasAcknowledgesAloneUnlessItsChainHasEmptySlots(t *testing.T) {
	b := createServing(t)
	assert.Equal(t, mcbp.StatusSuccess, b.durableSet(3, "k"))
	b.chain(3, b.node.name, "")
	assert.Equal(t, mcbp.StatusDurabilityImpossible, b.durableSet(3, "k"))
}

// A replica's earlier confirmations don't count for later writes, so an active acknowledges none
// once its replica's stream has ended.
func TestAnActiveWithoutStreamsAcknowledgesNoDurableWrite(t *testing.T) {
	b := createServing(t)
	b.chain(3, b.node.name, "b")
	replica := b.replica(3, "b")
	client := b.beginDurably(mcbp.OpSet, 3, "first")
	replica.confirm(3, replica.awaitPrepare())
	require.Equal(t, mcbp.StatusSuccess, client.until(mcbp.OpSet, true).Status())
	require.NoError(t, replica.conn.Close())
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, client.answer(durably(mcbp.OpSet, 3, "second", 50*time.Millisecond)).Status())
}

// prepare sends a durable write of the document k<seqno> on a stream.
func (p *peer) prepare(stream mcbp.StreamRequest, seqno uint64) {
	p.prepareAt(mcbp.DurabilityMajority, stream, seqno)
}

func (p *peer) prepareAt(level mcbp.DurabilityLevel, stream mcbp.StreamRequest, seqno uint64) {
	prepare := mcbp.Prepare{
		VBucket: stream.VBucket, Opaque: stream.Opaque, BySeqno: seqno, RevSeqno: 1, CAS: seqno << 16, Level: level,
		Key: collectionKey(0, key(seqno)), Value: []byte("1"), Datatype: mcbp.DatatypeJSON,
	}
	p.send(prepare.Append(nil))
}

// awaitAck waits for the node's consumer to confirm prepares, and returns the seqno.
func (p *peer) awaitAck() uint64 {
	f := p.until(mcbp.OpDCPSeqnoAcknowledged, false)
	return binary.BigEndian.Uint64(f.Extras())
}

// A replica confirms a prepare only when it has the whole snapshot.
func TestReplicaConfirmsPrepareOnlyAfterCompleteSnapshot(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:confirms", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 3, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 1, 1)
	producer.prepare(stream, 2)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 2))
	assert.Zero(t, b.copyOf(3).HighPreparedSeqno)
	producer.prepare(stream, 3)
	assert.EqualValues(t, 3, producer.awaitAck(), "the first confirmation")
}

// After a crash, a prepare in half a snapshot doesn't count, so a failover may prefer a copy that
// lacks it.
func TestAReplicaConfirmsAPersistedPrepareOnlyOnceItsWholeSnapshotIsOnDisk(t *testing.T) {
	b := createRestartable(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:persists", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 3, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 1, 0)
	producer.prepare(stream, 1)
	producer.prepareAt(mcbp.DurabilityPersistToMajority, stream, 2)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 2))
	b.node.stallDisk(b)
	defer b.crash() // frees the disk
	producer.mutations(stream, 3, 3)
	assert.EqualValues(t, 1, producer.awaitAck(), "only the prepare that needs no disk")
}

// A backfill hides the levels of the durable writes in it. So a replica confirms nothing, not even
// later writes, until the backfill is on its disk.
func TestAReplicaConfirmsNothingUntilItsBackfillIsOnDisk(t *testing.T) {
	b := createRestartable(t)
	b.become(3, mcbp.VBucketReplica)
	b.become(4, mcbp.VBucketReplica)
	producer := b.dcp("replication:backfill", kv.Consumer)
	backfillAndWrite := func(vb uint16) kv.VBucketInfo {
		stream := producer.feed(vb, 0)
		producer.snapshot(stream, mcbp.SnapshotMarker{End: 5, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 1, 5)
		producer.snapshot(stream, mcbp.SnapshotMarker{Start: 6, End: 6, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 6, 0)
		producer.prepare(stream, 6)
		producer.snapshot(stream, mcbp.SnapshotMarker{Start: 7, End: 7, Flags: mcbp.SnapshotMemory}, 7, 0)
		producer.send(mcbp.Completion{
			Opcode: mcbp.OpDCPCommit, VBucket: vb, Opaque: stream.Opaque, Prepared: 6, Seqno: 7, Key: collectionKey(0, key(6)),
		}.Append(nil))
		eventually(t, "the commit has arrived", func() bool { return b.copyOf(vb).HighCompletedSeqno == 6 })
		return b.copyOf(vb)
	}
	backfillAndWrite(3)
	eventually(t, "the write is confirmed", func() bool { return b.copyOf(3).HighPreparedSeqno == 6 })

	b.node.stallDisk(b)
	assert.Zero(t, backfillAndWrite(4).HighPreparedSeqno, "although it has a committed write")
	b.crash() // frees the disk
}

// promoteWithAPrepare makes vbucket 3 active with a replica "b", after it has confirmed a durable
// write of k1 that it never saw committed.
func promoteWithAPrepare(t *testing.T) *bucket {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:inherited", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 1, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 1, 0)
	producer.prepare(stream, 1)
	require.EqualValues(t, 1, producer.awaitAck())
	require.NoError(t, producer.conn.Close())
	b.chain(3, b.node.name, "b")
	b.admit()
	_, err := b.Get(t.Context(), 3, "k1")
	require.ErrorIs(t, err, mcbp.StatusSyncWriteRecommitInProgress)
	return b
}

func TestAPromotedCopyCommitsTheWritesThatItInherits(t *testing.T) {
	b := promoteWithAPrepare(t)
	b.chain(3, b.node.name, "") // without a client's write behind it, the inherited one outlasts a topology without a majority
	b.chain(3, b.node.name, "b")
	replica := b.replica(3, "b")
	replica.confirm(3, replica.awaitPrepare())
	eventually(t, "the write is committed", func() bool { return b.copyOf(3).HighCompletedSeqno == 1 })
	_, err := b.Get(t.Context(), 3, "k1")
	assert.NoError(t, err)
}

// A bug of engines: when a topology has no majority, they mean to abort a client's write, but abort
// the inherited one before it.
func TestAnInheritedWriteIsLostIfTheTopologyLosesItsMajority(t *testing.T) {
	b := promoteWithAPrepare(t)
	b.beginDurably(mcbp.OpSet, 3, "later")
	b.chain(3, b.node.name, "")
	eventually(t, "the inherited write is decided", func() bool { return b.copyOf(3).HighCompletedSeqno >= 1 })
	_, err := b.Get(t.Context(), 3, "k1")
	assert.ErrorIs(t, err, mcbp.StatusKeyNotFound)
}
