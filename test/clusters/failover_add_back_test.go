package clusters

import (
	"context"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// Documents that were replicated before the kill are served after the failover. Documents that are
// written afterwards survive when the node is added back with its old copies.
func TestAKilledNodeIsFailedOverAndAddedBack(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, replicas := range map[string]int{"one replica": 1, "two replicas": 2} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w := clustertest.NewOnDisk(t, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: replicas})
				written := w.Write(200, "first ")
				w.RequireDocuments(written)
				w.Kill("n0")
				report := w.FailOver("n0")
				require.NoError(t, report.Err)
				assert.NotEmpty(t, report.Buckets[0].Promoted)
				assert.NotContains(t, w.Map().Nodes(), "n0")
				w.RequireDocuments(written)
				writers := w.StartWriters(2)
				maps.Copy(written, w.Write(100, "second "))

				w.StartAgain("n0")
				require.NoError(t, w.Cluster.AwaitNode(w.Ctx, "n0"))
				require.NoError(t, w.Janitor().Problem())
				assert.Zero(t, w.ActivesOn("n0"))
				require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
				second := w.Rebalance(rebalance.Request{})
				maps.Copy(written, writers.Stop())
				require.NoError(t, second.Err)
				assert.True(t, w.Map().Balanced("n0", "n1", "n2", "n3"))
				w.RequireDocuments(written)
				w.RequireClean()
			})
		})
	}
}

// A node is failed over while it is frozen, and still has active copies when it resumes. No map
// lists it, and the janitor demotes its copies. Writes that it has taken meanwhile are kept until
// an operator discards them.
func TestWritesToAStaleActiveAreKeptUntilTheyAreDiscarded(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewOnDisk(t, 4, clustertest.Orders)
		written := w.Write(200, "first ")
		w.RequireDocuments(written)
		old := w.Map()
		w.Nodes["n0"].Pause()
		require.NoError(t, w.FailOver("n0").Err)
		assert.NotContains(t, w.Map().Nodes(), "n0")
		maps.Copy(written, w.Write(100, "second "))

		clustertest.Network(t).Stall("manager", w.Nodes["n0"].Addr(), true) // a client reaches it first
		w.Nodes["n0"].Resume()
		stale := uint16(0)
		for vb, chain := range old {
			if chain.Active() == "n0" {
				stale = uint16(vb)
			}
		}
		_, err := w.Client("n0").Set(w.Ctx, stale, "by an old map", []byte("lost"), 0, 0, 0)
		require.NoError(t, err)
		clustertest.Network(t).Stall("manager", w.Nodes["n0"].Addr(), false)
		require.NoError(t, w.Janitor().Problem())
		assert.Zero(t, w.ActivesOn("n0"))
		_, err = w.Client("n0").Set(w.Ctx, stale, "by an old map", []byte("lost"), 0, 0, 0)
		require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
		w.RequireDocuments(written)

		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
		report := w.Rebalance(rebalance.Request{})
		var kept *rebalance.DivergedCopies
		require.ErrorAs(t, report.Err, &kept)
		assert.Equal(t, map[uint16][]string{stale: {"n0"}}, kept.ByVB)
		w.RequireDocuments(written)
		assert.Equal(t, map[uint16][]string{stale: {"n0"}}, w.Janitor().Buckets[0].Kept)
		require.NoError(t, w.FailOver("n0").Err)
		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0", rebalance.DiscardDiverged()))
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		w.RequireDocuments(written)
		w.RequireClean()
	})
}

// An operator adds a node back as soon as its engine has started, before the health check has
// noticed that.
func TestAddingBackWaitsForTheWarmUp(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewOnDisk(t, 3, clustertest.Orders)
		w.RequireDocuments(w.Write(200, ""))
		w.Kill("n0")
		require.NoError(t, w.FailOver("n0").Err)
		require.Eventually(t, func() bool { return w.Cluster.NodeStatuses()[0].Gone() }, time.Minute, 100*time.Millisecond)
		w.Nodes["n0"].SetDiskRate(kvnode.DiskStalled)
		require.NoError(t, w.Nodes["n0"].Restart())
		began := time.Now()
		time.AfterFunc(10*time.Second, func() { w.Nodes["n0"].SetDiskRate(0) })
		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n0"))
		assert.GreaterOrEqual(t, time.Since(began), 10*time.Second, "the node was not loading")
	})
}

func TestANodeThatIsAddedBackCatchesUp(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	w := clustertest.NewOnDisk(t, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1})
	w.Write(40, "first ")
	w.Janitor()
	w.Kill("n1")
	require.NoError(t, w.FailOver("n1").Err)
	written := w.Write(400, strings.Repeat("long ", 20000))
	w.StartAgain("n1")
	require.NoError(t, w.Cluster.AwaitNode(w.Ctx, "n1"))
	require.NoError(t, w.Cluster.AddBack(w.Ctx, "n1"))
	require.NoError(t, w.Rebalance(rebalance.Request{Keep: []string{"n1"}}).Err)
	w.Janitor()
	status, err := w.Cluster.Status(w.Ctx)
	require.NoError(t, err)
	assert.Empty(t, status.Buckets[0].Losses)
	w.RequireDocuments(written)
}

func TestSavingDivergedChangesOnlyTimesOutWithoutProgress(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, apply := range map[string]time.Duration{"by default": 0, "unless the user has set a limit": 5 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				script := fault.NewScript(1)
				w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) {
					o.Dir, o.DiskNoSync, o.Faults = t.TempDir(), true, script
				},
					func(c *rebalance.Config) { c.DivergedFolder, c.Limits.Apply = t.TempDir(), apply })
				w.Ctx = t.Context()
				sent := func(opcodes ...mcbp.Opcode) fault.Match {
					return fault.Match{Node: "n1", Role: fault.Producer, Direction: fault.Sent, Opcodes: opcodes}
				}
				lost, err := script.Add(fault.Rule{Match: sent(mcbp.OpDCPSnapshotMarker, mcbp.OpDCPMutation), Do: fault.Drop{}})
				require.NoError(t, err)
				w.Write(160, "value")
				require.NoError(t, w.Nodes["n1"].Stop())
				lost.Remove()
				require.NoError(t, w.FailOver("n1").Err)
				w.StartAgain("n1")
				require.NoError(t, w.Cluster.AddBack(w.Ctx, "n1", rebalance.DiscardDiverged()))

				// for each of 80 changes
				slow, err := script.Add(fault.Rule{Match: sent(mcbp.OpDCPMutation), Do: fault.Delay{For: 5 * time.Second}})
				require.NoError(t, err)
				defer time.AfterFunc(330*time.Second, slow.Remove).Stop()
				report := w.Rebalance(rebalance.Request{})
				if apply > 0 {
					require.ErrorIs(t, report.Err, context.DeadlineExceeded)
					return
				}
				require.NoError(t, report.Err)
				assert.Greater(t, report.Ended.Sub(report.Started), 5*time.Minute)
			})
		})
	}
}
