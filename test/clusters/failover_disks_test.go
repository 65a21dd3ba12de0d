package clusters

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// refusesWrites asks a node with a write that would change nothing.
func (c watchedCluster) refusesWrites(node string) bool {
	engine := c.connect(node)
	defer engine.Close()
	answer, err := engine.Do(c.Context(), &mcbp.Packet{Opcode: mcbp.OpReplace, Extras: make([]byte, 8), Key: []byte("missing")})
	require.NoError(c, err)
	return errors.Is(answer.Status(), mcbp.StatusBucketDiskSpaceTooLow)
}

// breakDisks gives the disks of all nodes a fault, and then writes to them.
func (c watchedCluster) breakDisks(how fault.Action) *fault.Fault {
	broken, err := c.faults.Add(fault.Rule{Do: how})
	require.NoError(c, err)
	require.NoError(c, c.Write(c.Context(), "orders", 50))
	return broken
}

func (c watchedCluster) restartAgent(node string) {
	require.NoError(c, c.Agent(node).Close(c.Context()))
	actortest.Elapse(11 * time.Second)
	c.Restart(node)
}

func (c *watchedCluster) restartManager() {
	require.NoError(c, c.manager.Close(c.Context()))
	manager, err := rebalance.Open(c.Context(), c.Config())
	require.NoError(c, err)
	c.manager = manager
}

func TestWritesAreRefusedWhileAllDisksAreFull(t *testing.T) {
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		full := c.breakDisks(fault.FullDisk{})
		actortest.Elapse(20 * time.Second)
		assert.ErrorIs(c, c.Write(c.Context(), "orders", 1), mcbp.StatusBucketDiskSpaceTooLow)
		assert.Contains(c, c.status().Nodes[0].Reason, `it refuses writes to bucket "orders"`)
		require.NoError(c, c.CheckWrites(c.Context()), "reads go on")

		require.NoError(c, c.manager.Close(c.Context()))
		full.Remove()
		actortest.Elapse(10 * time.Second)
		assert.False(c, c.refusesWrites("n0"), "no leader is needed")
	})
}

// The next agent may be of a release that can't lift a guardrail.
func TestAnAgentLeavesNoGuardrailBehind(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		defer c.breakDisks(fault.SlowDisk{}).Remove()
		actortest.Elapse(55 * time.Second)
		require.False(c, c.refusesWrites("n0"), "the disks may merely be slow")
		actortest.Elapse(25 * time.Second)
		require.True(c, c.refusesWrites("n0"))

		require.NoError(c, c.Agent("n0").Close(c.Context()))
		assert.False(c, c.refusesWrites("n0"))
		c.Restart("n0")
		actortest.Elapse(15 * time.Second)
		assert.True(c, c.refusesWrites("n0"), "the new agent doesn't start the minute again")
	})
}

func TestAGuardrailThatWasLeftBehindIsLifted(t *testing.T) {
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		require.NoError(c, c.manager.Close(c.Context()))
		require.NoError(c, c.Agent("n0").Close(c.Context()))
		engine := c.connect("n0")
		defer engine.Close()
		require.NoError(c, engine.SetDiskGuardrail(c.Context(), "orders", true))
		require.True(c, c.refusesWrites("n0"))
		c.Restart("n0")
		actortest.Elapse(5 * time.Second)
		assert.False(c, c.refusesWrites("n0"))
	})
}

func TestAStallOfOneBucketIsNotHiddenByAnother(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		require.NoError(c, c.manager.CreateBucket(c.Context(), rebalance.BucketConfig{Name: "carts", VBuckets: 4, Replicas: 1}))
		stalled, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2", Bucket: "orders"}, Do: fault.SlowDisk{}})
		require.NoError(c, err)
		defer stalled.Remove()
		require.NoError(c, c.Write(c.Context(), "orders", 50))
		for range 9 {
			require.NoError(c, c.Write(c.Context(), "carts", 20))
			actortest.Elapse(10 * time.Second)
		}
		assert.Equal(c, rebalance.NodeNotPersisting, c.status().Nodes[2].Problem)
		assert.Contains(c, c.status().Nodes[2].Reason, `bucket "orders"`)
		assert.False(c, c.refusesWrites("n2"), "its replicas can store them")
	})
}

func TestAStallIsRememberedAcrossRestarts(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, isFailedOver := range map[string]bool{"of a member": false, "of a failed-over node": true} {
		t.Run(name, func(t *testing.T) {
			inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
				stopped := c.stopFlusher()
				actortest.Elapse(70 * time.Second)
				if isFailedOver {
					_, err := c.manager.Failover(c.Context(), rebalance.FailoverRequest{Nodes: []string{"n2"}})
					require.NoError(c, err)
				}
				c.restartAgent("n2")
				c.restartManager()
				defer func() { assert.NoError(c, c.manager.Close(c.Context())) }()
				for range 40 {
					actortest.Elapse(250 * time.Millisecond)
					n2 := c.status().Nodes[2]
					require.False(c, n2.State == rebalance.NodeUp && n2.Problem == "")
				}
				assert.Equal(c, rebalance.NodeNotPersisting, c.status().Nodes[2].Problem)

				stopped.Remove()
				actortest.Elapse(10 * time.Second)
				assert.Empty(c, c.status().Nodes[2].Problem)
			})
		})
	}
}

func TestARestartOfTheAgentDoesNotStartTheDiskPeriodAgain(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, test := range map[string]struct {
		how fault.Action
		due time.Duration
	}{"stalled": {fault.SlowDisk{}, 150 * time.Second}, "full": {fault.FullDisk{}, 112 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			inWatchedCluster(t, 120, func(c watchedCluster) {
				broken, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2"}, Do: test.how})
				require.NoError(c, err)
				defer broken.Remove()
				due := time.Now().Add(test.due)
				require.NoError(c, c.Write(c.Context(), "orders", 50))
				actortest.Elapse(50 * time.Second)
				c.restartAgent("n2")
				actortest.Elapse(time.Until(due))
				assert.True(c, c.isFailedOver("n2"))
			})
		})
	}
}
