package clusters

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// withUncorrectedQuotas starts three nodes that a test can fill by lowering their quotas. They
// refuse the bucket's own quota, which the manager would otherwise restore.
func withUncorrectedQuotas(t *testing.T) *clustertest.World {
	const quota = 64 << 20
	script := fault.NewScript(1)
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1, QuotaBytes: quota}
	w := clustertest.NewWith(t, 3, 3, bucket, func(o *kvnode.Options) {
		o.Dir, o.DiskNoSync = t.TempDir(), true
		o.Faults = script
	})
	restores := func(f mcbp.Frame) bool { return string(f.Value()) == strconv.Itoa(quota) }
	_, err := script.Add(fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpSetParam}, Where: restores},
		Do:    fault.Answer{Status: mcbp.StatusInvalid},
	})
	require.NoError(t, err)
	return w
}

// requireBlamed checks that a rebalance has failed because of n1, and that its report says so.
func requireBlamed(t *testing.T, report *rebalance.Report, problems ...rebalance.NodeProblem) {
	t.Helper()
	require.Equal(t, rebalance.Failed, report.Outcome, "%v", report.Err)
	var down *rebalance.NodeDownError
	require.ErrorAs(t, report.Err, &down)
	assert.Equal(t, "n1", down.Node)
	assert.Contains(t, problems, down.Problem, "%v", down)
	assert.Contains(t, report.Message, "node n1 is ")
}

// A frozen node keeps its connections open and says nothing. Every wait for it would
// last for minutes.
func TestARebalanceFailsIfANodeFreezes(t *testing.T) {
	long.Only(t)
	t.Parallel()
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
	for name, freeze := range map[string]func(w *clustertest.World, run *rebalance.Run){
		"before": func(w *clustertest.World, _ *rebalance.Run) { w.Nodes["n1"].Pause() },
		"during its moves": func(w *clustertest.World, run *rebalance.Run) {
			for range run.Progress() {
				w.Nodes["n1"].Pause()
				return
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w := clustertest.New(t, 3, 3, bucket)
				defer w.Nodes["n1"].Resume()
				if name == "before" {
					freeze(w, nil)
				}
				run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{Keep: []string{"n0", "n1"}})
				require.NoError(t, err)
				if name != "before" {
					freeze(w, run)
				}
				report, err := run.Wait(w.Ctx)
				require.NoError(t, err)
				requireBlamed(t, report, rebalance.NodeFrozen)
				again := w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}})
				requireBlamed(t, again, rebalance.NodeFrozen)
				assert.Zero(t, again.MovesPlanned, "it is known by now")

				w.Nodes["n1"].Resume()
				require.Eventually(t, func() bool {
					return w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Outcome == rebalance.Complete
				}, time.Minute, 100*time.Millisecond)
			})
		})
	}
}

// The first sign of a node's death is a closed connection, which does not say whose fault that is.
func TestRebalanceErrorNamesDeadNode(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewWith(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 256, Replicas: 1},
			func(o *kvnode.Options) { o.Dir = t.TempDir() })
		run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		for range run.Progress() {
			w.Nodes["n1"].Kill()
			break
		}
		report, err := run.Wait(w.Ctx)
		require.NoError(t, err)
		requireBlamed(t, report, rebalance.NodeRefused, rebalance.NodeUnreachable) // embedded nodes reset connections
	})
}

// A full node takes no more from its replications, and says nothing about it.
func TestRebalanceErrorNamesFullNode(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := withUncorrectedQuotas(t)
		w.Write(64, "value")
		n1 := w.Client("n1")
		require.NoError(t, n1.SetQuota(w.Ctx, 100))
		w.Nodes["n1"].SetDiskRate(kvnode.DiskStalled)
		request := rebalance.Request{Keep: []string{"n1", "n2"}, Force: true}
		requireBlamed(t, w.Rebalance(request), rebalance.NodeFull)

		require.NoError(t, n1.SetQuota(w.Ctx, 100_000_000))
		w.Nodes["n1"].SetDiskRate(0)
		require.Equal(t, rebalance.Complete, w.Rebalance(request).Outcome)
	})
}

// An engine's memory fills up while its disk writes a large batch, and no seqno is persisted before
// the end of that batch.
func TestARebalanceWaitsForAFullNodeThatHasDataToPersist(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, batch := range map[string]time.Duration{"its disk is slow": 20 * time.Second, "its disk hangs": time.Hour} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w := withUncorrectedQuotas(t)
				w.Nodes["n1"].SetDiskRate(kvnode.DiskStalled)
				written := w.Write(64, "value")
				n1 := w.Client("n1")
				require.NoError(t, n1.SetQuota(w.Ctx, 100))
				defer time.AfterFunc(batch, func() {
					w.Nodes["n1"].SetDiskRate(0)
					assert.NoError(t, n1.SetQuota(w.Ctx, 100_000_000))
				}).Stop()
				report := w.Rebalance(rebalance.Request{Keep: []string{"n1", "n2"}, Force: true})
				if batch == time.Hour {
					requireBlamed(t, report, rebalance.NodeFull)
					return
				}
				require.NoError(t, report.Err)
				w.RequireDocuments(written)
			})
		})
	}
}

// The janitor names the node that it waits for, and repairs the vbuckets that don't
// depend on that node.
func TestADeadNodeFailsTheRebalanceButOtherVBucketsAreServed(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 64, Replicas: 1})
		require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
		run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
		require.NoError(t, err)
		for p := range run.Progress() {
			if p.MovesDone > 0 {
				break
			}
		}
		require.NoError(t, w.Nodes["n1"].Close())
		report, err := run.Wait(w.Ctx)
		require.NoError(t, err)
		require.Equal(t, rebalance.Failed, report.Outcome)
		janitor, err := w.Cluster.Janitor(w.Ctx)
		require.NoError(t, err)
		var waiting *rebalance.WaitingForNodes
		require.ErrorAs(t, janitor.Problem(), &waiting)
		assert.Equal(t, []string{"n1"}, waiting.Nodes)
		for vb, chain := range w.Map() {
			if !chain.Contains("n1") {
				_, err := w.Client(chain.Active()).Get(w.Ctx, uint16(vb), "no such key")
				require.ErrorIs(t, err, mcbp.StatusKeyNotFound, "vb %d is served", vb)
			}
		}
	})
}
