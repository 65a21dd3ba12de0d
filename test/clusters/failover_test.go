package clusters

import (
	"encoding/json"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A node that answers stops serving before another is promoted.
func TestARunningNodeIsFailedOver(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 4, 4, clustertest.Orders)
	written := w.Write(200, "first ")
	w.RequireDocuments(written)
	require.NoError(t, w.FailOver("n0").Err)
	assert.Zero(t, w.ActivesOn("n0"))
	w.RequireDocuments(written)
	require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
	require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
	w.RequireDocuments(written)
	w.RequireClean()
}

// Clients that know only an old map ask for a new one on NOT_MY_VBUCKET. A temporary failure would
// keep them at the node for ever. The map that they get there still has the node: gocbcore hangs
// otherwise.
func TestARunningNodeRedirectsItsClientsOnceItIsFailedOver(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 4, 4, clustertest.Orders)
		w.Write(50, "first ")
		old := w.Map()
		require.NoError(t, w.FailOver("n0").Err)
		text, err := w.Client("n0").ClusterConfig(w.Ctx)
		require.NoError(t, err)
		var reported struct {
			Table struct {
				Servers []string `json:"serverList"`
				Map     [][]int  `json:"vBucketMap"`
			} `json:"vBucketServerMap"`
		}
		require.NoError(t, json.Unmarshal(text, &reported))
		assert.Contains(t, reported.Table.Servers, w.Nodes["n0"].Addr())
		now := w.Map()
		sent := func() (away int) {
			for vb, chain := range old {
				if chain.Active() != "n0" {
					continue
				}
				_, err := w.Client("n0").Set(w.Ctx, uint16(vb), "k", nil, 0, 0, 0)
				require.ErrorIs(t, err, mcbp.StatusNotMyVBucket, "vb %d", vb)
				assert.Equal(t, w.Nodes[now[vb].Active()].Addr(), reported.Table.Servers[reported.Table.Map[vb][0]], "vb %d", vb)
				away++
			}
			return away
		}
		assert.Positive(t, sent())

		require.NoError(t, w.Client("n0").DisableTraffic(w.Ctx)) // as if the node had hung before it was told to let them in
		require.NoError(t, w.Janitor().Problem())
		assert.Positive(t, sent())
	})
}

// The node's last acknowledged writes reach its replicas before one of them is promoted. So nothing
// is lost, and the node's copies can be used again.
func TestAFailoverWaitsForTheLastWritesOfARunningNode(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		script := fault.NewScript(1)
		w := clustertest.NewWith(t, 4, 4, clustertest.Orders, func(o *kvnode.Options) { o.Faults = script })
		written := w.Write(200, "first ")
		w.RequireDocuments(written)
		late, err := script.Add(fault.Rule{
			Match: fault.Match{
				Node: "n0", Role: fault.Producer, Direction: fault.Sent,
				Frames: fault.Requests, Opcodes: []mcbp.Opcode{mcbp.OpDCPSnapshotMarker},
			},
			Times: 1,
			Do:    fault.Hold{Until: fault.Match{Node: "n0", Opcodes: []mcbp.Opcode{mcbp.OpDisableTraffic}}},
		})
		require.NoError(t, err)
		maps.Copy(written, w.Write(200, "last "))
		require.NoError(t, late.Wait(w.Ctx, 1))
		require.NoError(t, w.FailOver("n0").Err)
		w.RequireDocuments(written)
		maps.Copy(written, w.Write(200, "after "))
		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		assert.Contains(t, w.Map().Nodes(), "n0")
		w.RequireDocuments(written)
		w.RequireClean()
	})
}

// A node dies in the middle of a rebalance and is failed over at once.
func TestANodeThatDiesInARebalanceIsFailedOver(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1})
		written := w.Write(200, "first ")
		w.RequireDocuments(written)
		require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
		run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
		require.NoError(t, err)
		for p := range run.Progress() {
			if p.MovesDone > 0 {
				break
			}
		}
		w.Kill("n1")
		report := w.FailOver("n1")
		require.NoError(t, report.Err)
		ended, err := run.Wait(w.Ctx)
		require.NoError(t, err)
		require.NotEqual(t, rebalance.Complete, ended.Outcome)
		require.NoError(t, w.Janitor().Problem())
		w.RequireDocuments(written)
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		assert.True(t, w.Map().Balanced("n0", "n2", "n3"))
		w.RequireDocuments(written)
	})
}

func TestAGracefulFailoverLosesNoConcurrentWrite(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 4, 4, clustertest.Orders)
		written := w.Write(100, "first ")
		writers := w.StartWriters(2)
		run, err := w.Cluster.GracefulFailover(w.Ctx, []string{"n0"})
		require.NoError(t, err)
		report, err := run.Wait(w.Ctx)
		require.NoError(t, err)
		maps.Copy(written, writers.Stop())
		require.NoError(t, report.Err)
		require.NotNil(t, report.Failover)
		assert.NotContains(t, w.Map().Nodes(), "n0")
		w.RequireDocuments(written)
		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		w.RequireDocuments(written)
		w.RequireClean()
	})
}

// A replica hangs, and then the active is lost. The other replica has everything since, so nobody
// has to wait for the one that hangs.
func TestAFailoverDoesNotWaitForAReplicaThatIsKnownToBeBehind(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewOnDisk(t, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2})
		written := w.Write(200, "")
		w.Nodes["n2"].Pause()
		w.Janitor()
		actortest.Elapse(10 * time.Second)
		w.Janitor() // fences it
		w.Kill("n0")
		report := w.FailOver("n0")
		for vb, chain := range w.Map() {
			require.NotEqual(t, "n0", chain.Active(), "vb %d", vb)
			if err := report.Buckets[0].Refused[uint16(vb)]; err != nil {
				require.Equal(t, "n2", chain.Active(), "%v", err)
			}
		}
		w.Nodes["n2"].Resume()
		// Otherwise it might return between the check of a failover and the failover, which would
		// then differ.
		require.Eventually(t, func() bool { return w.Cluster.NodeStatuses()[2].State == rebalance.NodeUp },
			20*time.Second, 10*time.Millisecond)
		require.Eventually(t, func() bool { return w.Janitor().Problem() == nil || w.FailOver("n0").Err == nil },
			20*time.Second, 10*time.Millisecond)
		w.RequireDocuments(written)
	})
}

// Two of three copies are lost before the first poll. They may have had writes that the
// third lacks.
func TestANewBucketIsNotAssumedToBeEmpty(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewOnDisk(t, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2})
		w.Kill("n0")
		w.Kill("n1")
		_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n0", "n1"}})
		var unsafe *rebalance.UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
	})
}

// A copy that was down while the others took writes is not safe to promote just because it is the
// last one left.
func TestACopyThatMissedWritesIsNotPromoted(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewOnDisk(t, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2})
		w.RequireDocuments(w.Write(100, "first "))
		w.Janitor()
		w.Kill("n2")
		w.Janitor()
		written, m := map[string]string{}, w.Map()
		for i := range 100 {
			if key := fmt.Sprint("second ", i); m[w.VB(key)].Active() != "n2" {
				require.NoError(t, w.Set(key, "value"))
				written[key] = "value"
			}
		}
		for _, name := range []string{"n0", "n1"} {
			require.NoError(t, w.Nodes[name].Stop()) // if they were killed, they would lose plain writes
			w.Kill(name)
		}
		w.StartAgain("n2")
		w.Janitor()
		_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n0", "n1"}})
		var unsafe *rebalance.UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
		require.Empty(t, unsafe.Lost)
		listed := 0
		for _, loss := range unsafe.Incomplete["orders"] {
			listed += len(loss.VBuckets)
		}
		assert.Equal(t, 16, listed)
		require.Eventually(t, func() bool {
			nodes := w.Cluster.NodeStatuses()
			return nodes[0].Gone() && nodes[1].Gone() && nodes[2].State == rebalance.NodeUp
		}, time.Minute, 100*time.Millisecond, "the advice depends on the health checks")
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		require.NotEmpty(t, status.Advice)
		for _, way := range status.Advice {
			assert.Contains(t, []string{"", "shearpin failover n0 n1 --allow-unsafe --check"}, way.Command)
		}

		w.StartAgain("n0")
		w.StartAgain("n1")
		require.Eventually(t, func() bool { return w.Janitor().Problem() == nil }, 20*time.Second, 10*time.Millisecond)
		w.RequireDocuments(written)
	})
}

func TestTheCheckOfAGracefulFailoverFailsIfANodeIsDown(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewOnDisk(t, 3, clustertest.Orders)
		w.Kill("n1")
		actortest.Elapse(10 * time.Second)
		_, err := w.Cluster.CheckGracefulFailover(w.Ctx, []string{"n1"})
		require.ErrorAs(t, err, new(*rebalance.NodeDownError))
		assert.Contains(t, w.FailOver("n1").Warning, "orders: durable writes to ")
	})
}
