package engine

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// These are the assumptions on which comparisons of copies rest: see rebalance/internal/verify.

// streamed is what a comparison looks at.
type streamed struct {
	seqno, cas    uint64
	flags, expiry uint32
	value         string
	isDeleted     bool
}

// beginReading requests vbucket 3 from disk, once all of its snapshot is there.
func (b *bucket) beginReading(open kv.DCPOpen) *peer {
	info, err := b.VBucketSeqno(b.t.Context(), 3)
	require.NoError(b.t, err)
	require.NoError(b.t, b.SeqnoPersistence(b.t.Context(), 3, max(info.High, info.SnapshotEnd)))
	return b.request(open, mcbp.StreamFlagDiskOnly, info.High)
}

// finishReading returns the last version of each key in the rest of the stream.
func (p *peer) finishReading() (map[string]streamed, mcbp.EndReason) {
	defer func() { _ = p.conn.Close() }()
	latest := map[string]streamed{}
	for {
		switch f := p.next(); f.Opcode() {
		case mcbp.OpDCPMutation:
			m, err := mcbp.ParseMutation(f)
			require.NoError(p.t, err)
			latest[string(m.Key[1:])] = streamed{seqno: m.BySeqno, cas: m.CAS, flags: m.Flags, expiry: m.Expiration, value: string(m.Value)}
		case mcbp.OpDCPDeletion:
			m, err := mcbp.ParseDeletion(f)
			require.NoError(p.t, err)
			latest[string(m.Key[1:])] = streamed{seqno: m.BySeqno, cas: m.CAS, isDeleted: true}
		case mcbp.OpDCPStreamEnd:
			end, err := mcbp.ParseStreamEnd(f)
			require.NoError(p.t, err)
			return latest, end.Reason
		}
	}
}

func (b *bucket) reading() map[string]streamed {
	latest, reason := b.beginReading(kv.DCPOpen{}).finishReading()
	require.Equal(b.t, mcbp.EndOK, reason)
	return latest
}

// mustDo sends a request for a key of vbucket 3, with a number of seconds if it has one.
func (b *bucket) mustDo(opcode mcbp.Opcode, key string, seconds ...uint32) {
	request := &mcbp.Packet{Opcode: opcode, VBucket: 3, Key: []byte(key)}
	for _, n := range seconds {
		request.Extras = binary.BigEndian.AppendUint32(nil, n)
	}
	answer, err := b.Do(b.t.Context(), request)
	require.NoError(b.t, err)
	require.Equal(b.t, mcbp.StatusSuccess, answer.Status())
}

const opEvictKey = 0x93

func inBothKinds(t *testing.T, test func(t *testing.T, b *bucket, kind string)) {
	for _, kind := range []string{"persistent", "ephemeral"} {
		t.Run(kind, func(t *testing.T) {
			name := newName()
			b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, kind))
			b.serve()
			b.fill(3, 4)
			test(t, b, kind)
		})
	}
}

func TestAReadingHasTheLatestVersionOfEachKey(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		b.mustDo(mcbp.OpTouch, "k1", 1000)
		b.mustDo(mcbp.OpDelete, "k2")
		for _, open := range []kv.DCPOpen{{}, {WithoutValues: true}, {OnlyKeys: true}} {
			latest, _ := b.beginReading(open).finishReading()
			assert.Equal(t, []uint64{5, 6, 3}, []uint64{latest["k1"].seqno, latest["k2"].seqno, latest["k3"].seqno}, "%+v", open)
		}
	})
}

func TestOnlyANewSeqnoChangesWhatAReadingShows(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, kind string) {
		before := b.reading()
		require.Len(t, before, 4)
		b.mustDo(mcbp.OpGetLocked, "k1", 30)
		if kind == "persistent" && *program != "" {
			b.mustDo(opEvictKey, "k2")
		}
		b.chain(3, b.node.name, "silent")
		b.beginDurably(mcbp.OpSet, 3, "k3")
		b.beginDurably(mcbp.OpDelete, 3, "k4")
		assert.Equal(t, before, b.reading())
	})
}

func TestATouchChangesTheVersionThatABackfillSends(t *testing.T) {
	const documents, size = 60, 1 << 20 // more than a backfill buffers
	name := newName()
	b := createConfigured(t, realEngine(t, "such bug"), name, bucketConfig(name, 16, "ephemeral"))
	b.serve()
	value := make([]byte, size)
	_, _ = rand.Read(value) // it never fails
	for i := range uint64(documents) {
		_, err := b.Set(t.Context(), 3, key(i+1), value, 0, 0, 0)
		require.NoError(t, err)
	}
	reader := b.beginReading(kv.DCPOpen{})
	reader.until(mcbp.OpDCPMutation, false)
	expiry := uint32(time.Now().Add(time.Hour).Unix())
	b.mustDo(mcbp.OpTouch, key(documents), expiry)

	disturbed, _ := reader.finishReading()
	assert.EqualValues(t, documents, disturbed[key(documents)].seqno)
	assert.NotZero(t, disturbed[key(documents)].expiry, "that version never had an expiry")
	assert.EqualValues(t, documents+1, b.reading()[key(documents)].seqno)
}

func TestARecreatedCopyHasAnotherUUID(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		before, err := b.VBucketSeqno(t.Context(), 3)
		require.NoError(t, err)
		b.become(3, mcbp.VBucketDead)
		require.NoError(t, b.DeleteVBucket(t.Context(), 3))
		b.become(3, mcbp.VBucketActive)
		after, err := b.VBucketSeqno(t.Context(), 3)
		require.NoError(t, err)
		assert.NotEqual(t, before.UUID, after.UUID)
	})
}

func TestADroppedCollectionLeavesNoTombstones(t *testing.T) {
	inBothKinds(t, func(t *testing.T, b *bucket, _ string) {
		require.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:8")))
		require.Equal(t, mcbp.StatusSuccess, greeted(b, mcbp.FeatureCollections).put(3, orders, "order"))
		require.Contains(t, b.reading(), "order")
		require.Equal(t, "orders", b.stat("collections-details 3", "vb_3:0x8:name"))

		require.NoError(t, b.SetManifest(t.Context(), manifest(2, "")))
		assert.Empty(t, b.stat("collections-details 3", "vb_3:0x8:name"))
		b.fill(3, 1)
		assert.NotContains(t, b.reading(), "order")
	})
}

func TestOnlyAStreamOfKeysHasADocumentWithADamagedValue(t *testing.T) {
	b := createOn(t, realEngine(t, "file for each vbucket"))
	b.node.mustBeOurs(t)
	b.serve()
	value := []byte(rand.Text())
	_, err := b.Set(t.Context(), 3, "damaged", value, 0, 0, 0)
	require.NoError(t, err)
	b.fill(3, 1)
	b.mustDo(opEvictKey, "damaged")
	files, err := filepath.Glob(filepath.Join(b.node.dir, b.name, "3.couch.*"))
	require.NoError(t, err)
	require.Len(t, files, 1)
	data, err := os.ReadFile(files[0])
	require.NoError(t, err)
	file, err := os.OpenFile(files[0], os.O_WRONLY, 0)
	require.NoError(t, err)
	defer file.Close()
	_, err = file.WriteAt([]byte{'!'}, int64(bytes.Index(data, value[:8])))
	require.NoError(t, err)

	docs, reason := b.beginReading(kv.DCPOpen{WithoutValues: true}).finishReading()
	assert.NotContains(t, docs, "damaged")
	if !b.node.is76(t) { // 7.6 only does so since 7.6.4
		assert.Equal(t, mcbp.EndBackfillFailed, reason)
	}
	keys, reason := b.beginReading(kv.DCPOpen{OnlyKeys: true}).finishReading()
	assert.Contains(t, keys, "damaged")
	assert.Equal(t, mcbp.EndOK, reason)
	assert.Error(t, b.Compact(t.Context(), 3, time.Time{}), "so the file never shrinks")
}
