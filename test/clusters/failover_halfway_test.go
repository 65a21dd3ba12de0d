//go:build long

package clusters

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestANodeThatReturnsHalfwayThroughARebuildKeepsAllItsCopies(t *testing.T) {
	for _, shape := range []struct{ nodes, replicas, groups int }{{5, 2, 1}, {6, 1, 3}} {
		t.Run(fmt.Sprintf("%+v", shape), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				orders := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: shape.replicas}
				w := clustertest.NewWith(t, shape.nodes, shape.nodes, orders, clustertest.LikeRealEngines(t), func(c *rebalance.Config) {
					for i := range c.Nodes {
						c.Nodes[i].Group = fmt.Sprint("rack-", i%shape.groups)
					}
				})
				written := w.Write(160, strings.Repeat("x", vbucketBytes/10))
				actortest.Elapse(3 * time.Second)
				before := w.Map()
				w.Kill("n0")
				w.FailOver("n0")
				require.NoError(t, w.Cluster.SetThrottle(w.Ctx, rebalance.Throttle{MovesPerNode: 1, BytesPerSecond: vbucketBytes}))
				rebuild, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{RebuildOnly: true})
				require.NoError(t, err)
				for progress := range rebuild.Progress() {
					if progress.Fraction > 0.6 {
						break
					}
				}
				require.NoError(t, rebuild.Stop(w.Ctx))
				stopped, err := rebuild.Wait(w.Ctx)
				require.NoError(t, err)
				require.Less(t, stopped.Moves, stopped.MovesPlanned)
				halfway := w.Map()

				w.StartAgain("n0")
				require.NoError(t, w.Cluster.AwaitNode(w.Ctx, "n0"))
				require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
				report := w.Rebalance(rebalance.Request{})
				require.NoError(t, report.Err)
				for vb, chain := range w.Map() {
					assert.Subset(t, append(halfway[vb], before[vb]...), chain, "vb %d", vb)
				}
				assert.Less(t, report.Bytes.Done, uint64(vbucketBytes/10))
				w.RequireClean()
				w.RequireDocuments(written)
			})
		})
	}
}
