//go:build long

package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// kitCluster is a cluster with agents, whose buckets have documents.
type kitCluster struct {
	*rebalancetest.Kit
	t       *testing.T
	manager *rebalance.Cluster
}

var replicated = rebalance.BucketConfig{Name: "orders", VBuckets: 6, Replicas: 1}

func openKit(t *testing.T, nodes int, buckets ...rebalance.BucketConfig) kitCluster {
	for i := range buckets {
		buckets[i].NoReplicas = buckets[i].Replicas == 0
	}
	kit, manager := rebalancetest.Open(t, rebalancetest.Options{Nodes: nodes, Agents: true}, buckets...)
	for _, bucket := range buckets {
		require.NoError(t, kit.Write(t.Context(), bucket.Name, 30))
	}
	actortest.Elapse(3 * time.Second) // until the documents are on disk, and the manager has seen them
	return kitCluster{kit, t, manager}
}

func (c kitCluster) failOverUnsafely(nodes ...string) {
	c.t.Helper()
	actortest.Elapse(10 * time.Second) // until the manager knows which nodes are down
	report, err := c.manager.Failover(c.t.Context(), rebalance.FailoverRequest{Nodes: nodes, AllowUnsafe: true})
	require.NoError(c.t, err)
	require.NoError(c.t, report.Err)
}

func (c kitCluster) rebalance(request rebalance.Request) *rebalance.Report {
	c.t.Helper()
	run, err := c.manager.Rebalance(c.t.Context(), request)
	require.NoError(c.t, err)
	report, err := run.Wait(c.t.Context())
	require.NoError(c.t, err)
	return report
}

// buckets returns the status of each bucket, sorted by name.
func (c kitCluster) buckets() []rebalance.BucketStatus {
	c.t.Helper()
	status, err := c.manager.Status(c.t.Context())
	require.NoError(c.t, err)
	return status.Buckets
}

func TestRefusedBucketsDoNotStopTheOthers(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 3, rebalance.BucketConfig{Name: "a", VBuckets: 3}, replicated, rebalance.BucketConfig{Name: "z", VBuckets: 3})
		c.Kill("n1")
		c.failOverUnsafely("n1")
		report := c.rebalance(rebalance.Request{})
		assert.Equal(t, rebalance.Failed, report.Outcome)
		require.ErrorAs(t, report.Err, new(*rebalance.LostVBuckets))
		assert.Regexp(t, `^rebalance of "a" aborted: .* lost .*; rebalance of "z" aborted: .* lost `, report.Err.Error())
		require.NoError(t, c.Write(t.Context(), "orders", 30))

		c.Restart("n1")
		require.NoError(t, c.manager.AwaitNode(t.Context(), "n1"))
		require.NoError(t, c.manager.AddBack(t.Context(), "n1"))
		require.NoError(t, c.rebalance(rebalance.Request{}).Err)
		require.NoError(t, c.CheckWrites(t.Context()))
	})
}

func TestACrashAfterARefusalStillAbortsTheRebalance(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 3, rebalance.BucketConfig{Name: "a", VBuckets: 3}, replicated, rebalance.BucketConfig{Name: "z", VBuckets: 3})
		c.Kill("n1")
		c.failOverUnsafely("n1")
		c.Inject(fault.EarlyStreamEnd)
		report := c.rebalance(rebalance.Request{})
		require.ErrorAs(t, report.Err, new(*dcp.UnexpectedStreamEnd))
		assert.Len(t, report.Buckets, 2)
	})
}

func TestARebuildLeavesLostVBucketsAloneAndBuildsTheRest(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 12, Replicas: 1})
		c.Kill("n1")
		c.Kill("n2")
		c.failOverUnsafely("n1", "n2")
		report := c.rebalance(rebalance.Request{RebuildOnly: true})
		require.NoError(t, report.Err)
		assert.Equal(t, 8, report.Moves)
		assert.Equal(t, 2, c.buckets()[0].Map.Lost)
	})
}

func TestOneRebalanceEndsTheOutageOfAPowerFailure(t *testing.T) {
	for _, eviction := range []rebalance.Eviction{rebalance.AutoDelete, rebalance.FailNewData} {
		t.Run(string(eviction), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				cache := rebalance.BucketConfig{Name: "cache", VBuckets: 6, Replicas: 1, Kind: rebalance.Ephemeral, Eviction: eviction}
				c := openKit(t, 3, cache, replicated)
				for _, node := range []string{"n0", "n1", "n2"} {
					c.Kill(node)
				}
				c.Restart("n0")
				c.Restart("n2")
				c.failOverUnsafely("n1")
				require.Positive(t, c.buckets()[0].Map.Lost)
				needsConsent := eviction != rebalance.AutoDelete // n1 is silent, so its engine may still be running
				if needsConsent {
					require.ErrorAs(t, c.rebalance(rebalance.Request{}).Err, new(*rebalance.LostVBuckets))
				}
				require.NoError(t, c.rebalance(rebalance.Request{AllowLoss: needsConsent}).Err)
				require.NoError(t, c.Write(t.Context(), "orders", 30))
				require.NoError(t, c.Write(t.Context(), "cache", 30))
				assert.NotEmpty(t, c.buckets()[0].Losses)

				c.Restart("n1")
				require.NoError(t, c.manager.AwaitNode(t.Context(), "n1"))
				require.NoError(t, c.manager.AddBack(t.Context(), "n1"))
				require.NoError(t, c.rebalance(rebalance.Request{}).Err)
			})
		})
	}
}

func TestOnlyACacheIsGivenUpWhileAFailedOverNodeIsUp(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 2, rebalance.BucketConfig{Name: "cache", VBuckets: 2, Kind: rebalance.Ephemeral, Eviction: rebalance.AutoDelete},
			rebalance.BucketConfig{Name: "sessions", VBuckets: 2, Kind: rebalance.Ephemeral})
		c.failOverUnsafely("n1")
		require.ErrorAs(t, c.rebalance(rebalance.Request{}).Err, new(*rebalance.LostVBuckets))
		assert.Zero(t, c.buckets()[0].Map.Lost)
		assert.Equal(t, 1, c.buckets()[1].Map.Lost)
	})
}
