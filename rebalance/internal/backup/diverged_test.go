package backup_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// manifestWith returns a manifest with one more collection in the default scope, as the manager
// would number it.
func manifestWith(uid int, name string) []byte {
	const form = `{"uid":"%x","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"},{"name":%q,"uid":"%x"}]}]}`
	return fmt.Appendf(nil, form, uid, name, uid+7)
}

func collectionsOf(all []backup.Document) map[string]string {
	byKey := map[string]string{}
	for _, d := range all {
		byKey[d.Key] = d.Collection
	}
	return byKey
}

// Like an engine 8.0, the node forgets the bucket's manifest in a restart. Only its copies still
// know their collections.
func TestDivergedChangesKeepTheirCollectionsAfterARestart(t *testing.T) {
	ctx := t.Context()
	node, err := kvnode.Start(kvnode.Options{Name: "n1", Dir: t.TempDir(), DiskNoSync: true, BucketsOnDemand: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	at := kv.Endpoint{Node: "n1", Addr: node.Addr()}
	open := func(state mcbp.VBucketState) *kv.Client {
		client, err := kv.Connect(ctx, at, "")
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, client.Close()) })
		require.NoError(t, client.CreateBucket(ctx, "orders", "max_vbuckets=2"))
		require.NoError(t, node.Warm(ctx))
		require.NoError(t, client.SelectBucket(ctx, "orders"))
		require.NoError(t, client.SetVBucket(ctx, 1, state, nil))
		return client
	}
	client := open(mcbp.VBucketActive)
	require.NoError(t, node.SetManifest("orders", manifestWith(1, "items")))
	_, err = client.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureCollections})})
	require.NoError(t, err)
	for _, key := range []string{"\x00plain", "\x08item"} {
		_, err = client.Set(ctx, 1, key, []byte("value"), 0, 0, 0)
		require.NoError(t, err)
	}
	require.NoError(t, node.Stop())
	require.NoError(t, node.Restart())
	log, err := open(mcbp.VBucketReplica).FailoverLog(ctx, 1)
	require.NoError(t, err)
	forgotten, _ := node.Manifest("orders")
	require.NotContains(t, string(forgotten), "items")

	tail := workercmd.Tail{VB: 1, UUID: log[0].UUID, From: 1, To: 3} // the first seqno created the collection
	saved, err := backup.SaveDiverged(ctx, at, t.TempDir(), workercmd.Save{
		Bucket: "orders", UUID: "u", VBuckets: 2, Tails: []workercmd.Tail{tail},
	})
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"plain": "_default._default", "item": "_default.items"},
		collectionsOf(show(t, backup.Source{Folder: saved.Folder})))
}

// A disk-only stream of such a copy would wait for the rest of the snapshot.
func TestACopyThatWasCutOffInASnapshotIsSaved(t *testing.T) {
	ctx := t.Context()
	node, err := kvnode.Start(kvnode.Options{Name: "n1", Dir: t.TempDir(), DiskNoSync: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	require.NoError(t, node.CreateBucket("orders", 2))
	at := kv.Endpoint{Node: "n1", Addr: node.Addr()}
	client, err := kv.Connect(ctx, at, "orders")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, client.Close()) })
	require.NoError(t, client.SetVBucket(ctx, 1, mcbp.VBucketReplica, nil))

	conn, err := kv.OpenDCP(ctx, at, kv.DCPOpen{Bucket: "orders", Name: "replication", Role: kv.Consumer})
	require.NoError(t, err)
	defer kv.Abort(conn)
	_, err = conn.Write(mcbp.AddStream{VBucket: 1}.Append(nil))
	require.NoError(t, err)
	for isFed := false; !isFed; {
		f, err := vbstream.ReadFrame(conn, nil)
		require.NoError(t, err)
		answer := mcbp.Response(f, mcbp.StatusSuccess)
		frames := answer.Append(nil)
		if isFed = f.Opcode() == mcbp.OpDCPStreamReq; isFed {
			answer.Value = mcbp.AppendFailoverLog(nil, []mcbp.FailoverEntry{{UUID: 7}})
			frames = mcbp.SnapshotMarker{VBucket: 1, Opaque: f.Opaque(), End: 9, Flags: mcbp.SnapshotMemory}.Append(answer.Append(nil))
			for seqno := uint64(1); seqno <= 3; seqno++ {
				key := fmt.Append(nil, "\x00k", seqno)
				m := mcbp.Mutation{VBucket: 1, Opaque: f.Opaque(), BySeqno: seqno, RevSeqno: 1, CAS: seqno, Key: key}
				frames = m.Append(frames)
			}
		}
		_, err = conn.Write(frames)
		require.NoError(t, err)
	}
	require.NoError(t, client.SeqnoPersistence(ctx, 1, 3))

	saved, err := backup.SaveDiverged(ctx, at, t.TempDir(), workercmd.Save{
		Bucket: "orders", UUID: "u", VBuckets: 2, Tails: []workercmd.Tail{{VB: 1, UUID: 7, From: 1, To: 3, Open: true}},
	})
	require.NoError(t, err)
	assert.Equal(t, 2, saved.Changes)
}
