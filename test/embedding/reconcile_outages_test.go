package embedding

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/race"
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
	race.Slow(t)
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
	race.Slow(t)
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
	race.Slow(t)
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
	race.Slow(t)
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
	race.Slow(t)
	withLoop(t, func(t *testing.T, l *loop) {
		_, err := l.manager.StartMaintenance(l.ctx, time.Hour, "new racks")
		require.NoError(t, err)
		l.kill["c"]()
		l.cut("c", everybody, true)
		l.boot("c", "c2")
		l.until("the new address", func() bool { return slices.Contains(l.manager.Nodes(), l.machines["c"].Node) })
		l.keepCalling(20)
		l.requireData()
		runs := l.manager.JanitorRuns()
		l.keepCalling(10)
		assert.Equal(t, runs, l.manager.JanitorRuns(), "the window is still open")
	})
}

func TestOutageFromTooFewWantedNodesNeedsConsent(t *testing.T) {
	race.Slow(t)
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
		l.reopen("")
		l.keepCalling(5)
		require.ErrorIs(t, l.result.Loss, rebalance.ErrForeignStore)
		require.ErrorContains(t, l.result.Loss, "Config.Name")
		require.ElementsMatch(t, []string{"a", "b", "c"}, l.status().Buckets[0].Servers)
		l.reopen("shop")
		l.until("convergence", l.hasConverged)
	})
}

// loseDisk restarts c at a new address without its files, in a cluster that also has the given
// bucket. The replicated bucket must recover without anybody's consent.
func (l *loop) loseDisk(unreplicated rebalance.BucketConfig) {
	require.NoError(l.t, l.manager.CreateBucket(l.ctx, unreplicated))
	l.await(l.manager, rebalance.Settled)
	l.kill["c"]()
	delete(l.machines, "c")
	l.boot("c", "c2")
	l.keepCalling(30)
	l.requireData()
}

func (l *loop) acknowledgeAndConverge(bucket string) {
	l.until("the report of the loss", func() bool { return strings.Contains(fmt.Sprint(l.result.Loss), "call AcknowledgeLosses") })
	_, err := l.manager.AcknowledgeLosses(l.ctx, bucket)
	require.NoError(l.t, err)
	l.until("convergence", l.hasConverged)
}

var sessions = rebalance.BucketConfig{Name: "sessions", VBuckets: 3, AnyVBuckets: true, Kind: rebalance.Ephemeral, NoReplicas: true}

func TestOutageFromALostDiskEndsBesideACache(t *testing.T) {
	withAndWithoutAutoFailover(t, func(_ *testing.T, l *loop) {
		l.loseDisk(sessions)
		l.acknowledgeAndConverge(sessions.Name)
	})
}

func TestOutageFromALostDiskOnlyLastsInBucketsWithoutReplicas(t *testing.T) {
	withAndWithoutAutoFailover(t, func(t *testing.T, l *loop) {
		l.loseDisk(rebalance.BucketConfig{Name: "unreplicated", VBuckets: 3, AnyVBuckets: true, NoReplicas: true})
		require.ErrorContains(t, l.result.Loss, "call Failover with AllowUnsafe")
		require.Contains(t, l.status().Buckets[1].Servers, "c")

		l.failOver(rebalance.FailoverRequest{Nodes: []string{"c"}, AllowUnsafe: true})
		l.until("the advice", func() bool { return errors.As(l.result.Loss, new(*rebalance.LostVBuckets)) })
		assert.ErrorContains(t, l.result.Loss, "to accept the loss, call Rebalance with AllowLoss")
		l.rebalance(l.manager, rebalance.Request{AllowLoss: true})
		l.acknowledgeAndConverge("unreplicated")
	})
}

func TestOutageOfACacheEndsOnceItsLossIsAccepted(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		require.NoError(t, l.manager.CreateBucket(l.ctx, sessions))
		l.await(l.manager, rebalance.Settled)
		l.kill["c"]()
		l.want("a", "b")
		l.until("the rebuild", l.isRebuiltWithout("c"))
		require.ErrorContains(t, l.result.Loss, "call Failover with AllowUnsafe")
		l.failOver(rebalance.FailoverRequest{Nodes: []string{"c"}, AllowUnsafe: true})
		l.acknowledgeAndConverge(sessions.Name)
	})
}

func TestABucketKeepsWaitingForItsNodeUnderTheNextManager(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		require.NoError(t, l.manager.CreateBucket(l.ctx, rebalance.BucketConfig{
			Name: "unreplicated", VBuckets: 3, AnyVBuckets: true, NoReplicas: true,
		}))
		l.await(l.manager, rebalance.Settled)
		l.kill["c"]()
		l.want("a", "b")
		l.until("the rebuild", l.isRebuiltWithout("c"))
		l.reopen("shop")
		l.boot("c", "c2")
		l.want("a", "b", "c")
		l.until("convergence", l.hasConverged)
	})
}

func TestReconcileObeysCancelRebuildUntilTheNextFailover(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		patient := selfHealing
		patient.RebuildAfter = 3600
		require.NoError(t, l.manager.SetAutoFailover(l.ctx, patient))
		l.kill["c"]()
		l.until("the failover", func() bool { return l.manager.AutoFailover().Rebuild != nil })
		require.NoError(t, l.manager.CancelRebuild(l.ctx))
		l.keepCalling(5)
		l.reopen("shop")
		l.keepCalling(10)
		require.Positive(t, l.status().Buckets[0].Map.Short)
		assert.Contains(t, fmt.Sprint(l.result.Waiting), "the rebuild was cancelled")

		l.boot("c", "c")
		l.until("convergence", l.hasConverged)
		l.await(l.manager, rebalance.Settled)
		l.kill["b"]()
		l.want("a", "c", "d")
		l.until("the rebuild", l.isRebuiltWithout("b"))
	})
}

func TestReconcileDoesNotRestartAStoppedRebuild(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		require.NoError(t, l.manager.SetThrottle(l.ctx, rebalance.Throttle{MovesPerNode: 1, BytesPerSecond: 1000}))
		l.kill["c"]()
		l.want("a", "b", "d")
		l.until("the rebuild", func() bool { return l.manager.CurrentRun() != nil })
		require.NoError(t, l.manager.CurrentRun().Stop(l.ctx))
		require.NoError(t, l.manager.SetThrottle(l.ctx, rebalance.Throttle{}))
		l.keepCalling(40)
		require.Positive(t, l.status().Buckets[0].Map.Short)
		l.boot("d", "d")
		l.until("convergence", l.hasConverged)
	})
}

func TestNodeNamesDoNotClaimAnotherClustersStore(t *testing.T) {
	withLoop(t, func(t *testing.T, l *loop) {
		theirs := l.machines
		l.machines = map[string]*machine{}
		for _, name := range l.wanted {
			l.boot(name, "our-"+name)
		}
		requireRefusal := func() {
			l.reopen("")
			l.keepCalling(3)
			require.ErrorIs(t, l.result.Loss, rebalance.ErrForeignStore)
		}
		requireRefusal()

		// The nodes are still free to join their own cluster.
		config := l.config(l.wantNodes(l.wanted...)...)
		config.Store = store.NewMemory()
		ours := l.open(config)
		require.NoError(t, ours.CreateBucket(l.ctx, orders))
		requireRefusal()
		l.await(ours, rebalance.Settled)
		require.NoError(t, ours.Close(l.ctx))

		// Only the failover logs tell these files from the other cluster's.
		l.kill["a"]()
		require.NoError(t, os.Remove(filepath.Join(l.machines["a"].disk, "agent")))
		l.boot("a", "our-a")
		requireRefusal()
		l.machines = theirs
	})
}

func TestOutageEndsWhenAllAddressesOfAnUnnamedClusterHaveChanged(t *testing.T) {
	race.Slow(t)
	withLoop(t, func(t *testing.T, l *loop) {
		l.keepCalling(3)
		for _, name := range l.wanted {
			l.kill[name]()
			l.machines[name].Node = l.absent(name)
		}
		l.reopen("")
		l.keepCalling(1)
		require.NoError(t, l.result.Loss, "the nodes may just be starting")
		require.NotEmpty(t, l.result.Waiting)
		for _, name := range l.wanted {
			l.boot(name, "new-"+name)
		}
		l.until("convergence", l.hasConverged)
	})
}
