package clusters

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// viaLocalhost returns the same node with its address spelt differently.
func viaLocalhost(n rebalance.Node) rebalance.Node {
	n.Addr = strings.Replace(n.Addr, "127.0.0.1", "localhost", 1)
	return n
}

func TestASecondNameForAnEngineIsRefused(t *testing.T) {
	one, other := clustertest.StartEngine(t), clustertest.StartEngine(t)
	cluster := clustertest.Open(t, rebalance.Config{Nodes: []rebalance.Node{one("n1"), other("n2")}})
	err := cluster.AddNode(t.Context(), viaLocalhost(one("n3")))
	var same *rebalance.SameEngineError
	require.ErrorAs(t, err, &same)
	assert.Equal(t, "n1", same.Member.Name)
	assert.Len(t, cluster.Nodes(), 2)

	// A node that was failed over comes back under its own name only.
	_, err = cluster.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{"n2"}})
	require.NoError(t, err)
	require.ErrorContains(t, cluster.AddNode(t.Context(), viaLocalhost(other("n4"))), "shearpin add-back n2")

	// Once its member is removed the engine can have any name.
	require.NoError(t, cluster.RemoveNode(t.Context(), "n2"))
	require.NoError(t, cluster.AddNode(t.Context(), viaLocalhost(other("n4"))))
}

func TestAnEngineOfAnotherClusterIsRefusedWithThatClustersName(t *testing.T) {
	one, other := clustertest.StartEngine(t), clustertest.StartEngine(t)
	first := clustertest.Open(t, rebalance.Config{Name: "shop", Nodes: []rebalance.Node{one("n1")}})
	require.NoError(t, first.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}))

	second := clustertest.Open(t, rebalance.Config{Name: "lab", Nodes: []rebalance.Node{other("a")}})
	err := second.AddNode(t.Context(), viaLocalhost(one("b")))
	var taken *rebalance.NodeTakenError
	require.ErrorAs(t, err, &taken)
	assert.Equal(t, "shop", taken.Cluster)

	// One that has the node in its configuration leaves it alone, and says so.
	third := clustertest.Open(t, rebalance.Config{Name: "test", Nodes: []rebalance.Node{one("c")}})
	require.ErrorAs(t, third.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "sessions", VBuckets: 4}), &taken)
	assert.Equal(t, "shop", taken.Cluster)
	status, err := third.Status(t.Context())
	require.NoError(t, err)
	require.Len(t, status.Contested, 1)
	assert.Contains(t, status.Contested[0].Reason, `"shop"`)

	report, err := first.Janitor(t.Context())
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	assert.Zero(t, report.Fixes())

	// Any cluster may add a node that another has removed.
	require.NoError(t, second.RemoveNode(t.Context(), "a"))
	require.NoError(t, first.AddNode(t.Context(), other("n2")))
}

// A store from before engines had identities may list one engine under two names. The janitor would
// make each vbucket active and replica in turn.
func TestAnEngineWithTwoNamesIsLeftAloneUntilOneIsRemoved(t *testing.T) {
	one := clustertest.StartEngine(t)
	other, err := kvnode.Start(kvnode.Options{Name: "other"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, other.Close()) })
	kept := store.NewMemory()
	t.Cleanup(func() { assert.NoError(t, kept.Close()) })
	before, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: kept, Nodes: []rebalance.Node{one("n1"), {Name: "n2", Addr: other.Addr()}},
	})
	require.NoError(t, err)
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}
	require.NoError(t, before.CreateBucket(t.Context(), bucket))
	require.NoError(t, before.Close(t.Context()))
	other.Kill() // or Open would refuse its new address

	// From now on n2 has n1's address, as if it had been added with it.
	cluster := clustertest.Open(t, rebalance.Config{Store: kept, Nodes: []rebalance.Node{one("n1"), viaLocalhost(one("n2"))}})
	report, err := cluster.Janitor(t.Context())
	require.NoError(t, err)
	var names *rebalance.TwoNamesError
	require.ErrorAs(t, report.Problem(), &names)
	assert.Equal(t, []string{"n1", "n2"}, names.Nodes)
	assert.Zero(t, report.Fixes())
	status, err := cluster.Status(t.Context())
	require.NoError(t, err)
	require.Len(t, status.Contested, 2)
	assert.Contains(t, status.Contested[0].Reason, "n1 and n2 are the same KV engine")

	require.NoError(t, cluster.RemoveNode(t.Context(), "n2"))
	report, err = cluster.Janitor(t.Context())
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	chains, err := cluster.Map(t.Context(), "orders")
	require.NoError(t, err)
	assert.Equal(t, []string{"n1"}, chains.Nodes())
	again, err := cluster.Janitor(t.Context())
	require.NoError(t, err)
	assert.Zero(t, again.Fixes(), "nothing flips any more")
}
