package restarts

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

func TestRaiseOfMaxTTLFailsUntilAllServersHaveIt(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{MaxTTL: "1m"}, func(t *testing.T, c *cluster) {
		raised := rebalance.BucketSettings{MaxTTL: "1h"}
		refusal := c.refuse(fault.Match{Node: "n1"}, mcbp.OpSetParam, mcbp.StatusNotSupported)
		for range 2 { // the second edit finds its value in the store
			_, err := c.manager.EditBucket(t.Context(), "b", rebalance.BucketEdit{BucketSettings: raised})
			require.ErrorContains(t, err, "it still applies on n1")
		}
		refusal.Remove()
		assert.Len(t, c.edit(raised).Limits, 1)
		assert.Equal(t, []string{"3600", "3600"}, c.parameter("max_ttl"))

		c.stop("n1")
		assert.Empty(t, c.edit(raised).Limits, "this is no raise any more")
	})
}
