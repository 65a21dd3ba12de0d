//go:build long

package restarts

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// slowToLoad returns a world whose node n1 takes over two minutes to load its bucket after a
// restart, and the documents.
func slowToLoad(t *testing.T, onDemand bool, options ...clustertest.Option) (*clustertest.World, map[string]string) {
	w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) {
		o.Dir, o.DiskNoSync, o.BucketsOnDemand = t.TempDir(), true, onDemand
	}, options...)
	w.Ctx = t.Context()
	written := w.Write(160, strings.Repeat("x", 1000))
	actortest.Elapse(time.Second)
	w.Janitor()
	require.NoError(t, w.Nodes["n1"].Stop())
	w.ForgetClient("n1")
	w.Nodes["n1"].SetDiskRate(1000)
	return w, written
}

// failOverAndRestart fails n1 over, and starts it again.
func failOverAndRestart(w *clustertest.World) {
	require.NoError(w.T, w.FailOver("n1").Err)
	require.NoError(w.T, w.Nodes["n1"].Restart())
	actortest.Elapse(2 * time.Second)
}

func requireLoading(w *clustertest.World) {
	w.T.Helper()
	status, err := w.Cluster.Status(w.Ctx)
	require.NoError(w.T, err)
	assert.Equal(w.T, rebalance.NodeWarmingUp, status.Nodes[1].Problem)
	assert.Regexp(w.T,
		`^it is loading from disk: "orders" \(loading data, [1-9]\d* of 160 keys, [1-9]\d* values\)$`, status.Nodes[1].Reason)
}

func TestARebalanceWaitsWhileAWarmUpMakesProgress(t *testing.T) {
	t.Parallel()
	for name, option := range map[string]func(*testing.T) clustertest.Option{
		"directly":    func(*testing.T) clustertest.Option { return func(*rebalance.Config) {} },
		"with agents": func(t *testing.T) clustertest.Option { return clustertest.Agents{}.OnMembers(t) },
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w, written := slowToLoad(t, true, option(t))
				failOverAndRestart(w)
				require.NoError(t, w.Cluster.AddBack(w.Ctx, "n1"))
				run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
				require.NoError(t, err)
				actortest.Elapse(100 * time.Second)
				requireLoading(w)
				w.Nodes["n1"].SetDiskRate(0)
				report, err := run.Wait(w.Ctx)
				require.NoError(t, err)
				require.NoError(t, report.Err)
				w.RequireDocuments(written)
				status, err := w.Cluster.Status(w.Ctx)
				require.NoError(t, err)
				assert.Empty(t, status.Nodes[1].Reason)
			})
		})
	}
}

func TestARebalanceTimesOutIfAWarmUpHangsOrExceedsTheLimit(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		rate         int64
		ready, takes time.Duration
	}{
		"it hangs":                 {rate: kvnode.DiskStalled, takes: time.Minute},
		"the user has set a limit": {rate: 1000, ready: 90 * time.Second, takes: 90 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w, _ := slowToLoad(t, true, func(c *rebalance.Config) { c.Limits.Ready = test.ready })
				failOverAndRestart(w)
				w.Nodes["n1"].SetDiskRate(test.rate)
				require.NoError(t, w.Cluster.AddBack(w.Ctx, "n1"))
				report := w.Rebalance(rebalance.Request{})
				require.ErrorContains(t, report.Err, "still being read from disk")
				assert.Equal(t, test.rate == kvnode.DiskStalled, strings.Contains(report.Err.Error(), "damaged file"), report.Err)
				assert.WithinDuration(t, report.Started.Add(test.takes), report.Ended, 5*time.Second)
			})
		})
	}
}

func TestAddBackWaitsWhileAWarmUpMakesProgress(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w, _ := slowToLoad(t, false)
		failOverAndRestart(w)
		began := time.Now()
		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n1"))
		assert.Greater(t, time.Since(began), 2*time.Minute)
	})
}

func TestTheStatusShowsTheProgressOfAWarmUp(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w, _ := slowToLoad(t, true)
		require.NoError(t, w.Nodes["n1"].Restart())
		for range 2 { // within the time for creating the bucket, and after it
			actortest.Elapse(50 * time.Second)
			requireLoading(w)
		}
	})
}

// An engine abandons its warm-up at a damaged file, but goes on reporting it as running.
func TestTheStatusSaysWhenAWarmUpHasStopped(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w, _ := slowToLoad(t, true)
		w.Nodes["n1"].SetDiskRate(kvnode.DiskStalled)
		require.NoError(t, w.Nodes["n1"].Restart())
		for range 3 {
			actortest.Elapse(50 * time.Second)
			status, err := w.Cluster.Status(w.Ctx)
			require.NoError(t, err)
			assert.Regexp(t, "no progress.*damaged file", status.Nodes[1].Reason)
		}
		w.Nodes["n1"].SetDiskRate(1000)
		actortest.Elapse(20 * time.Second)
		requireLoading(w)
	})
}
