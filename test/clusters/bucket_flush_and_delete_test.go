package clusters

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestClientsKeepTheirConnectionsOverAFlush(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1})
	w.Write(40, "before ")
	change, err := w.Cluster.FlushBucket(w.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, rebalance.BucketChange{Documents: 40}, change)
	for vb, chain := range w.Map() {
		for _, key := range []string{"key-0", "key-39"} {
			if w.VB(key) == uint16(vb) {
				_, err := w.Client(chain.Active()).Get(w.Ctx, uint16(vb), key)
				require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
			}
		}
	}
	w.RequireDocuments(w.Write(20, "after "))
	w.RequireClean()
}

func TestAFlushClearsTheReportedLosses(t *testing.T) {
	long.Only(t)
	w := clustertest.NewOnDisk(t, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8})
	losses := func() []rebalance.PossibleLoss {
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		return status.Buckets[0].Losses
	}
	w.Write(40, "before ")
	w.Janitor()
	w.Kill("n0")
	w.StartAgain("n0")
	w.Janitor()
	require.NotEmpty(t, losses(), "there is no replica")
	_, err := w.Cluster.FlushBucket(w.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Empty(t, losses())
}

func TestAnAcknowledgedLossIsNotReportedAgainButTheNextOneIs(t *testing.T) {
	long.Only(t)
	w := clustertest.NewOnDisk(t, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8})
	losses := func() []rebalance.PossibleLoss {
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		return status.Buckets[0].Losses
	}
	for _, round := range []string{"first ", "second "} {
		w.Write(40, round)
		w.Janitor()
		w.Kill("n0")
		w.StartAgain("n0")
		w.Janitor()
		reported := losses()
		require.NotEmpty(t, reported, "there is no replica")
		acknowledged, err := w.Cluster.AcknowledgeLosses(w.Ctx, "orders")
		require.NoError(t, err)
		assert.Equal(t, reported, acknowledged)
		w.Janitor()
		assert.Empty(t, losses())
	}
	_, err := w.Cluster.AcknowledgeLosses(w.Ctx, "none")
	require.ErrorIs(t, err, store.ErrNotFound)
}

func TestDeletingABucketDeletesItsGapRecords(t *testing.T) {
	long.Only(t)
	documents := store.NewMemory()
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1},
		func(c *rebalance.Config) { c.Store = documents })
	w.Write(40, "before ")
	w.Janitor()
	stored, err := documents.List(w.Ctx, "gaps/")
	require.NoError(t, err)
	require.NotEmpty(t, stored)
	_, err = w.Cluster.DeleteBucket(w.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	stored, err = documents.List(w.Ctx, "gaps/")
	require.NoError(t, err)
	assert.Empty(t, stored)
}

// Engines 7.2 have another form of DELETE_BUCKET, describe no single bucket, and ask for fewer
// iterations at login.
func TestBucketsOnOlderEnginesCanBeFlushedAndDeleted(t *testing.T) {
	long.Only(t)
	w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) {
		o.Version = kvnode.Version72
	})
	w.Write(40, "before ")
	change, err := w.Cluster.FlushBucket(w.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, rebalance.BucketChange{Documents: 40}, change, "no node has yet to do it")
	w.RequireDocuments(w.Write(20, "after "))

	change, err = w.Cluster.DeleteBucket(w.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, rebalance.BucketChange{Documents: 20}, change)
	for name := range w.Nodes {
		w.ForgetClient(name)
		assert.Nil(t, w.Client(name), "%s still has the bucket", name)
	}
}
