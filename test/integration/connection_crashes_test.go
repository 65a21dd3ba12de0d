package integration

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/supervisor"
)

// If the two ends of a replication disagree about a stream, the connection between them crashes,
// instead of leaving a rebalance to wait for ever. These tests follow such a crash through a whole
// cluster. replication_test.go has the same faults on real sockets, without a rebalance.

// The consumer answers a request that was never sent.
func TestAnUnknownOpaqueAbortsTheRebalanceAndRestartsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { crashDuringRebalance[*dcp.UnknownOpaque](t, fault.UnknownOpaque) })
}

// The producer ends a stream before the consumer has answered the request to add it.
func TestAnEarlyStreamEndAbortsTheRebalanceAndRestartsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { crashDuringRebalance[*dcp.UnexpectedStreamEnd](t, fault.EarlyStreamEnd) })
}

// crashDuringRebalance injects a fault into a rebalance, and expects an error of type Cause at
// every step of its way.
func crashDuringRebalance[Cause error](t *testing.T, kind fault.Kind) {
	ctx, orders := t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}
	kit, manager := rebalancetest.Open(t, rebalancetest.Options{Nodes: 1}, orders)
	require.NoError(t, kit.Write(ctx, "orders", 20))
	require.NoError(t, manager.AddNode(ctx, kit.StartNode("new")))
	replications, supervisors := manager.ReplicationEvents().Subscribe(1024), manager.SupervisorEvents().Subscribe(1024)
	nextOfConsumer := func(kind supervisor.EventKind) supervisor.Event {
		return rebalancetest.NextMatching(t, supervisors, func(e supervisor.Event) bool {
			return e.ID == "consumer connection" && e.Kind == kind
		})
	}

	kit.Inject(kind)
	run, err := manager.Rebalance(ctx, rebalance.Request{})
	require.NoError(t, err)

	// 1. The consumer connection crashes.
	exit := nextOfConsumer(supervisor.ChildExited)
	var cause Cause
	require.ErrorAs(t, exit.Reason, &cause)
	assert.False(t, exit.PID.Alive())

	// 2. The replicator sees the crash, and publishes it.
	crash := rebalancetest.Next[dcp.ReplicationCrashed](t, replications)
	assert.ErrorIs(t, crash.Reason, cause)
	assert.Equal(t, "n0", crash.Producer)
	assert.Equal(t, "new", crash.Consumer)

	// 3. The rebalance aborts with that cause.
	report, err := run.Wait(ctx)
	require.NoError(t, err)
	assert.Equal(t, rebalance.Failed, report.Outcome)
	assert.ErrorIs(t, report.Err, cause)

	// 4. The supervisor restarts the connection, as a new process.
	restart := nextOfConsumer(supervisor.ChildStarted)
	assert.Equal(t, exit.Supervisor, restart.Supervisor)
	assert.Equal(t, exit.Incarnation+1, restart.Incarnation)
	assert.NotSame(t, exit.PID, restart.PID)

	// Nothing is lost, and the next rebalance completes.
	run, err = manager.Rebalance(ctx, rebalance.Request{})
	require.NoError(t, err)
	report, err = run.Wait(ctx)
	require.NoError(t, err)
	assert.Equal(t, rebalance.Complete, report.Outcome, "%v", report.Err)
	assert.NoError(t, kit.CheckWrites(ctx))
}
