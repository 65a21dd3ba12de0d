package rebalance_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// Clients go on over the connections that they have.
func TestClientsOfAFlushedBucketGoOn(t *testing.T) {
	long.Only(t)
	w := newWorld(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}, noFault)
	w.write(40, "before ")
	change, err := w.cluster.FlushBucket(w.ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, rebalance.BucketChange{Documents: 40}, change)
	for vb, chain := range w.activeMap() {
		for _, key := range []string{"key-0", "key-39"} {
			if w.vb(key) == uint16(vb) {
				_, err := w.client(chain.Active()).Get(w.ctx, uint16(vb), key)
				require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
			}
		}
	}
	w.requireAll(w.write(20, "after "))
	w.requireClean()
}

func TestAFlushedBucketMissesNothing(t *testing.T) {
	long.Only(t)
	w := newDiskWorld(t, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8})
	losses := func() []rebalance.PossibleLoss {
		status, err := w.cluster.Status(w.ctx)
		require.NoError(t, err)
		return status.Buckets[0].Losses
	}
	w.write(40, "before ")
	w.janitor()
	w.killed("n0")
	w.restarted("n0")
	w.janitor()
	require.NotEmpty(t, losses(), "there is no replica")
	_, err := w.cluster.FlushBucket(w.ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Empty(t, losses())
}

func TestAnAcknowledgedLossIsNotReportedAgainButTheNextOneIs(t *testing.T) {
	long.Only(t)
	w := newDiskWorld(t, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8})
	losses := func() []rebalance.PossibleLoss {
		status, err := w.cluster.Status(w.ctx)
		require.NoError(t, err)
		return status.Buckets[0].Losses
	}
	for _, round := range []string{"first ", "second "} {
		w.write(40, round)
		w.janitor()
		w.killed("n0")
		w.restarted("n0")
		w.janitor()
		reported := losses()
		require.NotEmpty(t, reported, "there is no replica")
		acknowledged, err := w.cluster.AcknowledgeLosses(w.ctx, "orders")
		require.NoError(t, err)
		assert.Equal(t, reported, acknowledged)
		w.janitor()
		assert.Empty(t, losses())
	}
	_, err := w.cluster.AcknowledgeLosses(w.ctx, "none")
	require.ErrorIs(t, err, store.ErrNotFound)
}

func TestNothingIsLeftOfADeletedBucketsGaps(t *testing.T) {
	long.Only(t)
	documents := store.NewMemory()
	w := newWorld(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}, noFault, func(c *rebalance.Config) { c.Store = documents })
	w.write(40, "before ")
	w.janitor()
	stored, err := documents.List(w.ctx, "gaps/")
	require.NoError(t, err)
	require.NotEmpty(t, stored)
	_, err = w.cluster.DeleteBucket(w.ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	stored, err = documents.List(w.ctx, "gaps/")
	require.NoError(t, err)
	assert.Empty(t, stored)
}
