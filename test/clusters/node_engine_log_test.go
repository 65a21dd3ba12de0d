package clusters

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestAnEnginesLogIsReadThroughItsAgent(t *testing.T) {
	ctx, folder := t.Context(), t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(folder, "log"), 0o700))
	require.NoError(t,
		os.WriteFile(filepath.Join(folder, "log", "memcached.log.000000.txt"), []byte("2025-01-02T03:04:05 slow: <ud>key</ud>\n"), 0o600))
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	defer node.Close()
	agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
		Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0", EngineFolder: folder,
	})
	require.NoError(t, err)
	defer agent.Close(ctx)
	maps := store.NewMemory()
	defer maps.Close()
	c, err := rebalance.Open(ctx, rebalance.Config{
		Nodes: []rebalance.Node{{Name: "n0", Addr: node.Addr(), Agent: agent.Addr()}}, Store: maps,
	})
	require.NoError(t, err)
	defer c.Close(ctx)
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))

	text, absent, err := c.EngineLog(ctx, "n0", 1000)
	require.NoError(t, err)
	assert.Equal(t, "2025-01-02T03:04:05 slow: (hidden)\n", text)
	assert.Empty(t, absent)
	_, _, err = c.EngineLog(ctx, "n1", 1000)
	require.ErrorIs(t, err, rebalance.ErrUnknownNode)
}
