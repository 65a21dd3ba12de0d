package rebalance_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

func TestReconfigure(t *testing.T) {
	long.Only(t)
	var given rebalance.Config
	w := newWorld(t, 3, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, noFault, func(c *rebalance.Config) { given = *c })

	wrong := given
	wrong.Connections, wrong.Credentials.Password = 100, "wrong"
	_, err := w.cluster.Reconfigure(w.ctx, wrong)
	require.ErrorContains(t, err, "Config.Connections is 100")

	// The password counts for the next connection, here that of a new bucket.
	wrong.Connections = 0
	restart, err := w.cluster.Reconfigure(w.ctx, wrong)
	require.NoError(t, err)
	assert.Empty(t, restart)
	require.Error(t, w.cluster.CreateBucket(w.ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 4}))

	changed := given
	changed.Nodes = append(changed.Nodes, w.node("n1"))
	changed.Throttle.MovesPerNode, changed.Seed, changed.Limits.Stop = 2, 7, time.Minute
	restart, err = w.cluster.Reconfigure(w.ctx, changed)
	require.NoError(t, err)
	assert.Equal(t, []string{"Limits", "Seed"}, restart)
	assert.Equal(t, []rebalance.Node{w.node("n0"), w.node("n1")}, w.cluster.Nodes())
	assert.Equal(t, 2, w.cluster.Throttle().MovesPerNode)
	require.NoError(t, w.cluster.CreateBucket(w.ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 4}))

	// What commands have changed since stays.
	require.NoError(t, w.cluster.SetThrottle(w.ctx, rebalance.Throttle{MovesPerNode: 1}))
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n2")))
	require.NoError(t, w.cluster.RemoveNode(w.ctx, "n2"))
	changed.Nodes[1].Weight, changed.KeepRemoved = 3, true
	_, err = w.cluster.Reconfigure(w.ctx, changed)
	require.NoError(t, err)
	assert.Equal(t, 1, w.cluster.Throttle().MovesPerNode)
	assert.Equal(t, 3, w.cluster.Nodes()[1].Weight)

	// A node that is refused keeps nothing else from being applied.
	changed.Nodes = append(changed.Nodes, rebalance.Node{Name: "again", Addr: w.node("n0").Addr}, w.node("n2"))
	_, err = w.cluster.Reconfigure(w.ctx, changed)
	var same *rebalance.SameEngineError
	require.ErrorAs(t, err, &same)
	assert.Equal(t, "again", same.Node)
	assert.Len(t, w.cluster.Nodes(), 3)
}
