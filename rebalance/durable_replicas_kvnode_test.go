//go:build long

package rebalance_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// setDurably writes a document with durability level majority to the active of a vbucket.
func (w *world) setDurably(vb uint16) mcbp.Status {
	w.t.Helper()
	node := w.activeMap()[vb].Active()
	client, err := kv.Connect(w.ctx, kv.Endpoint{Node: node, Addr: w.nodes[node].Addr(), Credentials: admin}, w.bucket.Name)
	require.NoError(w.t, err)
	defer func() { _ = client.Close() }()
	_, err = client.Do(w.ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, []mcbp.Feature{
		mcbp.FeatureXerror, mcbp.FeatureSelectBucket, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication,
	})})
	require.NoError(w.t, err)
	answer, err := client.Do(w.ctx, &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, Opcode: mcbp.OpSet, VBucket: vb, Key: []byte("durable"), Extras: make([]byte, 8),
		FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil),
	})
	require.NoError(w.t, err)
	return answer.Status()
}

func (w *world) limits() []string {
	w.t.Helper()
	status, err := w.cluster.Status(w.ctx)
	require.NoError(w.t, err)
	return status.Buckets[0].Limits
}

func TestABucketWithThreeReplicasTakesDurableWrites(t *testing.T) {
	w := newWorldOf(t, 4, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 3}, noFault, likeEngines(t))
	for vb := range uint16(8) {
		assert.Equal(t, mcbp.StatusSuccess, w.setDurably(vb))
	}
	assert.Empty(t, w.limits())
}

// Managers of an earlier release left the engines at their default.
func TestWhoWantsThreeReplicasIsToldOfEnginesThatThenRefuseDurableWrites(t *testing.T) {
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}
	w := newWorldOf(t, 4, 4, bucket, noFault, likeEngines(t), func(config *rebalance.Config) {
		node := config.Nodes[1]
		client, err := kv.Connect(t.Context(), kv.Endpoint{Node: node.Name, Addr: node.Addr, Credentials: admin}, "")
		require.NoError(t, err)
		require.NoError(t, client.CreateBucket(t.Context(), "orders", "max_vbuckets=8;data_traffic_enabled=false"))
		require.NoError(t, client.Close())
	})
	assert.Empty(t, w.limits(), "one replica is no problem")
	edit := func(replicas int) []string {
		change, err := w.cluster.EditBucket(w.ctx, "orders", rebalance.BucketEdit{Replicas: &replicas})
		require.NoError(t, err)
		return change.Limits
	}
	said := []string{"n1: durable writes to vbuckets with 3 replicas are refused until the KV engine is restarted"}
	require.Eventually(t, func() bool { return len(edit(3)) > 0 }, 10*time.Second, 10*time.Millisecond, "the engine has been asked")
	assert.Equal(t, said, edit(3))
	assert.Equal(t, said, w.limits())
	assert.Empty(t, edit(2))
	edit(3)
	require.NoError(t, w.rebalance(rebalance.Request{}).Err)
	for vb, chain := range w.activeMap() {
		want := mcbp.StatusSuccess
		if chain.Active() == "n1" {
			want = mcbp.StatusDurabilityImpossible
		}
		assert.Equal(t, want, w.setDurably(uint16(vb)), "active on %s", chain.Active())
	}

	w.restart("n1")
	require.Eventually(t, func() bool { return len(w.limits()) == 0 }, 10*time.Second, 10*time.Millisecond, "it is created anew")
	w.served(nil)
	for vb := range w.activeMap() {
		require.Eventually(t, func() bool { return w.setDurably(uint16(vb)) == mcbp.StatusSuccess }, 10*time.Second, 10*time.Millisecond)
	}
}
