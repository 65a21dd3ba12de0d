package clusters

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A second manager on the same nodes, with a store of its own, is refused before it touches the
// bucket. The first continues.
func TestCreateRefusesBucketOfAnotherManager(t *testing.T) {
	long.Only(t)
	var nodes []rebalance.Node
	for i := range 3 {
		node, err := kvnode.Start(kvnode.Options{Name: fmt.Sprintf("n%d", i)})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, node.Close()) })
		nodes = append(nodes, rebalance.Node{Name: node.Name(), Addr: node.Addr()})
	}
	open := func(kept store.Store, nodes []rebalance.Node) *rebalance.Cluster {
		cluster, err := rebalance.Open(t.Context(), rebalance.Config{Nodes: nodes, Store: kept})
		require.NoError(t, err)
		return cluster
	}
	mine, others := store.NewMemory(), store.NewMemory()
	first := open(mine, nodes[:2])
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}
	require.NoError(t, first.CreateBucket(t.Context(), bucket))

	second := open(others, nodes)
	err := second.CreateBucket(t.Context(), bucket)
	var taken *rebalance.BucketTakenError
	require.ErrorAs(t, err, &taken)
	assert.Equal(t, "orders", taken.Bucket)
	assert.NotEmpty(t, taken.UUID)

	// The node that only the second manager has reached belongs to it until it is removed there.
	_, err = second.Janitor(t.Context())
	require.NoError(t, err)
	var node *rebalance.NodeTakenError
	require.ErrorAs(t, first.AddNode(t.Context(), nodes[2]), &node)
	require.NoError(t, second.RemoveNode(t.Context(), "n2"))
	require.NoError(t, second.Close(t.Context()))
	require.NoError(t, first.AddNode(t.Context(), nodes[2]))
	run, err := first.Rebalance(t.Context(), rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	require.NoError(t, report.Err)

	// A manager that opens the same store counts as the same manager.
	require.NoError(t, first.Close(t.Context()))
	again := open(mine, nodes)
	report2, err := again.Janitor(t.Context())
	require.NoError(t, err)
	require.NoError(t, report2.Problem())
	require.NoError(t, again.Close(t.Context()))
	require.NoError(t, mine.Close())
	require.NoError(t, others.Close())
}

func TestAForeignBucketWithTooFewVBucketsFailsTheRebalance(t *testing.T) {
	w := clustertest.New(t, 2, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 64})
	client, err := kv.Connect(w.Ctx, kv.Endpoint{Node: "n1", Addr: w.Nodes["n1"].Addr(), Credentials: clustertest.Admin}, "")
	require.NoError(t, err)
	defer func() { _ = client.Close() }()
	require.NoError(t, client.CreateBucket(w.Ctx, "orders", "max_vbuckets=16"))
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n1")))

	report := w.Rebalance(rebalance.Request{})
	var size *rebalance.BucketSizeError
	require.ErrorAs(t, report.Err, &size)
	assert.Equal(t, &rebalance.BucketSizeError{Bucket: "orders", Has: 16, Needed: 64}, size)
	assert.ErrorContains(t, report.Err, `node n1: its bucket "orders" has 16 vbuckets, but 64 are needed: delete the bucket there`)
	assert.True(t, w.Map().Balanced("n0"), "nothing has been changed")
}

// If one node has no room for the bucket, it is deleted from the others. The next attempt may
// choose another size.
func TestAFailedCreationLeavesNoBucketBehind(t *testing.T) {
	long.Only(t)
	script := fault.NewScript(1)
	w := clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 8}, func(o *kvnode.Options) { o.Faults = script })
	full, err := script.Add(fault.Rule{
		Match: fault.Match{Node: "n2", Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpCreateBucket}},
		Do:    fault.Answer{Status: mcbp.StatusNoMemory},
	})
	require.NoError(t, err)
	require.ErrorIs(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 8}), mcbp.StatusNoMemory)
	full.Remove()
	for name, node := range w.Nodes {
		assert.Zero(t, node.VBuckets("invoices"), name)
	}
	require.NoError(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 16, NoReplicas: true}))
}

// Work that grows with the number of buckets shows in their epochs: each repair takes one.
func TestCreatingABucketStartsNoRepairOfTheOthers(t *testing.T) {
	long.Only(t)
	kept := store.NewMemory()
	bucket := rebalance.BucketConfig{Name: "b0", VBuckets: 2, Replicas: 1}
	w := clustertest.New(t, 2, 2, bucket, func(c *rebalance.Config) { c.Store = kept })
	buckets, err := store.NewBuckets(w.Ctx, kept)
	require.NoError(t, err)
	before, err := buckets.NextEpoch(w.Ctx)
	require.NoError(t, err)
	const more = 4
	for i := range more {
		bucket.Name = fmt.Sprintf("b%d", i+1)
		require.NoError(t, w.Cluster.CreateBucket(w.Ctx, bucket))
	}
	after, err := buckets.NextEpoch(w.Ctx)
	require.NoError(t, err)
	assert.Equal(t, uint64(more), after-before-1)
}

// Engines 7.2 refuse a setting that they don't know, and engines 8.0 need it.
func TestABucketIsCreatedOnEnginesOfDifferentVersions(t *testing.T) {
	long.Only(t)
	w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) {
		if o.Name == "n1" {
			o.Version = kvnode.Version72
		}
	})
	w.RequireDocuments(w.Write(20, "value of "))
}
