package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Files grow with every write until the node is told to compact them.
func TestAFileShrinksOnlyOnCompaction(t *testing.T) {
	b := createServing(t)
	for range 10 {
		b.fill(3, 30)
	}
	before := b.file(3)
	require.NoError(t, b.Compact(t.Context(), 3, time.Time{}))
	eventually(t, "what is left is in use", func() bool {
		now := b.file(3)
		return now.File < before.File || before.File == before.Data // the embedded node uses free places again
	})
	item, err := b.Get(t.Context(), 3, "k30")
	require.NoError(t, err)
	assert.Equal(t, "1", string(item.Value))
}

// Tombstones stay until a compaction is given a purge time. The last change of all is kept.
func TestTombstonesArePurgedOnRequest(t *testing.T) {
	b := createOn(t, realEngine(t, "compaction: it remembers all deletions"))
	b.serve()
	b.fill(3, 12)
	for i := range uint64(5) {
		_, err := b.Delete(t.Context(), 3, key(i+1), 0)
		require.NoError(t, err)
	}
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 17))
	deletions := func() string { return b.stat("dcp-vbtakeover 3 none", "on_disk_deletes") }
	require.NoError(t, b.Compact(t.Context(), 3, time.Time{}))
	assert.Equal(t, "5", deletions())
	require.NoError(t, b.Compact(t.Context(), 3, time.Now().Add(time.Hour)))
	assert.Equal(t, "1", deletions())
}

// If a durable delete commits while a backfill has yet to read the document, an ephemeral bucket
// gives the tombstone no time, and so purges it whatever the tombstone age.
func TestADurableDeleteDuringABackfillIsPurgedEarly(t *testing.T) {
	const documents, size = 40, 1 << 20 // more than a backfill buffers
	name := newName()
	config := bucketConfig(name, 16, "ephemeral") + ";ephemeral_metadata_purge_age=86400;ephemeral_metadata_purge_interval=1"
	b := createConfigured(t, realEngine(t, "such bug"), name, config)
	b.serve()
	for i := range uint64(documents) {
		_, err := b.Set(t.Context(), 3, key(i+1), make([]byte, size), 0, 0, 0)
		require.NoError(t, err)
	}
	deleteDurably := func(key string) {
		answer, err := b.Do(t.Context(), &mcbp.Packet{
			Magic: mcbp.MagicFramingRequest, Opcode: mcbp.OpDelete, VBucket: 3, Key: []byte(key),
			FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil),
		})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status())
	}
	deleteDurably(key(1))
	reader := b.dcp("stalled", kv.Producer)
	reader.send(mcbp.StreamRequest{VBucket: 3, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	reader.until(mcbp.OpDCPMutation, false)
	_, err := b.Delete(t.Context(), 3, key(documents-1), 0)
	require.NoError(t, err)
	deleteDurably(key(documents))

	purged := func() string { return b.stat("vbucket-details 3", "vb_3:ht_tombstone_purged_count") }
	eventually(t, "a tombstone is purged", func() bool { return purged() != "0" })
	assert.Equal(t, "1", purged(), "of three")
}

func (b *bucket) file(vb uint16) kv.FileSize {
	files, err := b.VBucketFiles(b.t.Context())
	require.NoError(b.t, err)
	return files[vb]
}

// A published map comes back unchanged on connections that have selected the bucket.
func TestAPublishedMapCanBeReadBack(t *testing.T) {
	b := createBucket(t)
	config := b.publish(100 << 10)
	got, err := b.ClusterConfig(t.Context())
	require.NoError(t, err)
	assert.Equal(t, string(config), string(got))
}

// A map without a bucket is kept separately from those of the buckets, for connections that have
// selected none.
func TestMapWithoutBucketIsStoredSeparately(t *testing.T) {
	on := theNode(t)
	admin := connect(t, on.endpoint, "")
	defer func() { _ = admin.Close() }()
	rev := time.Now().Unix()
	config := fmt.Sprintf(`{"rev":%d,"revEpoch":3,"nodesExt":[]}`, rev)
	require.NoError(t, admin.SetClusterConfig(t.Context(), "", 3, rev, []byte(config)))
	got, err := admin.ClusterConfig(t.Context())
	require.NoError(t, err)
	assert.Equal(t, config, string(got))
}

// The revisions of published maps begin at 1.
func TestRevisionsBeginAtOne(t *testing.T) {
	on := theNode(t)
	admin := connect(t, on.endpoint, "")
	defer func() { _ = admin.Close() }()
	assert.ErrorIs(t, admin.SetClusterConfig(t.Context(), "", 1, 0, []byte(`{"rev":0}`)), mcbp.StatusInvalid)
}
