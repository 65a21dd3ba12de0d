package rebalance_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// Engines 7.2 have another form of DELETE_BUCKET, describe no single bucket, and ask for fewer iterations at login.
func TestBucketsOnOlderEnginesCanBeFlushedAndDeleted(t *testing.T) {
	long.Only(t)
	w := newWorldOf(t, 2, 2, restartedBucket, noFault, func(o *kvnode.Options) {
		o.Version = kvnode.Version72
	})
	w.write(40, "before ")
	change, err := w.cluster.FlushBucket(w.ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, rebalance.BucketChange{Documents: 40}, change, "no node has yet to do it")
	w.requireAll(w.write(20, "after "))

	change, err = w.cluster.DeleteBucket(w.ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, rebalance.BucketChange{Documents: 20}, change)
	clear(w.clients)
	for name := range w.nodes {
		assert.Nil(t, w.client(name), "%s still has the bucket", name)
	}
}
