package engine

import (
	"encoding/binary"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// Healthy copies differ in these ways, so comparisons ignore them: see rebalance/internal/verify.

func isEmbedded() bool { return *program == "" && *endpoints == "" }

// mutationOf returns the first version of a key in a reading.
func (b *bucket) mutationOf(key string) mcbp.Mutation {
	reader := b.beginReading(kv.DCPOpen{})
	defer func() { _ = reader.conn.Close() }()
	for {
		m, err := mcbp.ParseMutation(reader.until(mcbp.OpDCPMutation, false))
		require.NoError(b.t, err)
		if string(m.Key[1:]) == key {
			return m
		}
	}
}

// setPersisted returns once a document is on disk.
func (b *bucket) setPersisted(key, value string, expiry uint32) {
	extras := binary.BigEndian.AppendUint32(make([]byte, 4), expiry)
	answer, err := b.Do(b.t.Context(), &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: 3, Key: []byte(key), Extras: extras, Value: []byte(value)})
	require.NoError(b.t, err)
	require.Equal(b.t, mcbp.StatusSuccess, answer.Status())
	b.fill(3, 1)
}

func TestAReplicaAppliesItsOwnMaximumTTLWhenADocumentArrives(t *testing.T) {
	for _, kind := range []string{"persistent", "ephemeral"} {
		t.Run(kind, func(t *testing.T) {
			name := newName()
			b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, kind)+";max_ttl=100000")
			b.become(3, mcbp.VBucketReplica)
			producer := b.dcp("replication:limited", kv.Consumer)
			marker := mcbp.SnapshotMarker{Start: 1, End: 1, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}
			producer.snapshot(producer.feed(3, 0), marker, 1, 1) // it never expires, and its CAS is from 1970
			eventually(t, "the document has arrived", func() bool { return b.copyOf(3).HighSeqno == 1 })

			got := b.reading()["k1"]
			assert.InDelta(t, time.Now().Unix()+100000, got.expiry, testTimeout.Seconds())
			assert.Equal(t, streamed{seqno: 1, cas: 1 << 16, expiry: got.expiry, value: "1"}, got)
		})
	}
}

func TestAnExpiredDocumentWithAPendingWriteLosesOnlyItsValue(t *testing.T) {
	long.Only(t)
	name := newName()
	b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, "ephemeral")) // a file would still have the value
	b.serve()
	b.setPersisted("session", "value", 5)
	b.chain(3, b.node.name, "silent")
	b.beginDurably(mcbp.OpSet, 3, "session")
	want := b.reading()["session"]
	require.False(t, want.isDeleted)
	eventually(t, "the document has expired", func() bool {
		answer, err := b.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 3, Key: []byte("session")})
		require.NoError(t, err)
		return answer.Status() == mcbp.StatusKeyNotFound
	})
	if want.value = ""; isEmbedded() { // it never modifies a version
		want.value = "value"
	}
	assert.Equal(t, want, b.reading()["session"])
}

func TestAnAbortedDurableDeleteChangesOnlyTheRevision(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		before, revision := b.reading(), b.mutationOf("k1").RevSeqno
		b.chain(3, b.node.name, "silent")
		require.Equal(t, mcbp.StatusSyncWriteAmbiguous, durableClient(b).ask(durably(mcbp.OpDelete, 3, "k1", time.Millisecond)))
		if !isEmbedded() {
			revision++
		}
		assert.Equal(t, revision, b.mutationOf("k1").RevSeqno)
		assert.Equal(t, before, b.reading())
	})
}

func TestCompressionDoesNotShowInAReading(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		require.NoError(t, b.SetParam(t.Context(), "compression_mode", "passive"))
		value := strings.Repeat("a", 60)
		compressed := []byte{60, 0, 'a', (59-1)<<2 | 2, 1, 0} // in Snappy: one letter, and 59 more from one byte back
		client := greeted(b, mcbp.FeatureSnappy)
		require.Equal(t, mcbp.StatusSuccess, client.ask(&mcbp.Packet{
			Opcode: mcbp.OpSet, VBucket: 3, Key: []byte("by client"), Extras: make([]byte, 8),
			Datatype: mcbp.DatatypeSnappy, Value: compressed,
		}))
		b.setPersisted("by engine", value, 0)
		isCompressed := func(key string) bool {
			return client.answer(&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 3, Key: []byte(key)}).Datatype()&mcbp.DatatypeSnappy != 0
		}
		require.True(t, isCompressed("by client"))
		require.False(t, isCompressed("by engine"))
		before := b.reading()
		assert.Equal(t, value, before["by client"].value)

		require.NoError(t, b.SetParam(t.Context(), "compression_mode", "active"))
		if !isEmbedded() { // it has no compressor
			eventually(t, "the engine has compressed the value", func() bool { return isCompressed("by engine") })
		}
		assert.Equal(t, before, b.reading())
	})
}
