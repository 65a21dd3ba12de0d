//go:build long

package rebalance_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// slowToLoad returns a world whose node n1 takes over two minutes to load its bucket after a restart, and the documents.
func slowToLoad(t *testing.T, onDemand bool, options ...worldOption) (*world, map[string]string) {
	w := newWorldOf(t, 2, 2, restartedBucket, noFault, func(o *kvnode.Options) {
		o.Dir, o.DiskNoSync, o.BucketsOnDemand = t.TempDir(), true, onDemand
	}, options...)
	w.ctx = t.Context()
	written := w.write(160, strings.Repeat("x", 1000))
	actortest.Elapse(time.Second)
	w.janitor()
	require.NoError(t, w.nodes["n1"].Stop())
	delete(w.clients, "n1")
	w.nodes["n1"].SetDiskRate(1000)
	return w, written
}

// returnsSlowly fails n1 over, and starts it again.
func (w *world) returnsSlowly() {
	require.NoError(w.t, w.failOver("n1").Err)
	require.NoError(w.t, w.nodes["n1"].Restart())
	actortest.Elapse(2 * time.Second)
}

func (w *world) requireLoading() {
	w.t.Helper()
	status, err := w.cluster.Status(w.ctx)
	require.NoError(w.t, err)
	assert.Equal(w.t, rebalance.NodeWarmingUp, status.Nodes[1].Problem)
	assert.Regexp(w.t, `^it is loading from disk: "orders" \(loading data, [1-9]\d* of 160 keys, [1-9]\d* values\)$`, status.Nodes[1].Reason)
}

func TestARebalanceWaitsWhileAWarmUpMakesProgress(t *testing.T) {
	t.Parallel()
	for name, option := range map[string]func(*testing.T) worldOption{
		"directly":    func(*testing.T) worldOption { return func(*rebalance.Config) {} },
		"with agents": func(t *testing.T) worldOption { return agents{}.beside(t) },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w, written := slowToLoad(t, true, option(t))
				w.returnsSlowly()
				require.NoError(t, w.cluster.AddBack(w.ctx, "n1"))
				run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
				require.NoError(t, err)
				actortest.Elapse(100 * time.Second)
				w.requireLoading()
				w.nodes["n1"].SetDiskRate(0)
				report, err := run.Wait(w.ctx)
				require.NoError(t, err)
				require.NoError(t, report.Err)
				w.requireAll(written)
				status, err := w.cluster.Status(w.ctx)
				require.NoError(t, err)
				assert.Empty(t, status.Nodes[1].Reason)
			})
		})
	}
}

func TestARebalanceDoesNotWaitForEveryWarmUp(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		rate         int64
		ready, takes time.Duration
	}{
		"it hangs":                 {rate: kvnode.DiskStalled, takes: time.Minute},
		"the user has set a limit": {rate: 1000, ready: 90 * time.Second, takes: 90 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w, _ := slowToLoad(t, true, func(c *rebalance.Config) { c.Limits.Ready = test.ready })
				w.returnsSlowly()
				w.nodes["n1"].SetDiskRate(test.rate)
				require.NoError(t, w.cluster.AddBack(w.ctx, "n1"))
				report := w.rebalance(rebalance.Request{})
				require.ErrorContains(t, report.Err, "still being read from disk")
				assert.WithinDuration(t, report.Started.Add(test.takes), report.Ended, 5*time.Second)
			})
		})
	}
}

func TestAddBackWaitsWhileAWarmUpMakesProgress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w, _ := slowToLoad(t, false)
		w.returnsSlowly()
		began := time.Now()
		require.NoError(t, w.cluster.AddBack(w.ctx, "n1"))
		assert.Greater(t, time.Since(began), 2*time.Minute)
	})
}

func TestTheStatusSaysHowFarARestartedNodeIs(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w, _ := slowToLoad(t, true)
		require.NoError(t, w.nodes["n1"].Restart())
		for range 2 { // within the time for creating the bucket, and after it
			actortest.Elapse(50 * time.Second)
			w.requireLoading()
		}
	})
}

// An engine's memory fills up while its disk writes a large batch, and no seqno is persisted before the end of that batch.
func TestARebalanceWaitsForAFullNodeThatHasDataToPersist(t *testing.T) {
	t.Parallel()
	for name, batch := range map[string]time.Duration{"its disk is slow": 20 * time.Second, "its disk hangs": time.Hour} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w := newDiskWorld(t, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1})
				w.nodes["n1"].SetDiskRate(kvnode.DiskStalled)
				written := w.write(64, "value")
				n1 := w.client("n1")
				require.NoError(t, n1.SetQuota(w.ctx, 100))
				defer time.AfterFunc(batch, func() {
					w.nodes["n1"].SetDiskRate(0)
					assert.NoError(t, n1.SetQuota(w.ctx, 100_000_000))
				}).Stop()
				report := w.rebalance(rebalance.Request{Keep: []string{"n1", "n2"}, Force: true})
				if batch == time.Hour {
					requireBlamed(t, report, rebalance.NodeFull)
					return
				}
				require.NoError(t, report.Err)
				w.requireAll(written)
			})
		})
	}
}

func TestSavingDivergedChangesOnlyTimesOutWithoutProgress(t *testing.T) {
	t.Parallel()
	for name, apply := range map[string]time.Duration{"by default": 0, "unless the user has set a limit": 5 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				script := fault.NewScript(1)
				w := newWorldOf(t, 2, 2, restartedBucket, noFault, func(o *kvnode.Options) { o.Dir, o.DiskNoSync, o.Faults = t.TempDir(), true, script },
					func(c *rebalance.Config) { c.DivergedFolder, c.Limits.Apply = t.TempDir(), apply })
				w.ctx = t.Context()
				sent := func(opcodes ...mcbp.Opcode) fault.Match {
					return fault.Match{Node: "n1", Role: fault.Producer, Direction: fault.Sent, Opcodes: opcodes}
				}
				lost, err := script.Add(fault.Rule{Match: sent(mcbp.OpDCPSnapshotMarker, mcbp.OpDCPMutation), Do: fault.Drop{}})
				require.NoError(t, err)
				w.write(160, "value")
				require.NoError(t, w.nodes["n1"].Stop())
				lost.Remove()
				require.NoError(t, w.failOver("n1").Err)
				w.restarted("n1")
				require.NoError(t, w.cluster.AddBack(w.ctx, "n1", rebalance.DiscardDiverged()))

				slow, err := script.Add(fault.Rule{Match: sent(mcbp.OpDCPMutation), Do: fault.Delay{For: 5 * time.Second}}) // for each of 80 changes
				require.NoError(t, err)
				defer time.AfterFunc(330*time.Second, slow.Remove).Stop()
				report := w.rebalance(rebalance.Request{})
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
