package embedding

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// selfHealing waits long enough for Reconcile to fail an unwanted node over first.
var selfHealing = rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 10, RebuildAfter: 1, AddBackAfter: 2}

func (l *loop) isRebuiltWithout(node string) func() bool {
	return func() bool {
		b := l.status().Buckets[0]
		return !slices.Contains(b.Servers, node) && b.Map.Short == 0 && l.manager.CurrentRun() == nil
	}
}

func withAndWithoutAutoFailover(t *testing.T, test func(*testing.T, *loop)) {
	for _, settings := range []rebalance.AutoFailoverSettings{selfHealing, {Mode: rebalance.AutoFailoverOff}} {
		t.Run(fmt.Sprint("automatic failover ", settings.Mode), func(t *testing.T) {
			withLoop(t, func(t *testing.T, l *loop) {
				require.NoError(t, l.manager.SetAutoFailover(l.ctx, settings))
				test(t, l)
			})
		})
	}
}

func TestOutageEndsAlthoughAReplacementIsLate(t *testing.T) {
	withAndWithoutAutoFailover(t, func(_ *testing.T, l *loop) {
		l.kill["c"]()
		l.want("a", "b", "d")
		l.until("the rebuild", l.isRebuiltWithout("c"))
		l.requireData()

		l.boot("d", "d")
		l.until("convergence", l.hasConverged)
	})
}

func TestOutageEndsWithTheReplacementsThatHaveCome(t *testing.T) {
	withLoop(t, func(_ *testing.T, l *loop) {
		l.want("a", "b")
		l.until("convergence", l.hasConverged)
		l.await(l.manager, rebalance.Settled)
		l.kill["b"]()
		l.boot("d", "d")
		l.want("a", "d", "e")
		l.until("the rebalance", l.isRebuiltWithout("b"))
	})
}

func TestOutageEndsAlthoughAWantedNodeNeverStarts(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		require.NoError(t, l.manager.SetAutoFailover(l.ctx, selfHealing))
		l.want("a", "b", "c", "d")
		l.keepCalling(3)
		l.kill["c"]()
		l.until("the rebuild", l.isRebuiltWithout("c"))
		assert.Len(t, l.manager.Nodes(), 3)
		assert.Contains(t, fmt.Sprint(l.result.Waiting), "d does not answer")
	})
}

func TestOutageEndsWhenANodeReturnsAtANewAddressDuringTheRebuild(t *testing.T) {
	withAndWithoutAutoFailover(t, func(t *testing.T, l *loop) {
		require.NoError(t, l.manager.SetThrottle(l.ctx, rebalance.Throttle{MovesPerNode: 1, BytesPerSecond: 1000}))
		l.kill["c"]()
		if l.manager.AutoFailover().Mode == rebalance.AutoFailoverOff {
			l.want("a", "b", "d")
		}
		l.until("the rebuild", func() bool { return l.manager.CurrentRun() != nil })
		rebuild := l.manager.CurrentRun()

		l.want("a", "b", "c")
		l.machines["c"].Node = l.absent("c")
		l.keepCalling(5)
		require.Equal(t, rebuild.ID(), l.manager.CurrentRun().ID(), "a silent address interrupts nothing")

		l.boot("c", "c2")
		l.until("the old copies", func() bool {
			b := l.status().Buckets[0]
			return b.Map.Short == 0 && b.Map.Nodes["c"] != rebalance.CopyCount{}
		})
		report, err := rebuild.Wait(l.ctx)
		require.NoError(t, err)
		assert.Equal(t, cluster.RebuildType, report.Type)
		assert.Equal(t, rebalance.Stopped, report.Outcome)
		require.NoError(t, l.manager.SetThrottle(l.ctx, rebalance.Throttle{}))
		l.until("convergence", l.hasConverged)
	})
}

func TestOutageEndsWhenANodeReturnsAtANewAddressDuringMaintenance(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		_, err := l.manager.StartMaintenance(l.ctx, time.Hour, "new racks")
		require.NoError(t, err)
		l.kill["c"]()
		l.boot("c", "c2")
		l.until("the new address", func() bool {
			return slices.Contains(l.manager.Nodes(), l.machines["c"].Node) && l.manager.NodeStatuses()[2].State == rebalance.NodeUp
		})
		_, err = l.manager.Janitor(l.ctx) // as after a restart at the old address
		require.NoError(t, err)
	})
}

func TestOutageFromTooFewWantedNodesNeedsConsent(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		l.want("a")
		l.keepCalling(5)
		require.ErrorContains(t, l.result.Loss, "Replicas")
		l.requireData()

		_, err := l.manager.EditBucket(l.ctx, bucket, rebalance.BucketEdit{Replicas: new(0)})
		require.NoError(t, err)
		l.until("convergence", l.hasConverged)
	})
}

func TestAnUnreachableNodeDoesNotUseUpTheCallersDeadline(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		l.cut("no-d", everybody, true)
		l.want("a", "b", "c", "d")
		ctx, cancel := context.WithTimeout(l.ctx, time.Second)
		defer cancel()
		result, err := l.manager.Reconcile(ctx, l.wantNodes(l.wanted...))
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(result.Waiting), "d does not answer")
	})
}

func TestReconcileLeavesAnotherClustersStoreAlone(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		l.boot("x", "x")
		l.boot("y", "y")
		l.want("x", "y")
		reopen := func(name string, onlySeed bool) {
			require.NoError(t, l.manager.Close(l.ctx))
			config := l.config(l.wantNodes("x", "y")...)
			config.Name = name
			config.NodesOnlySeed = onlySeed
			l.manager = l.open(config)
		}
		for _, onlySeed := range []bool{true, false, false} { // the last Open finds x and y among the members
			reopen("", onlySeed)
			l.keepCalling(5)
			require.ErrorIs(t, l.result.Loss, rebalance.ErrForeignStore)
			require.ErrorContains(t, l.result.Loss, "Config.Name")
			require.ElementsMatch(t, []string{"a", "b", "c"}, l.status().Buckets[0].Servers)
		}
		reopen("shop", true)
		l.until("convergence", l.hasConverged)
	})
}
