package rebalancetest_test

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
)

func TestEachInjectedCrashAbortsOneRebalance(t *testing.T) {
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		options.Nodes = 1
		kit, manager := rebalancetest.Open(t, options, rebalance.BucketConfig{Name: "orders", VBuckets: 2, NoReplicas: true})
		require.NoError(t, kit.Write(t.Context(), "orders", 10))
		require.NoError(t, manager.AddNode(t.Context(), kit.StartNode("new")))
		events := manager.ReplicationEvents().Subscribe(1024)
		reasons := map[fault.Kind]any{fault.EarlyStreamEnd: new(*dcp.UnexpectedStreamEnd), fault.UnknownOpaque: new(*dcp.UnknownOpaque)}
		for kind, reason := range reasons {
			kit.Inject(kind)
			require.ErrorAs(t, runRebalance(t, manager).Err, reason)
			crash := rebalancetest.Next[dcp.ReplicationCrashed](t, events)
			require.ErrorAs(t, crash.Reason, reason)
			require.Equal(t, crash.Incarnation+1, rebalancetest.Next[dcp.ConsumerStarted](t, events).Incarnation)
		}
		require.NoError(t, runRebalance(t, manager).Err)
		require.NoError(t, kit.CheckWrites(t.Context()))
	})
}

func TestRestartStartsOnlyStoppedComponents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		starts := 0
		options := rebalancetest.Options{Nodes: 1, Agents: true, ConfigureAgent: func(*rebalance.AgentConfig) { starts++ }}
		kit, _ := rebalancetest.Open(t, options, unreplicated)
		require.NoError(t, kit.Agent("n0").Close(t.Context()))
		kit.Restart("n0")
		assert.Equal(t, 2, starts)
		assert.NotEmpty(t, kit.Agent("n0").Status().Cluster, "the agent has kept its state file")
		assert.NotEmpty(t, kit.Engine("n0").Buckets(), "the engine has kept running")

		kit.Engine("n0").Kill()
		kit.Restart("n0")
		assert.Equal(t, 2, starts)

		kit.Kill("n0")
		kit.Restart("n0")
		assert.Equal(t, 3, starts)
	})
}

func TestARelocatedNodeKeepsItsDataAndItsName(t *testing.T) {
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		options.Nodes = 1
		kit, manager := rebalancetest.Open(t, options, unreplicated)
		require.NoError(t, kit.Write(t.Context(), "orders", 10))
		require.NoError(t, kit.Engine("n0").Stop()) // writes the documents to disk
		before := kit.Config()
		kit.Kill("n0")
		kit.Relocate("n0")
		moved := kit.Relocate("n0")
		assert.Equal(t, []rebalance.Node{moved}, kit.Config().Nodes)
		_, err := before.Dial(t.Context(), "tcp", before.Nodes[0].Addr)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)

		require.NoError(t, manager.EditNode(t.Context(), "n0", rebalance.NodeEdit{Addr: moved.Addr, Agent: &moved.Agent}))
		require.NoError(t, kit.CheckWrites(t.Context()))

		kit.Partition("n0")
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err = before.Dial(ctx, "tcp", moved.Addr)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		kit.Heal()
	})
}

func TestPartitionBlocksOldAndNewConnectionsUntilHealed(t *testing.T) {
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		kit, _ := rebalancetest.Open(t, options, orders)
		config := kit.Config()
		connect := func(ctx context.Context, name string) (*kv.Client, error) {
			endpoint := kv.Endpoint{Node: name, Addr: kit.Engine(name).Addr(), Credentials: config.Credentials, Dial: config.Dial}
			return kv.Connect(ctx, endpoint, "orders")
		}
		briefly := func() context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			t.Cleanup(cancel)
			return ctx
		}
		across, err := connect(t.Context(), "n1")
		require.NoError(t, err)
		defer across.Close()

		kit.Partition(rebalancetest.Manager, "n0")
		_, err = across.VBuckets(briefly())
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = connect(briefly(), "n2")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		within, err := connect(t.Context(), "n0")
		require.NoError(t, err)
		defer within.Close()

		kit.Heal()
		_, err = across.VBuckets(t.Context())
		require.NoError(t, err)
		require.NoError(t, kit.Write(t.Context(), "orders", 10))
		kit.Partition("n1") // the test must be able to end like this
	})
}

func TestAgentsReplicateWhileTheManagerIsCutOff(t *testing.T) {
	long.Only(t)
	for _, agents := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			kit, _ := rebalancetest.Open(t, rebalancetest.Options{Agents: agents}, orders)
			kit.Partition(rebalancetest.Manager)
			err := kit.Write(t.Context(), "orders", 10)
			assert.Equal(t, agents, err == nil, "%v", err)
		})
	}
}

func TestAPartitionedNodeIsFailedOverAutomatically(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{Agents: true}, orders)
		require.NoError(t, manager.SetAutoFailover(t.Context(), rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 5}))
		require.NoError(t, kit.Write(t.Context(), "orders", 20))
		events := manager.Events().Subscribe(1024)
		kit.Partition("n1")
		assert.Equal(t, []string{"n1"}, rebalancetest.Next[rebalance.FailoverEnded](t, events).Report.Nodes)
		require.NoError(t, runRebalance(t, manager).Err)
		require.NoError(t, kit.CheckWrites(t.Context()))
	})
}
