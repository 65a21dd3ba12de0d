//go:build long

package rebalance_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// waitForNode returns when a node is in a state.
func (w *world) waitForNode(events <-chan rebalance.Event, node string, state rebalance.NodeState) rebalance.NodeStatus {
	w.t.Helper()
	for {
		status, err := w.cluster.Status(w.ctx)
		require.NoError(w.t, err)
		for _, is := range status.Nodes {
			if is.Node == node && is.State == state {
				return is
			}
		}
		select {
		case <-events:
		case <-w.ctx.Done():
			require.FailNow(w.t, "the node did not change", "%+v", status.Nodes)
		}
	}
}

func TestStatusSaysHowNodesAre(t *testing.T) {
	registry := prometheus.NewRegistry()
	w := newWorld(t, 2, 2, rebalance.BucketConfig{Name: "b", VBuckets: 4}, noFault, func(c *rebalance.Config) { c.Metrics = registry })
	events := w.cluster.Events().Subscribe(1000)
	defer events.Close()
	up := w.waitForNode(events.C(), "n1", rebalance.NodeUp)
	assert.NotEmpty(t, up.Version)
	assert.Empty(t, up.Reason)

	require.NoError(t, w.nodes["n1"].Close())
	down := w.waitForNode(events.C(), "n1", rebalance.NodeDown)
	assert.Equal(t, rebalance.NodeRefused, down.Problem)
	assert.Contains(t, down.Reason, w.nodes["n1"].Addr())
	w.waitForNode(events.C(), "n0", rebalance.NodeUp)
	assert.NoError(t, testutil.GatherAndCompare(registry, strings.NewReader(`
# HELP shearpin_node_problem The node's problem, whether it is up or down; missing if it has none.
# TYPE shearpin_node_problem gauge
shearpin_node_problem{node="n1",problem="refused"} 1
# HELP shearpin_node_up Whether the node is up. It is missing until the manager knows.
# TYPE shearpin_node_up gauge
shearpin_node_up{node="n0"} 1
shearpin_node_up{node="n1"} 0
`), "shearpin_node_up", "shearpin_node_problem"))
}

func TestStatusNamesAConfiguredNodeWithDocumentsOfItsOwn(t *testing.T) {
	kept := store.NewMemory()
	w := newWorld(t, 2, 1, stock, noFault, func(c *rebalance.Config) { c.Store = kept })
	require.NoError(t, w.cluster.Close(w.ctx))
	w.serveAlone("n1", stock, "its own")
	cluster, err := rebalance.Open(w.ctx, rebalance.Config{
		Store: kept, Credentials: admin, JanitorInterval: time.Hour, Nodes: []rebalance.Node{w.node("n1")},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.Background())) })
	_, err = cluster.Janitor(w.ctx)
	require.NoError(t, err)
	status, err := cluster.Status(w.ctx)
	require.NoError(t, err)
	require.Len(t, status.Contested, 1)
	assert.Equal(t, "n1", status.Contested[0].Node)
	assert.Contains(t, status.Contested[0].Reason, `"stock"`)
}

func TestStatusSaysWhatARebalanceWouldMove(t *testing.T) {
	w := newWorld(t, 3, 2, rebalance.BucketConfig{Name: "b", VBuckets: 16, Replicas: 1}, noFault)
	toMove := func() int {
		status, err := w.cluster.Status(w.ctx)
		require.NoError(t, err)
		require.False(t, status.Buckets[0].Map.Planning)
		return status.Buckets[0].Map.Moving
	}
	assert.Zero(t, toMove())
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n2")))
	plan, err := w.cluster.Plan(w.ctx, rebalance.Request{})
	require.NoError(t, err)
	require.NotEmpty(t, plan.Buckets[0].Moves)
	assert.Equal(t, len(plan.Buckets[0].Moves), toMove())

	move := func(r rebalance.Request) {
		run, err := w.cluster.Rebalance(w.ctx, r)
		require.NoError(t, err)
		_, err = run.Wait(w.ctx)
		require.NoError(t, err)
	}
	move(rebalance.Request{})
	assert.Zero(t, toMove())
	move(rebalance.Request{Keep: []string{"n0", "n1"}})
	assert.NotZero(t, toMove(), "n2 is still a member")
	require.NoError(t, w.cluster.RemoveNode(w.ctx, "n2"))
	assert.Zero(t, toMove())
}
