//go:build long

package clusters

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// requireSameRoles checks that both maps have the same actives and the same replicas, in any order.
func requireSameRoles(t *testing.T, want, got vbmap.Map) {
	t.Helper()
	require.Len(t, got, len(want))
	for vb, chain := range want {
		require.Equalf(t, chain.Active(), got[vb].Active(), "vb %d", vb)
		require.ElementsMatchf(t, chain.Replicas(), got[vb].Replicas(), "vb %d", vb)
	}
}

func TestAfterFailoverAndAddBackTheMapIsAsBefore(t *testing.T) {
	w := clustertest.New(t, 4, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1})
	before := w.Map()
	written := w.Write(200, "value")

	_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}})
	require.NoError(t, err)
	require.NotEqual(t, before, w.Map())
	require.NoError(t, w.Cluster.AddBack(w.Ctx, "n2"))
	plan, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	requireSameRoles(t, before, plan.Buckets[0].Target)
	report := w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome)
	requireSameRoles(t, before, w.Map())
	w.RequireDocuments(written)
}

// The intermediate map of the graceful failover must not be remembered as one to return to.
func TestAfterAGracefulFailoverAndAddBackTheMapIsAsBefore(t *testing.T) {
	w := clustertest.New(t, 4, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1})
	before := w.Map()
	run, err := w.Cluster.GracefulFailover(w.Ctx, []string{"n2"})
	require.NoError(t, err)
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	require.Equal(t, rebalance.Complete, report.Outcome)
	require.NoError(t, w.Cluster.AddBack(w.Ctx, "n2"))
	report = w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome)
	requireSameRoles(t, before, w.Map())
}

func TestAReplacementGetsTheVBucketsOfTheFailedNode(t *testing.T) {
	w := clustertest.New(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1})
	before := w.Map()
	_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}})
	require.NoError(t, err)
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
	report := w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome)
	for _, chain := range before {
		for i, name := range chain {
			if name == "n2" {
				chain[i] = "n3"
			}
		}
	}
	requireSameRoles(t, before, w.Map())
}

// Nodes with the same number of vbuckets get about the same amount of data.
func TestThePlanBalancesVBucketsOfDifferentSizes(t *testing.T) {
	w := clustertest.New(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 24})
	before := w.Map()
	large := map[uint16]bool{} // all on one node
	for vb, chain := range before {
		if chain.Active() == "n0" && len(large) < 6 {
			large[uint16(vb)] = true
		}
	}
	documents := map[uint16]int{}
	for i := 0; len(documents) < 24 || documents[emptiestOf(documents, large)] < 20; i++ {
		key := fmt.Sprint("key ", i)
		if vb := w.VB(key); (large[vb] && documents[vb] < 20) || documents[vb] == 0 {
			require.NoError(t, w.Set(key, "value"))
			documents[vb]++
		}
	}
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	plan, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	held := map[string]int{}
	for vb, chain := range plan.Buckets[0].Target {
		held[chain.Active()] += documents[uint16(vb)]
	}
	// 6 × 20 + 18: n0 gives n2 four vbuckets of its twelve, and cannot give it more.
	assert.InDelta(t, 138-12, held["n0"]+held["n2"], 8)
	assert.InDelta(t, held["n0"], held["n2"], 20, "%v", held)
	report := w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome)
	requireSameRoles(t, plan.Buckets[0].Target, w.Map())
}

// emptiestOf returns the large vbucket with the fewest documents.
func emptiestOf(documents map[uint16]int, large map[uint16]bool) (least uint16) {
	first := true
	for vb := range large {
		if first || documents[vb] < documents[least] {
			least, first = vb, false
		}
	}
	return least
}

// Past maps only save moves, so a rebalance can do without them.
func TestUnreadablePastMapsAreIgnored(t *testing.T) {
	s := store.NewMemory()
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	w := clustertest.New(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1},
		func(c *rebalance.Config) { c.Store = s })
	_, revision, err := s.Get(w.Ctx, "balanced/orders")
	require.NoError(t, err, "the first map is remembered too")
	_, err = s.CompareAndSet(w.Ctx, "balanced/orders", []byte("nonsense"), revision)
	require.NoError(t, err)
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
	report := w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome)
	assert.True(t, w.Map().Balanced("n0", "n1", "n2", "n3"))
}
