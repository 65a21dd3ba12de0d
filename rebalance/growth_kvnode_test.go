package rebalance_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// Work that grows with the number of buckets shows in their epochs: each repair takes one.
func TestANewBucketCostsTheOthersNothing(t *testing.T) {
	long.Only(t)
	kept := store.NewMemory()
	bucket := rebalance.BucketConfig{Name: "b0", VBuckets: 2, Replicas: 1}
	w := newWorld(t, 2, 2, bucket, noFault, func(c *rebalance.Config) { c.Store = kept })
	buckets, err := store.NewBuckets(w.ctx, kept)
	require.NoError(t, err)
	before, err := buckets.NextEpoch(w.ctx)
	require.NoError(t, err)
	const more = 4
	for i := range more {
		bucket.Name = fmt.Sprintf("b%d", i+1)
		require.NoError(t, w.cluster.CreateBucket(w.ctx, bucket))
	}
	after, err := buckets.NextEpoch(w.ctx)
	require.NoError(t, err)
	assert.Equal(t, uint64(more), after-before-1)
}
