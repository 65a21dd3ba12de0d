package restarts

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

func TestACrashedActiveThatCannotBeSavedIsOnlyDiscardedWithConsent(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		require.NoError(t, c.manager.Close(t.Context()))
		c.config.DivergedFolder = ""
		c.openManager()
		c.settle()
		crashed := c.crashBehind()
		c.startUnadmitted(crashed, func() { c.delete("old", 3) })
		c.settle()
		require.Len(t, c.status().Buckets[0].Held, 1)
		require.Contains(t, fmt.Sprint(c.status().Buckets[0].Problems), "DivergedFolder is empty")

		_, err := c.manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{crashed}})
		require.NoError(t, err)
		require.NoError(t, c.manager.AddBack(t.Context(), crashed, rebalance.DiscardDiverged()))
		run, err := c.manager.Rebalance(t.Context(), rebalance.Request{})
		require.NoError(t, err)
		_, err = run.Wait(t.Context())
		require.NoError(t, err)
		c.settle()
		c.requireHealthy()
		c.requireDocuments("new", 5)
	})
}
