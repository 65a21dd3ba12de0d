package clusters

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestReconfigureAppliesWhatItCanAndListsWhatNeedsARestart(t *testing.T) {
	long.Only(t)
	var given rebalance.Config
	w := clustertest.New(t, 3, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, func(c *rebalance.Config) { given = *c })

	wrong := given
	wrong.Connections, wrong.Credentials.Password = 100, "wrong"
	_, err := w.Cluster.Reconfigure(w.Ctx, wrong)
	require.ErrorContains(t, err, "Config.Connections is 100")

	// The password counts for the next connection, here that of a new bucket.
	wrong.Connections = 0
	restart, err := w.Cluster.Reconfigure(w.Ctx, wrong)
	require.NoError(t, err)
	assert.Empty(t, restart)
	require.Error(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 4}))

	changed := given
	changed.Nodes = append(changed.Nodes, w.Node("n1"))
	changed.Throttle.MovesPerNode, changed.Seed, changed.Limits.Stop = 2, 7, time.Minute
	restart, err = w.Cluster.Reconfigure(w.Ctx, changed)
	require.NoError(t, err)
	assert.Equal(t, []string{"Limits", "Seed"}, restart)
	assert.Equal(t, []rebalance.Node{w.Node("n0"), w.Node("n1")}, w.Cluster.Nodes())
	assert.Equal(t, 2, w.Cluster.Throttle().MovesPerNode)
	require.NoError(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 4, NoReplicas: true}))

	// Changes that commands have made since then are kept.
	require.NoError(t, w.Cluster.SetThrottle(w.Ctx, rebalance.Throttle{MovesPerNode: 1}))
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	require.NoError(t, w.Cluster.RemoveNode(w.Ctx, "n2"))
	changed.Nodes[1].Weight, changed.KeepRemoved = 3, true
	_, err = w.Cluster.Reconfigure(w.Ctx, changed)
	require.NoError(t, err)
	assert.Equal(t, 1, w.Cluster.Throttle().MovesPerNode)
	assert.Equal(t, 3, w.Cluster.Nodes()[1].Weight)

	// If one node is refused, the other changes are still applied.
	changed.Nodes = append(changed.Nodes, rebalance.Node{Name: "again", Addr: w.Node("n0").Addr}, w.Node("n2"))
	_, err = w.Cluster.Reconfigure(w.Ctx, changed)
	var same *rebalance.SameEngineError
	require.ErrorAs(t, err, &same)
	assert.Equal(t, "again", same.Node)
	assert.Len(t, w.Cluster.Nodes(), 3)
}

// With etcd a manager has no nodes in its configuration. When it goes back to a file, the old list
// must not undo commands.
func TestAConfigurationWithoutNodesDoesNotBringRemovedNodesBack(t *testing.T) {
	t.Parallel()
	kept := store.NewMemory()
	defer kept.Close()
	config := rebalance.Config{
		Store: kept, KeepRemoved: true, Management: rebalance.Management{Disabled: true},
		Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("nobody is there") },
	}
	listed := []rebalance.Node{{Name: "n1", Addr: "127.0.0.1:1"}, {Name: "n2", Addr: "127.0.0.1:2"}}
	open := func(nodes []rebalance.Node, then func(*rebalance.Cluster)) {
		config.Nodes = nodes
		cluster, err := rebalance.Open(t.Context(), config)
		require.NoError(t, err)
		then(cluster)
		require.NoError(t, cluster.Close(t.Context()))
	}
	remove := func(c *rebalance.Cluster) { require.NoError(t, c.RemoveNode(t.Context(), "n2")) }
	left := func(c *rebalance.Cluster) { assert.Equal(t, listed[:1], c.Nodes()) }

	open(listed, remove)
	open(nil, left)
	open(listed, func(c *rebalance.Cluster) {
		left(c)
		without := config
		without.Nodes = nil
		_, err := c.Reconfigure(t.Context(), without)
		require.NoError(t, err)
	})
	open(listed, left)
}
