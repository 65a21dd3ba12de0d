//go:build long

package clusters

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// shortFrozenTimeout makes silent nodes count as down soon.
func shortFrozenTimeout(c *rebalance.Config) { c.Limits.Frozen = 3 * time.Second }

// An engine whose agent is down keeps serving its clients, and the manager can't stop it.
func TestAnEngineThatStillServesWithoutItsAgentIsNotFailedOver(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 3, 3, clustertest.Orders, a.OnMembers(t), shortFrozenTimeout)
		written := w.Write(100, "")
		require.NoError(t, a["n1"].Close(w.Ctx))
		request := rebalance.FailoverRequest{Nodes: []string{"n1"}}
		_, err := w.Cluster.Failover(w.Ctx, request)
		var serving *rebalance.StillServing
		require.ErrorAs(t, err, &serving)
		assert.Equal(t, request.Nodes, serving.Nodes)

		request.AllowUnsafe = true
		report, err := w.Cluster.Failover(w.Ctx, request)
		require.NoError(t, err)
		require.NoError(t, report.Err)
		w.RequireDocuments(written)
		require.Positive(t, w.ActivesOn("n1"), "the manager could not demote its copies")

		a.Start(t, w.Node("n1"))
		require.Eventually(t, func() bool { return w.ActivesOn("n1") == 0 }, 20*time.Second, 10*time.Millisecond)
	})
}

func TestANodeThatDiesWithItsAgentIsFailedOver(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 3, 3, clustertest.Orders, a.OnMembers(t), shortFrozenTimeout)
		written, m := w.Write(100, ""), w.Map()
		require.Eventually(t, func() bool { return len(w.UnequalReplicas(m)) == 0 }, 10*time.Second, 10*time.Millisecond)
		w.Nodes["n1"].Kill()
		require.NoError(t, a["n1"].Close(w.Ctx))
		report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.NoError(t, err)
		require.NoError(t, report.Err)
		w.RequireDocuments(written)
	})
}

// A replica's engine hangs, but its agent knows what it has confirmed.
func TestAFailoverDoesNotWaitForAReplicaThatHangs(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 4, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2}, a.OnMembers(t), shortFrozenTimeout)
		written, before := w.Write(100, ""), w.Map()
		require.Eventually(t, func() bool { return len(w.UnequalReplicas(before)) == 0 }, 10*time.Second, 10*time.Millisecond)
		w.Nodes["n2"].Pause()
		w.Nodes["n1"].Kill()
		report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		w.Nodes["n2"].Resume()
		require.NoError(t, err)
		for vb, chain := range before {
			if chain.Active() == "n1" {
				assert.Contains(t, report.Buckets[0].Promoted, uint16(vb), "%v", report.Err)
			}
		}
		require.Eventually(t, func() bool { // requests for n2's own vbuckets had to wait
			report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
			return err == nil && report.Err == nil
		}, 20*time.Second, 10*time.Millisecond)
		w.RequireDocuments(written)
	})
}

// Some of a node's vbuckets can't be failed over while another node is down. The node goes on
// serving these, and is replicated into.
func TestAPartlyFailedOverNodeKeepsItsRemainingReplicas(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 3, 3, clustertest.Orders, a.OnMembers(t), shortFrozenTimeout)
		written := w.Write(100, "")
		w.Nodes["n2"].Pause()
		report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		w.Nodes["n2"].Resume()
		require.NoError(t, err)
		require.NotEmpty(t, report.Buckets[0].Refused, "%v", report.Err)
		require.NotEmpty(t, report.Buckets[0].Promoted)
		m := w.Map()
		require.True(t, slices.ContainsFunc(m, func(chain vbmap.Chain) bool { return slices.Contains(chain.Replicas(), "n1") }))
		require.Eventually(t, func() bool { return w.Janitor().Fixes() == 0 && len(w.UnequalReplicas(m)) == 0 },
			20*time.Second, 10*time.Millisecond)
		for range 3 {
			require.Zero(t, w.Janitor().Fixes(), "no stream was closed that has to be reopened")
		}
		w.RequireDocuments(written)
	})
}

func TestWatchModeOnlyReportsWhichNodesWouldBeFailedOver(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 3, 3, clustertest.Orders, a.OnMembers(t), shortFrozenTimeout)
		events := w.Cluster.Events().Subscribe(1000)
		defer events.Close()
		require.NoError(t,
			w.Cluster.SetAutoFailover(w.Ctx, rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverWatch, After: 5, MaxNodes: 1}))
		before := w.Map()
		w.Nodes["n1"].Kill()
		for decided := false; !decided; {
			select {
			case event := <-events.C():
				var decision rebalance.AutoFailoverDecision
				if decision, decided = event.(rebalance.AutoFailoverDecision); decided {
					assert.Equal(t, []string{"n1"}, decision.Nodes)
					assert.Empty(t, decision.Refused, decision.Reason)
				}
			case <-w.Ctx.Done():
				t.Fatal("nothing was decided")
			}
		}
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		require.NotNil(t, status.AutoFailover.Decision)
		assert.Equal(t, before, w.Map(), "it only watches")
	})
}
