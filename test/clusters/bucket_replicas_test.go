//go:build long

package clusters

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// setDurably writes a document with durability level majority to the active of a vbucket.
func setDurably(w *clustertest.World, vb uint16) mcbp.Status {
	w.T.Helper()
	node := w.Map()[vb].Active()
	client, err := kv.Connect(w.Ctx, kv.Endpoint{
		Node: node, Addr: w.Nodes[node].Addr(), Credentials: clustertest.Admin, Dial: clustertest.Dialer(w.T, "client"),
	}, w.Bucket.Name)
	require.NoError(w.T, err)
	defer func() { _ = client.Close() }()
	_, err = client.Do(w.Ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, []mcbp.Feature{
		mcbp.FeatureXerror, mcbp.FeatureSelectBucket, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication,
	})})
	require.NoError(w.T, err)
	answer, err := client.Do(w.Ctx, &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, Opcode: mcbp.OpSet, VBucket: vb, Key: []byte("durable"), Extras: make([]byte, 8),
		FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil),
	})
	require.NoError(w.T, err)
	return answer.Status()
}

func bucketLimits(w *clustertest.World) []string {
	w.T.Helper()
	status, err := w.Cluster.Status(w.Ctx)
	require.NoError(w.T, err)
	return status.Buckets[0].Limits
}

func TestBucketWithThreeReplicasAcceptsDurableWrites(t *testing.T) {
	w := clustertest.NewWith(t, 4, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 3}, clustertest.LikeRealEngines(t))
	for vb := range uint16(8) {
		assert.Equal(t, mcbp.StatusSuccess, setDurably(w, vb))
	}
	assert.Empty(t, bucketLimits(w))
}

// Managers of an earlier release left the engines at their default.
func TestRaisingReplicasToThreeWarnsOfEnginesThatWillRefuseDurableWrites(t *testing.T) {
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}
	w := clustertest.NewWith(t, 4, 4, bucket, clustertest.LikeRealEngines(t), func(config *rebalance.Config) {
		node := config.Nodes[1]
		client, err := kv.Connect(t.Context(), kv.Endpoint{Node: node.Name, Addr: node.Addr, Credentials: clustertest.Admin}, "")
		require.NoError(t, err)
		require.NoError(t, client.CreateBucket(t.Context(), "orders", "max_vbuckets=8;data_traffic_enabled=false"))
		require.NoError(t, client.Close())
	})
	assert.Empty(t, bucketLimits(w), "one replica is no problem")
	edit := func(replicas int) []string {
		change, err := w.Cluster.EditBucket(w.Ctx, "orders", rebalance.BucketEdit{Replicas: &replicas})
		require.NoError(t, err)
		return change.Limits
	}
	output := []string{"n1: durable writes to vbuckets with 3 replicas are refused until the KV engine is restarted"}
	require.Eventually(t, func() bool { return len(edit(3)) > 0 }, 10*time.Second, 10*time.Millisecond, "the engine has been asked")
	assert.Equal(t, output, edit(3))
	assert.Equal(t, output, bucketLimits(w))
	assert.Empty(t, edit(2))
	edit(3)
	require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
	for vb, chain := range w.Map() {
		want := mcbp.StatusSuccess
		if chain.Active() == "n1" {
			want = mcbp.StatusDurabilityImpossible
		}
		assert.Equal(t, want, setDurably(w, uint16(vb)), "active on %s", chain.Active())
	}

	w.Restart("n1")
	require.Eventually(t, func() bool { return len(bucketLimits(w)) == 0 }, 10*time.Second, 10*time.Millisecond, "it is created anew")
	w.AwaitServed(nil)
	for vb := range w.Map() {
		require.Eventually(t, func() bool { return setDurably(w, uint16(vb)) == mcbp.StatusSuccess }, 10*time.Second, 10*time.Millisecond)
	}
}

// Replicas equal their actives while clients write. A replica that has lost a write in transit is
// found, although it has the seqno of its active.
func TestReplicasAreVerifiedUnderWrites(t *testing.T) {
	script := fault.NewScript(1)
	w := clustertest.NewWith(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1},
		func(o *kvnode.Options) { o.Faults = script })
	verify := func(request rebalance.VerifyRequest) *rebalance.VerifyReport {
		t.Helper()
		report, err := w.Cluster.VerifyReplicas(w.Ctx, "orders", request)
		require.NoError(t, err)
		assert.Equal(t, 4, report.Replicas)
		return report
	}
	w.Write(40, "first ")
	writers := w.StartWriters(1)
	for _, request := range []rebalance.VerifyRequest{{}, {Documents: true}, {Values: true}} {
		report := verify(request)
		assert.True(t, report.Equal, "%+v", report.Differences)
		assert.Equal(t, request.Documents || request.Values, report.DocumentsRead >= 40)
	}
	writers.Stop()

	lost, err := script.Add(fault.Rule{
		Match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
			Where: func(f mcbp.Frame) bool { return bytes.HasSuffix(f.Key(), []byte("lost")) },
		}, Times: 1, Do: fault.Drop{},
	})
	require.NoError(t, err)
	require.NoError(t, w.Set("lost", "x"))
	vb := w.VB("lost")
	for i, more := 0, 0; more < 2; i++ { // later writes hide the gap
		if key := fmt.Sprint(i); w.VB(key) == vb {
			require.NoError(t, w.Set(key, "x"))
			more++
		}
	}
	assert.True(t, verify(rebalance.VerifyRequest{}).Equal, "histories and seqnos are equal")
	assert.Equal(t, 1, lost.Count())
	report := verify(rebalance.VerifyRequest{Documents: true})
	assert.False(t, report.Equal)
	assert.Equal(t, 3, report.EqualReplicas)
	require.Len(t, report.Differences, 1)
	assert.Equal(t, vb, report.Differences[0].VB)
	assert.Equal(t, rebalance.DiffersDocuments, report.Differences[0].Kind)
	assert.Regexp(t, `1 documents differ: "lost" has seqno \d+ on n. but is missing or old on n.`, report.Differences[0].Text)
	assert.Empty(t, report.Differences[0].Keep, "it could also be a deleted document that has come back")

	chain := w.Map()[vb]
	require.NoError(t, w.Nodes[chain[1]].Close())
	report = verify(rebalance.VerifyRequest{Documents: true})
	assert.Zero(t, report.EqualReplicas, "a node that does not answer proves nothing")
	for _, d := range report.Differences {
		assert.Equal(t, rebalance.NotCompared, d.Kind)
	}
	_, err = w.Cluster.VerifyReplicas(w.Ctx, "none", rebalance.VerifyRequest{})
	require.ErrorIs(t, err, store.ErrNotFound)
}
