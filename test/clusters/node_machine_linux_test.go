//go:build long

package clusters

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The node keeps its documents in memory, so like a real engine it says nothing about its disk.
func TestAgentsReportTheResourcesOfTheirMachine(t *testing.T) {
	ctx := t.Context()
	var nodes []rebalance.Node
	for _, name := range []string{"n0", "n1"} {
		node, err := kvnode.Start(kvnode.Options{Name: name})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, node.Close()) })
		agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
			Node: name, Engine: node.Addr(), Listen: "127.0.0.1:0", EngineFolder: t.TempDir(),
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, agent.Close(context.Background())) })
		nodes = append(nodes, rebalance.Node{Name: name, Addr: node.Addr(), Agent: agent.Addr()})
	}
	c, err := rebalance.Open(ctx, rebalance.Config{
		Store: store.NewMemory(), Nodes: nodes[:1], Management: rebalance.Management{Disabled: true},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close(context.Background())) })
	await := func(holds func(rebalance.Status) bool) (status rebalance.Status) {
		require.Eventually(t, func() bool { status, err = c.Status(ctx); return err == nil && holds(status) },
			time.Minute, 10*time.Millisecond)
		return status
	}
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}))
	n0 := await(func(s rebalance.Status) bool { return s.Nodes[0].Machine != nil && s.Nodes[0].Memory.Quota > 0 }).Nodes[0]
	assert.NotZero(t, n0.Disk.Size)
	assert.NotNil(t, n0.Disk.Free)
	assert.Zero(t, n0.Machine.ClockOffset)

	change, err := c.EditBucket(ctx, "orders", rebalance.BucketEdit{QuotaBytes: new(int64(n0.Machine.MemoryBytes))})
	require.NoError(t, err)
	require.Len(t, change.Limits, 1)
	assert.Contains(t, change.Limits[0], "the quota is too high for n0")
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "small", VBuckets: 4, NoReplicas: true}))
	limits, err := c.BucketLimits(ctx, "small")
	require.NoError(t, err)
	assert.Len(t, limits, 1, "it is the sum that counts")
	await(func(s rebalance.Status) bool {
		return slices.ContainsFunc(s.Warnings, func(w cluster.NodeWarning) bool { return w.Node == "n0" && w.Kind == cluster.WarningQuota })
	})

	require.NoError(t, c.AddNode(ctx, nodes[1]))
	n1 := await(func(s rebalance.Status) bool { return s.Nodes[1].Machine != nil }).Nodes[1]
	assert.NotNil(t, n1.Disk.Free, "although it has no bucket")
}
