package clusters

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// The control API answers any other error with status 500, as if the manager were at fault.
func TestAMistakeInANewNodeIsAnInvalidSetting(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 2, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 2})
		for _, node := range []rebalance.Node{{Name: ""}, {Name: "n 1"}, {Name: "n\x00"}, {Name: "n0"}, {Name: "n1", Weight: -1}} {
			node.Addr = w.Node("n1").Addr
			assert.ErrorIs(t, w.Cluster.AddNode(w.Ctx, node), rebalance.ErrInvalidSetting, "%q", node.Name)
		}
	})
}
