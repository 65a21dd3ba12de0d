//go:build long

package restarts

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestRestartedEnginesResumeServingAutomatically(t *testing.T) {
	t.Parallel()
	for name, nodes := range map[string][]string{"one": {"n1"}, "all": {"n0", "n1", "n2"}} {
		t.Run(name, func(t *testing.T) {
			w := clustertest.NewWith(t, 3, 3, clustertest.Orders, clustertest.LikeRealEngines(t))
			written := w.Write(200, "value of ")
			w.Restart(nodes...)
			w.AwaitServed(written)
			w.RequireDocuments(written)
		})
	}
}

func TestRebalanceSucceedsAfterEngineRestartDuringPreviousRebalance(t *testing.T) {
	w := clustertest.NewWith(t, 4, 3, clustertest.Orders, clustertest.LikeRealEngines(t))
	written := w.Write(200, "value of ")
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	w.Restart("n1")
	_, err = run.Wait(w.Ctx) // it may have been quicker than the restart
	require.NoError(t, err)
	require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
	w.AwaitServed(written)
	w.RequireDocuments(written)
}
