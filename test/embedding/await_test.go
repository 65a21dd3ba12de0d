package embedding

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

func TestUnmetConditionsAreStructured(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		c := s.cluster("a", "b")
		require.NoError(t, c.Await(s.ctx, rebalance.Healthy, rebalance.Balanced))
		require.NoError(t, c.AddNode(s.ctx, s.startNew("c")[0]))
		require.NoError(t, c.Await(s.ctx, rebalance.Healthy))
		unmet, err := c.Unmet(s.ctx, rebalance.Balanced, rebalance.Settled)
		require.NoError(t, err)
		assert.Equal(t, []rebalance.Unmet{{Condition: rebalance.Balanced, Bucket: bucket, VBuckets: 4, Reason: "orders: 4 vbuckets have to move"}}, unmet)

		_, err = c.Unmet(s.ctx)
		require.ErrorIs(t, err, rebalance.ErrInvalidSetting)
		require.ErrorIs(t, c.Await(s.ctx, "helthy"), rebalance.ErrInvalidSetting)
	})
}

func TestAClusterIsNotSettledJustAfterANodeHasFrozen(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		c := s.cluster("a", "b")
		require.NoError(t, c.Await(s.ctx, rebalance.Settled))
		s.cut("b", everybody, true)
		ctx, cancel := context.WithTimeout(s.ctx, 20*time.Second)
		defer cancel()
		err := c.Await(ctx, rebalance.Settled)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		var late *rebalance.UnmetError
		require.ErrorAs(t, err, &late)
		assert.Equal(t, "b", late.Unmet[0].Node)
		assert.ErrorContains(t, err, "b is down")
	})
}
