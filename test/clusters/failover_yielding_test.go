//go:build long

package clusters

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// slowRebuild kills n3, and returns its rebuild, which has finished "tiny". It can't finish
// "orders" in less than 100 s, unless speedUp is called.
func (w *unevenBuckets) slowRebuild(addBackAfter rebalance.Seconds) (run *rebalance.Run, speedUp func()) {
	w.automate(addBackAfter)
	w.Kill("n3")
	require.NoError(w.T, w.Cluster.SetThrottle(w.Ctx, rebalance.Throttle{MovesPerNode: 1, BytesPerSecond: vbucketBytes / 100}))
	run = w.nextRun()
	w.await("the first bucket", func() bool { return w.hasReplicas("tiny") })
	actortest.Elapse(2 * time.Second)
	require.False(w.T, w.hasReplicas("orders"))
	return run, func() { require.NoError(w.T, w.Cluster.SetThrottle(w.Ctx, rebalance.Throttle{})) }
}

func (w *unevenBuckets) requireRunning(run *rebalance.Run) {
	w.T.Helper()
	current := w.Cluster.CurrentRun()
	require.NotNil(w.T, current)
	require.Equal(w.T, run.ID(), current.ID())
}

func TestAnAddBackCancelsTheRebuildUnlessItIsRefused(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		rebuild, _ := w.slowRebuild(cluster.Never)
		assert.ErrorIs(t, w.Cluster.AddBack(w.Ctx, "n9"), rebalance.ErrUnknownNode)
		assert.ErrorAs(t, w.Cluster.AddBack(w.Ctx, "n3"), new(*rebalance.NodeError))
		w.requireRunning(rebuild)

		w.addBack()
		assert.Equal(t, rebalance.Stopped, w.reportOf(rebuild).Outcome)
		actortest.Elapse(10 * time.Second)
		assert.Nil(t, w.Cluster.CurrentRun())
		assert.Nil(t, w.Cluster.AutoFailover().Rebuild)
	})
}

func TestARebalanceCancelsTheRebuildOfItsBuckets(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		rebuild, speedUp := w.slowRebuild(cluster.Never)
		_, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{Keep: []string{"n3"}})
		require.ErrorAs(t, err, new(*rebalance.NotActiveError))
		w.requireRunning(rebuild)

		require.NoError(t, w.Rebalance(rebalance.Request{Buckets: []string{"tiny"}}).Err)
		assert.Equal(t, rebalance.Stopped, w.reportOf(rebuild).Outcome)
		rebuild = w.nextRun()
		require.NoError(t, rebuild.Pause(w.Ctx))

		run := w.startPaused(rebalance.Request{})
		assert.Equal(t, cluster.RebuildType, w.reportOf(rebuild).Type)
		assert.Nil(t, w.Cluster.AutoFailover().Rebuild)
		_, err = w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
		require.ErrorIs(t, err, rebalance.ErrRebalanceRunning, "an operator's rebalance doesn't yield")
		speedUp()
		require.NoError(t, run.Resume(w.Ctx))
		require.NoError(t, w.reportOf(run).Err)
	})
}

func TestTheRebuildOutlivesARebalanceThatFailsBeforeItsFirstMove(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		_, speedUp := w.slowRebuild(cluster.Never)
		w.addSpare()
		w.refuse("n4", mcbp.OpCreateBucket)
		require.Error(t, w.Rebalance(rebalance.Request{}).Err)
		speedUp()
		w.await("the replicas", func() bool { return w.hasReplicas("orders") })
	})
}

func (w *unevenBuckets) refuse(node string, opcode mcbp.Opcode) *fault.Fault {
	match := fault.Match{Node: node, Opcodes: []mcbp.Opcode{opcode}, Direction: fault.Received}
	added, err := w.faults.Add(fault.Rule{Match: match, Do: fault.Answer{Status: mcbp.StatusNotSupported}})
	require.NoError(w.T, err)
	return added
}

func (w *unevenBuckets) isWhole() bool {
	status, err := w.Cluster.Status(w.T.Context())
	require.NoError(w.T, err)
	auto := status.AutoFailover
	return auto.Count == 0 && auto.Rebuild == nil && len(status.Returns) == 0 && w.Cluster.CurrentRun() == nil
}

func TestANodeThatReturnsWithItsDataEndsTheRebuild(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		before := w.Map()
		rebuild, _ := w.slowRebuild(2)
		w.StartAgain("n3")
		w.await("the return", w.isWhole)
		assert.Equal(t, rebalance.Stopped, w.reportOf(rebuild).Outcome)
		assert.Equal(t, before, w.Map())
		w.RequireClean()
	})
}

func TestANodeWithAnEmptyDiskWaitsForTheRebuild(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		rebuild, speedUp := w.slowRebuild(2)
		require.NoError(t, os.RemoveAll(w.folders["n3"]))
		require.NoError(t, os.Mkdir(w.folders["n3"], 0o700))
		w.StartAgain("n3")
		actortest.Elapse(20 * time.Second)
		w.requireRunning(rebuild)
		speedUp()
		w.await("the return", w.isWhole)
	})
}

func TestFailingNodeReturnInterruptsRebuildOnlyOnce(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		vb := w.activeOn("n3")
		w.cutLinks(true)
		_, err := w.Client("n3").Set(w.Ctx, vb, "only on n3", nil, 0, 0, 0)
		require.NoError(t, err)
		actortest.Elapse(100 * time.Millisecond)
		first, _ := w.slowRebuild(2)
		w.cutLinks(false)
		w.refuse("n3", mcbp.OpDCPStreamReq) // so its diverged change can't be saved
		w.StartAgain("n3")
		require.Equal(t, rebalance.Stopped, w.reportOf(first).Outcome)
		isRebuilding := func() bool { r := w.Cluster.AutoFailover().Rebuild; return r != nil && r.Running }
		w.await("the rebuild", isRebuilding)
		second := w.nextRun()
		actortest.Elapse(40 * time.Second) // the next attempt is due
		w.requireRunning(second)
	})
}

// crash restarts n3 before its failover, with less data than its replicas have.
func (w *unevenBuckets) crash() {
	w.Nodes["n3"].SetDiskRate(kvnode.DiskStalled)
	w.written = w.Write(80, time.Now().String())
	actortest.Elapse(100 * time.Millisecond)
	w.Kill("n3")
	w.Nodes["n3"].SetDiskRate(0)
	w.StartAgain("n3")
	w.await("the promotions", func() bool { return !w.hasActives("n3") })
}

func (w *unevenBuckets) hasActives(node string) bool {
	return int(w.activeOn(node)) < w.Bucket.VBuckets
}

func TestACrashedEngineGetsItsActivesBack(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		before := w.Map()
		w.addSpare()
		w.automate(8)
		for _, delay := range []time.Duration{8 * time.Second, 16 * time.Second} {
			w.crash()
			actortest.Elapse(delay - time.Second)
			require.False(t, w.hasActives("n3"), "before %v", delay)
			if delay > 8*time.Second {
				w.replaceManager()
			}
			require.NoError(t, w.reportOf(w.nextRun()).Err)
			require.Equal(t, before, w.Map())
			actortest.Elapse(3 * time.Second)
		}
	})
}

func TestAnOperatorsRebalanceCancelsAFailback(t *testing.T) {
	t.Parallel()
	for name, isRunning := range map[string]bool{"pending": false, "running": true} {
		t.Run(name, func(t *testing.T) {
			withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
				w.automate(8)
				w.crash()
				if isRunning {
					require.NoError(t, w.nextRun().Pause(w.Ctx))
				}
				require.NoError(t, w.startPaused(rebalance.Request{}).Stop(w.Ctx))
				actortest.Elapse(20 * time.Second)
				assert.False(t, w.hasActives("n3"))
			})
		})
	}
}

func TestACallerCannotPassForTheManager(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		w.automate(2)
		w.Kill("n3")
		require.NoError(t, w.reportOf(w.nextRun()).Err)
		_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n3"}, Who: "automatic failover"})
		require.NoError(t, err)
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		assert.Empty(t, status.Returns, "an operator's failover keeps the node out")

		require.NoError(t, w.Rebalance(rebalance.Request{Who: "automatic failback"}).Err)
		w.await("the reset of the count", w.isWhole)
	})
}

func TestAPausedRebuildThatFailsIsRepeatedPaused(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		rebuild, speedUp := w.slowRebuild(cluster.Never)
		require.NoError(t, rebuild.Pause(w.Ctx))
		w.Cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
			Bucket: "orders", Producer: "n1", Consumer: "n2", Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: os.ErrClosed},
		})
		require.Equal(t, rebalance.Failed, w.reportOf(rebuild).Outcome)
		speedUp()
		actortest.Elapse(time.Minute)
		require.False(t, w.hasReplicas("orders"))
		require.NoError(t, w.nextRun().Resume(w.Ctx))
		w.await("the replicas", func() bool { return w.hasReplicas("orders") })
	})
}
