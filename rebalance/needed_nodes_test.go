//go:build long

package rebalance_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
)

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

// A frozen node keeps its connections open and says nothing. Every wait for it would last for minutes.
func TestRebalanceEndsWithAFrozenNode(t *testing.T) {
	t.Parallel()
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
	for name, freeze := range map[string]func(w *world, run *rebalance.Run){
		"before": func(w *world, _ *rebalance.Run) { w.nodes["n1"].Pause() },
		"during its moves": func(w *world, run *rebalance.Run) {
			for range run.Progress() {
				w.nodes["n1"].Pause()
				return
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w := newWorld(t, 3, 3, bucket, noFault)
				defer w.nodes["n1"].Resume()
				if name == "before" {
					freeze(w, nil)
				}
				run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{Keep: []string{"n0", "n1"}})
				require.NoError(t, err)
				if name != "before" {
					freeze(w, run)
				}
				report, err := run.Wait(w.ctx)
				require.NoError(t, err)
				requireBlamed(t, report, rebalance.NodeFrozen)
				again := w.rebalance(rebalance.Request{Keep: []string{"n0", "n1"}})
				requireBlamed(t, again, rebalance.NodeFrozen)
				assert.Zero(t, again.MovesPlanned, "it is known by now")

				w.nodes["n1"].Resume()
				require.Eventually(t, func() bool {
					return w.rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Outcome == rebalance.Complete
				}, time.Minute, 100*time.Millisecond)
			})
		})
	}
}

// The first sign of a node's death is a closed connection, which does not say whose fault that is.
func TestRebalanceNamesADeadNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w := newWorldOf(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 256, Replicas: 1}, noFault, func(o *kvnode.Options) { o.Dir = t.TempDir() })
		run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		for range run.Progress() {
			w.nodes["n1"].Kill()
			break
		}
		report, err := run.Wait(w.ctx)
		require.NoError(t, err)
		requireBlamed(t, report, rebalance.NodeRefused, rebalance.NodeUnreachable) // embedded nodes reset connections
	})
}

// A full node takes no more from its replications, and says nothing about it.
func TestRebalanceNamesAFullNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		onDisk := func(o *kvnode.Options) { o.Dir = t.TempDir() }
		w := newWorldOf(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}, noFault, onDisk)
		w.write(64, "value")
		n1 := w.client("n1")
		require.NoError(t, n1.SetQuota(w.ctx, 100))
		w.nodes["n1"].SetDiskRate(kvnode.DiskStalled)
		request := rebalance.Request{Keep: []string{"n1", "n2"}, Force: true}
		requireBlamed(t, w.rebalance(request), rebalance.NodeFull)

		require.NoError(t, n1.SetQuota(w.ctx, 100_000_000))
		w.nodes["n1"].SetDiskRate(0)
		require.Equal(t, rebalance.Complete, w.rebalance(request).Outcome)
	})
}
