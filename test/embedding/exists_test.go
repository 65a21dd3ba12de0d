package embedding

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestEveryTakenNameMatchesErrExistsAndItsEarlierError(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		nodes := e.startNew("n0")
		c, ctx := e.open(e.config(nodes...)), t.Context()
		collection := func(name string) func() error {
			return func() error {
				_, err := c.CreateCollection(ctx, "stock", rebalance.Collection{Name: name})
				return err
			}
		}
		for _, step := range []struct {
			create  func() error
			earlier error
		}{
			{func() error {
				return c.CreateBucket(ctx, rebalance.BucketConfig{
					Name: "stock", VBuckets: 2, NoReplicas: true,
				})
			}, store.ErrConflict},
			{collection("shop"), rebalance.ErrInvalidSetting},
			{collection("shop.carts"), rebalance.ErrInvalidSetting},
		} {
			require.NoError(t, step.create())
			err := step.create()
			require.ErrorIs(t, err, rebalance.ErrExists)
			require.ErrorIs(t, err, step.earlier)
		}
		require.NotErrorIs(t, collection("shop.no good")(), rebalance.ErrExists)

		nodes[0].Group = "other"
		err := c.AddNode(ctx, nodes[0])
		require.ErrorIs(t, err, rebalance.ErrExists)
		require.ErrorIs(t, err, rebalance.ErrInvalidSetting)
		assert.ErrorIs(t, cluster.ErrUserExists, rebalance.ErrExists)
	})
}
