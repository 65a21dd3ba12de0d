package clusters

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestARebalanceRecoversLostVBucketsFromAnAddedBackNodeThatItEmpties(t *testing.T) {
	for name, request := range map[string]rebalance.Request{
		"removed":  {Remove: []string{"n2"}},
		"not kept": {Keep: []string{"n0", "n1"}},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w := clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16}, clustertest.LikeRealEngines(t))
				written := w.Write(100, "doc")
				report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}, AllowUnsafe: true})
				require.NoError(t, err)
				require.NotEmpty(t, report.Buckets[0].Lost)
				require.NoError(t, w.Cluster.AddBack(w.Ctx, "n2"))

				require.NoError(t, w.Rebalance(request).Err)
				assert.NotContains(t, w.Map().Nodes(), "n2")
				w.RequireDocuments(written)
			})
		})
	}
}
