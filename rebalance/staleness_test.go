package rebalance

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// agedStore returns the check of a store's age, and the guard that uses it, for the bucket orders
// on fake nodes.
func agedStore(t *testing.T, world *fakeWorld, connect engineconn.Dial) (*nodes.Staleness, *nodes.Guard) {
	memory := store.NewMemory()
	buckets, err := store.NewBuckets(t.Context(), memory)
	require.NoError(t, err)
	config := Config{Store: memory}
	for name := range world.nodes {
		config.Nodes = append(config.Nodes, Node{Name: name, Addr: name + ":11210"})
	}
	_, err = buckets.Create(t.Context(), store.BucketDoc{
		Name: "orders", UUID: "1", VBuckets: 1, Servers: []string{"n0"}, Map: vbmap.Map{{"n0"}},
	})
	require.NoError(t, err)
	engines := enginecmd.NewEngines(connect, func(string) string { return "" })
	n := nodes.New(nodes.Options{
		Buckets: buckets, Members: catalog.NewMembers(config), Store: memory, Limits: &Limits{Query: time.Second},
	}, engines.Send)
	return n.Staleness, n.Guard
}

// The janitor may compare a new bucket's copies while the check runs.
func TestAStalenessCheckKeepsTheResultOfAConcurrentComparison(t *testing.T) {
	world := newFakeWorld(1)
	var staleness *nodes.Staleness
	staleness, guard := agedStore(t, world, func(node, bucket string) (engineconn.KV, error) {
		staleness.Trust("orders", "n0")
		return world.connect(node, bucket)
	})
	require.NoError(t, staleness.Check(t.Context(), "orders"))
	assert.NoError(t, guard.Problem(nodes.Change, "orders", ""))
}

// publishNewerMap gives a node a map that is newer than the store.
func publishNewerMap(t *testing.T, world *fakeWorld, node string) {
	client, err := world.connect(node, "orders")
	require.NoError(t, err)
	require.NoError(t, client.SetClusterConfig(t.Context(), "orders", 9, 9, []byte(`{"name":"orders","uuid":"1","rev":9,"revEpoch":9}`)))
}

func TestSilentNodesDoNotConfirmAStore(t *testing.T) {
	world := newFakeWorld(2)
	publishNewerMap(t, world, "n1")
	staleness, guard := agedStore(t, world, world.connect)
	var older *StoreOlderError

	world.setDown("n0", true)
	world.setDown("n1", true)
	require.ErrorIs(t, staleness.Check(t.Context(), "orders"), nodes.ErrNobodyAnswered)
	require.ErrorIs(t, guard.Pass(t.Context(), nodes.Change, "orders", ""), nodes.ErrNobodyAnswered)

	world.setDown("n1", false)
	require.ErrorAs(t, staleness.Check(t.Context(), "orders"), &older)
	world.setDown("n0", false)
	world.setDown("n1", true)
	require.ErrorAs(t, staleness.Check(t.Context(), "orders"), &older, "the finding stands although the node is silent now")
}

func TestNodeMapIsReadBeforeItIsOverwritten(t *testing.T) {
	world := newFakeWorld(2)
	publishNewerMap(t, world, "n1")
	staleness, guard := agedStore(t, world, world.connect)
	world.setDown("n1", true)
	require.NoError(t, staleness.Check(t.Context(), "orders"))
	staleness.Trust("orders", "n0") // the janitor has compared the copies of n0
	require.NoError(t, guard.ForPublisher().Map(t.Context(), "orders", "n0"))

	world.setDown("n1", false)
	var older *StoreOlderError
	require.ErrorAs(t, guard.ForPublisher().Map(t.Context(), "orders", "n1"), &older)
	require.ErrorAs(t, guard.ForPublisher().Map(t.Context(), "orders", "n0"), &older)
}

// Members that are not servers of the bucket may have copies from after the store was copied. Only
// opening the bucket there shows them.
func TestBucketOpenedToSearchForCopiesIsDeletedAfterwards(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.close()
		for _, node := range []string{"n0", "n1", "n2", "n3"} {
			fc.world.restart(node)
		}
		ops := fc.journal()
		fc.open(3)
		require.NoError(t, fc.janitor().Problem())
		created := slices.ContainsFunc(ops(), func(op fakeOp) bool { return op.Node == "n3" && op.What == "create bucket" })
		assert.True(t, created, "the node was searched for copies")
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		assert.False(t, fc.world.nodes["n3"].exists)
		assert.True(t, fc.world.nodes["n0"].exists)
	})
}

// The restart of a node breaks off the janitor. Its next run finds the bucket that the first one
// has opened.
func TestACancelledSearchForCopiesLeavesNoBucket(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.close()
		for _, node := range []string{"n0", "n1", "n2", "n3"} {
			fc.world.restart(node)
		}
		ended := make(chan error, 10)
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node != "n3" || op.What != "query" {
				return nil
			}
			<-ctx.Done()
			ended <- ctx.Err()
			return ctx.Err()
		})
		fc.open(3)
		synctest.Wait()
		fc.world.setGate(nil)
		fc.world.restart("n0")
		require.ErrorIs(t, <-ended, context.Canceled)
		require.NoError(t, fc.janitor().Problem())
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		assert.False(t, fc.world.nodes["n3"].exists)
	})
}
