package embedding

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// replicasOf returns the number of replicas that the only bucket should have.
func (e *testEnv) replicasOf(c *rebalance.Cluster) int {
	status, err := c.Status(e.ctx)
	require.NoError(e.t, err)
	require.Len(e.t, status.Buckets, 1)
	return status.Buckets[0].Replicas
}

func TestANewBucketGetsReplicasUnlessItAsksForNone(t *testing.T) {
	for name, test := range map[string]struct {
		nodes  int
		bucket rebalance.BucketConfig
		want   int
	}{
		"one node":    {nodes: 1, want: 0},
		"two nodes":   {nodes: 2, want: 1},
		"three nodes": {nodes: 3, want: 2},
		"four nodes":  {nodes: 4, want: 2},
		"ephemeral":   {nodes: 3, bucket: rebalance.BucketConfig{Kind: rebalance.Ephemeral}, want: 1},
		"a number":    {nodes: 3, bucket: rebalance.BucketConfig{Replicas: 1}, want: 1},
		"none":        {nodes: 3, bucket: rebalance.BucketConfig{NoReplicas: true}, want: 0},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				c := e.open(e.config(e.startNew([]string{"n0", "n1", "n2", "n3"}[:test.nodes]...)...))
				test.bucket.Name, test.bucket.VBuckets = bucket, 4
				require.NoError(t, c.CreateBucket(e.ctx, test.bucket))
				assert.Equal(t, test.want, e.replicasOf(c))
				chains, err := c.Map(e.ctx, bucket)
				require.NoError(t, err)
				assert.Len(t, chains[0].Replicas(), test.want)
			})
		})
	}
}

func TestABucketWithoutReplicasNeverGetsTheDefault(t *testing.T) {
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		config := e.config(e.startNew("n0", "n1", "n2")...)
		c := e.open(config)
		none := rebalance.BucketConfig{Name: bucket, VBuckets: 4, Replicas: 1, NoReplicas: true}
		require.ErrorIs(t, c.CreateBucket(e.ctx, none), rebalance.ErrInvalidSetting)
		none.Replicas = 0
		require.NoError(t, c.CreateBucket(e.ctx, none))

		_, err := c.EditBucket(e.ctx, bucket, rebalance.BucketEdit{QuotaBytes: new(int64(512 << 20))})
		require.NoError(t, err)
		assert.Zero(t, e.replicasOf(c), "edited")
		require.NoError(t, c.Close(e.ctx))
		c = e.open(config)
		require.ErrorIs(t, c.CreateBucket(e.ctx, rebalance.BucketConfig{Name: bucket, VBuckets: 4}), rebalance.ErrExists)
		assert.Zero(t, e.replicasOf(c), "stored")
		require.NoError(t, c.Adopt(e.ctx, bucket))
		assert.Zero(t, e.replicasOf(c), "adopted")
	})
}
