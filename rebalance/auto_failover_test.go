package rebalance

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAutomaticFailoverNeedsAgents(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		watch := AutoFailoverSettings{Mode: AutoFailoverWatch, After: 30, MaxNodes: 1}
		require.ErrorContains(t, i.cluster.SetAutoFailover(t.Context(), watch), "needs an agent on every node")
		watch.After = 0.5
		require.ErrorContains(t, i.cluster.SetAutoFailover(t.Context(), watch), "after 500ms, must be 1s to 1h")
		require.NoError(t, i.cluster.SetAutoFailover(t.Context(), AutoFailoverSettings{Mode: AutoFailoverOff}))
		assert.Equal(t, AutoFailover{AutoFailoverSettings: AutoFailoverSettings{Mode: AutoFailoverOff}}, i.cluster.AutoFailover())
	})
}
