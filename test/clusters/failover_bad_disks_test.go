package clusters

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
)

// withDefaults runs a test on four nodes that have the settings of "shearpin init", apart from a
// shorter disk period.
func withDefaults(t *testing.T, replicas int, test func(c watchedCluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := watchedCluster{T: t, faults: fault.NewScript(1)}
		options := rebalancetest.Options{Nodes: 4, Agents: true, ConfigureEngine: func(o *kvnode.Options) { o.Faults = c.faults }}
		c.Kit, c.manager = rebalancetest.Open(t, options, rebalance.BucketConfig{
			Name: "orders", VBuckets: 8, Replicas: replicas, NoReplicas: replicas == 0,
		})
		require.NoError(t, c.manager.SetAutoFailover(t.Context(), rebalance.AutoFailoverSettings{
			Mode: rebalance.AutoFailoverOn, After: 15, RebuildAfter: 1, AddBackAfter: 30, HandOver: new(true), DiskPeriod: 20,
		}))
		require.NoError(t, c.Write(t.Context(), "orders", 50))
		actortest.Elapse(5 * time.Second)
		test(c)
	})
}

// breakDisk gives a node's disk a fault, and then writes to it.
func (c watchedCluster) breakDisk(node string, how fault.Action) *fault.Fault {
	broken, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: node}, Do: how})
	require.NoError(c, err)
	require.NoError(c, c.Write(c.Context(), "orders", 50))
	return broken
}

func (c watchedCluster) actives(node string) int { return c.status().Buckets[0].Map.Nodes[node].Active }

func (c watchedCluster) awaitRebuild(node string) {
	require.Eventually(c, func() bool {
		return c.isFailedOver(node) && c.status().AutoFailover.Rebuild == nil
	}, 3*time.Minute, time.Second)
	require.Zero(c, c.status().Buckets[0].Map.Short)
}

func TestASecondNodeIsFailedOverOnceTheReplicasAreRebuilt(t *testing.T) {
	long.Only(t)
	withDefaults(t, 1, func(c watchedCluster) {
		for _, node := range []string{"n3", "n2"} {
			c.Engine(node).Kill()
			c.awaitRebuild(node)
			assert.Zero(c, c.status().AutoFailover.Count)
		}
		require.NoError(c, c.CheckWrites(c.Context()))

		c.Restart("n2")
		require.Eventually(c, func() bool { return len(c.status().Returns) == 1 }, 2*time.Minute, time.Second)
		assert.Zero(c, c.status().AutoFailover.Count, "n3 doesn't count again")
	})
}

func TestAFailoverCountsWhileReplicasAreMissing(t *testing.T) {
	long.Only(t)
	withDefaults(t, 3, func(c watchedCluster) {
		c.Engine("n3").Kill()
		actortest.Elapse(time.Minute)
		require.True(c, c.isFailedOver("n3"))
		assert.Equal(c, 1, c.status().AutoFailover.Count)
	})
}

func TestANodeWithABadDiskHandsOverAndKeepsCounting(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, how := range map[string]fault.Action{"full": fault.FullDisk{}, "hanging": fault.SlowDisk{}} {
		for _, replicas := range []int{1, 2} {
			t.Run(name+strconv.Itoa(replicas), func(t *testing.T) {
				withDefaults(t, replicas, func(c watchedCluster) {
					broken := c.breakDisk("n3", how)
					defer broken.Remove()
					require.Eventually(c, func() bool { return c.actives("n3") == 0 }, 2*time.Minute, time.Second)
					assert.False(c, c.isFailedOver("n3"), "the actives move first")
					c.awaitRebuild("n3")
					require.NoError(c, c.CheckWrites(c.Context()))
					actortest.Elapse(5 * time.Second)
					assert.Equal(c, 1, c.status().AutoFailover.Count)

					broken.Remove()
					require.Eventually(c, func() bool { return len(c.status().Returns) == 0 }, 2*time.Minute, time.Second)
					assert.Zero(c, c.status().AutoFailover.Count)
					assert.Equal(c, 2, c.actives("n3"))
				})
			})
		}
	}
}

func TestActivesReturnToADiskThatRecoversBeforeItsFailover(t *testing.T) {
	long.Only(t)
	withDefaults(t, 2, func(c watchedCluster) {
		require.NoError(c, c.manager.SetAutoFailover(c.Context(), rebalance.AutoFailoverSettings{After: 300}))
		full := c.breakDisk("n3", fault.FullDisk{})
		require.Eventually(c, func() bool { return c.actives("n3") == 0 }, time.Minute, time.Second)
		full.Remove()
		require.Eventually(c, func() bool { return c.actives("n3") == 2 }, 2*time.Minute, time.Second)
		assert.Empty(c, c.status().Incidents)
	})
}

// The other disks fail a little later, so they don't count as bad yet when the first one is due.
func TestTroubleOnMostDisksCausesNoFailover(t *testing.T) {
	long.Only(t)
	withDefaults(t, 2, func(c watchedCluster) {
		require.NoError(c, c.manager.SetAutoFailover(c.Context(), rebalance.AutoFailoverSettings{DiskPeriod: 120}))
		defer c.breakDisk("n3", fault.FullDisk{}).Remove()
		actortest.Elapse(50 * time.Second)
		for _, node := range []string{"n1", "n2"} {
			full, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: node}, Do: fault.FullDisk{}})
			require.NoError(c, err)
			defer full.Remove()
		}
		require.NoError(c, c.Write(c.Context(), "orders", 50))
		actortest.Elapse(3 * time.Minute)
		assert.False(c, slices.ContainsFunc(c.status().Members, func(m cluster.Member) bool { return m.Membership != cluster.Active }))
		assert.Equal(c, 2, c.actives("n3"))
	})
}

func TestANodeWhoseDiskCountsAsBadHandsOverForAStop(t *testing.T) {
	long.Only(t)
	withDefaults(t, 2, func(c watchedCluster) {
		require.NoError(c, c.manager.SetAutoFailover(c.Context(), rebalance.AutoFailoverSettings{After: 300}))
		defer c.breakDisk("n3", fault.FullDisk{}).Remove()
		actortest.Elapse(30 * time.Second)
		require.NoError(c, c.Agent("n3").HandOverWith(c.Context(), rebalance.HandOverOptions{AskPermission: true}))
		assert.True(c, c.isFailedOver("n3"))
		c.Engine("n3").Kill()
		require.NoError(c, c.CheckWrites(c.Context()))
	})
}
