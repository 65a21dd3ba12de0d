package embedding

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

func TestUnmetConditionsAreStructured(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("a", "b")
		require.NoError(t, c.Await(e.ctx, rebalance.Healthy, rebalance.Balanced))
		require.NoError(t, c.AddNode(e.ctx, e.startNew("c")[0]))
		require.NoError(t, c.Await(e.ctx, rebalance.Healthy))
		unmet, err := c.Unmet(e.ctx, rebalance.Balanced, rebalance.Settled)
		require.NoError(t, err)
		assert.Equal(t, []rebalance.Unmet{
			{
				Condition: rebalance.Balanced, Kind: rebalance.ProblemMoves, Bucket: bucket, VBuckets: 4,
				Reason: "orders: 4 vbuckets have to move",
			},
		}, unmet)
		all, err := c.Problems(e.ctx)
		require.NoError(t, err)
		i := slices.IndexFunc(all, func(p rebalance.Problem) bool { return p.Kind == rebalance.ProblemUnbalanced })
		require.GreaterOrEqual(t, i, 0, "%+v", all)
		assert.Equal(t, rebalance.ActionRebalance, all[i].Remedies[1].Action)

		_, err = c.Unmet(e.ctx)
		require.ErrorIs(t, err, rebalance.ErrInvalidSetting)
		require.ErrorIs(t, c.Await(e.ctx, "helthy"), rebalance.ErrInvalidSetting)
	})
}

func TestAClusterIsNotSettledJustAfterANodeHasFrozen(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("a", "b")
		require.NoError(t, c.Await(e.ctx, rebalance.Settled))
		e.cut("b", everybody, true)
		ctx, cancel := context.WithTimeout(e.ctx, 20*time.Second)
		defer cancel()
		err := c.Await(ctx, rebalance.Settled)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		var late *rebalance.UnmetError
		require.ErrorAs(t, err, &late)
		assert.Equal(t, "b", late.Unmet[0].Node)
		assert.ErrorContains(t, err, "b is down")
	})
}
