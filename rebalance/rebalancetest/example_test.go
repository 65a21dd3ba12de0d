package rebalancetest_test //nolint:testableexamples // a test prints times

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
)

// crashAbortsRebalance ends a stream early. The consumer connection crashes, its supervisor
// restarts it, and the rebalance is aborted.
func crashAbortsRebalance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, orders := t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 8, NoReplicas: true}
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{Agents: true}, orders)
		require.NoError(t, kit.Write(ctx, "orders", 100))
		require.NoError(t, manager.AddNode(ctx, kit.StartNode("new")))
		events := manager.ReplicationEvents().Subscribe(1024)

		kit.Inject(fault.EarlyStreamEnd)
		run, err := manager.Rebalance(ctx, rebalance.Request{})
		require.NoError(t, err)

		crash := rebalancetest.Next[dcp.ReplicationCrashed](t, events)
		require.ErrorAs(t, crash.Reason, new(*dcp.UnexpectedStreamEnd))
		restart := rebalancetest.NextMatching(t, events, func(e dcp.ConsumerStarted) bool { return e.Link == crash.Link })
		require.Equal(t, crash.Incarnation+1, restart.Incarnation)
		report, err := run.Wait(ctx)
		require.NoError(t, err)
		require.Equal(t, rebalance.Failed, report.Outcome)
		require.ErrorAs(t, report.Err, new(*dcp.UnexpectedStreamEnd))
		require.NoError(t, kit.CheckWrites(ctx))
	})
}

// In a test file, name the function TestCrashAbortsRebalance instead.
func Example() {
	tests := []testing.InternalTest{{Name: "TestCrashAbortsRebalance", F: crashAbortsRebalance}}
	testing.Main(func(string, string) (bool, error) { return true, nil }, tests, nil, nil)
}
