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
	long.Only(t)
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

// writePlainly writes to each active of a node. Unlike a durable write, that needs no replication.
func (c watchedCluster) writePlainly(node string) error {
	engine := c.connect(node)
	defer engine.Close()
	copies, err := engine.VBucketStates(c.Context())
	require.NoError(c, err)
	for vb, info := range copies {
		if info.State != mcbp.VBucketActive {
			continue
		}
		answer, err := engine.Do(c.Context(), &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: vb, Extras: make([]byte, 8), Key: []byte("plain")})
		require.NoError(c, err)
		if answer.Status() != mcbp.StatusSuccess {
			return answer.Status()
		}
	}
	return nil
}

// restartAllAgents restarts the agents one by one, and calls check while each is down.
func (c watchedCluster) restartAllAgents(check func(node string)) {
	for _, node := range []string{"n0", "n1", "n2"} {
		require.NoError(c, c.Agent(node).Close(c.Context()))
		check(node)
		c.Restart(node)
	}
}

func TestARestartOfTheAgentsLeavesNoGapInTheRefusal(t *testing.T) {
	t.Parallel()
	for name, how := range map[string]fault.Action{"full": fault.FullDisk{}, "stalled": fault.SlowDisk{}} {
		t.Run(name, func(t *testing.T) {
			inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
				broken := c.breakDisks(how)
				defer broken.Remove()
				require.NoError(c, c.manager.Close(c.Context()))
				actortest.Elapse(55 * time.Second)
				require.Equal(c, name == "full", c.refusesWrites("n0"), "stalled disks may merely be slow")
				actortest.Elapse(25 * time.Second)

				c.restartAllAgents(func(node string) { require.True(c, c.refusesWrites(node)) })
				for range 80 {
					actortest.Elapse(500 * time.Millisecond)
					require.True(c, c.refusesWrites("n0"))
				}
				broken.Remove()
				actortest.Elapse(10 * time.Second)
				assert.False(c, c.refusesWrites("n0"))
			})
		})
	}
}

func TestAnAgentThatHasNeverHadALeaderRefusesWrites(t *testing.T) {
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		require.NoError(c, c.manager.Close(c.Context()))
		c.restartAllAgents(func(string) {})
		full, err := c.faults.Add(fault.Rule{Do: fault.FullDisk{}})
		require.NoError(c, err)
		defer full.Remove()
		require.NoError(c, c.writePlainly("n0"))
		actortest.Elapse(20 * time.Second)
		assert.ErrorIs(c, c.writePlainly("n0"), mcbp.StatusBucketDiskSpaceTooLow)
	})
}

func TestARestartedAgentStillCountsOnTheReplicas(t *testing.T) {
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		require.NoError(c, c.manager.SetAutoFailover(c.Context(), rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOff}))
		actortest.Elapse(5 * time.Second)
		require.NoError(c, c.manager.Close(c.Context()))
		c.restartAgent("n0")
		full, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n0"}, Do: fault.FullDisk{}})
		require.NoError(c, err)
		defer full.Remove()
		for range 10 {
			require.NoError(c, c.writePlainly("n0"))
			actortest.Elapse(4 * time.Second)
		}
	})
}

func TestTheBucketOfAnotherProgramGetsNoGuardrail(t *testing.T) {
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		engine := c.connect("n0")
		defer engine.Close()
		require.NoError(c, engine.CreateBucket(c.Context(), "foreign", "max_vbuckets=1"))
		require.NoError(c, engine.SelectBucket(c.Context(), "foreign"))
		require.NoError(c, engine.SetVBucket(c.Context(), 0, mcbp.VBucketActive, nil))
		defer c.breakDisks(fault.FullDisk{}).Remove()
		for range 30 {
			answer, err := engine.Do(c.Context(), &mcbp.Packet{Opcode: mcbp.OpSet, Extras: make([]byte, 8), Key: []byte("key")})
			require.NoError(c, err)
			require.Equal(c, mcbp.StatusSuccess, answer.Status())
			actortest.Elapse(2 * time.Second)
		}
		assert.True(c, c.refusesWrites("n0"), "the cluster's own bucket")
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
