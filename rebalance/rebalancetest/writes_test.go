package rebalancetest_test

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

func TestCheckWritesFindsOneMissingOrChangedDocument(t *testing.T) {
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		kit, _ := rebalancetest.Open(t, options, orders)
		require.NoError(t, kit.Write(t.Context(), "orders", 10))
		require.NoError(t, kit.Write(t.Context(), "orders", 10))
		require.NoError(t, kit.CheckWrites(t.Context()))

		client := kit.Client("orders")
		require.NoError(t, client.Delete(t.Context(), "rebalancetest-20", 0))
		require.EqualError(t, kit.CheckWrites(t.Context()),
			`rebalancetest: acknowledged writes are lost: 1 of 20 in bucket "orders", starting with rebalancetest-20`)

		_, err := client.Set(t.Context(), "rebalancetest-1", kv.Item{Value: []byte("changed")})
		require.NoError(t, err)
		require.ErrorContains(t, kit.CheckWrites(t.Context()), "2 of 20")
	})
}

// crashBeforePersisting writes 20 documents, and restarts n0 before any of them reaches its disk.
func crashBeforePersisting(t *testing.T, kit *rebalancetest.Kit) {
	t.Helper()
	kit.Engine("n0").SetDiskRate(kvnode.DiskStalled)
	require.NoError(t, kit.Write(t.Context(), "orders", 20))
	kit.Kill("n0")
	kit.Engine("n0").SetDiskRate(0)
	kit.Restart("n0")
}

func TestCheckWritesDetectsLossAfterCrashWithoutReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{Nodes: 1}, unreplicated)
		require.NoError(t, kit.Write(t.Context(), "orders", 5))
		actortest.Elapse(time.Second) // these reach the disk
		crashBeforePersisting(t, kit)
		err := kit.CheckWrites(t.Context())
		require.ErrorIs(t, err, rebalancetest.ErrLostWrites)
		require.ErrorContains(t, err, "20 of 25")
	})
}

func TestACrashWithReplicasLosesNoWrite(t *testing.T) {
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		kit, _ := rebalancetest.Open(t, options, orders)
		crashBeforePersisting(t, kit)
		require.NoError(t, kit.CheckWrites(t.Context()))
	})
}

// fullStore can refuse all writes. A restarted engine then gets its bucket, but is not admitted.
type fullStore struct {
	store.Store
	full atomic.Bool
}

func (s *fullStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.full.Load() {
		return 0, errors.New("no space left on device")
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func TestCheckWritesIgnoresTheOutdatedCopiesOfARestartedEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kit, maps := rebalancetest.Start(t, rebalancetest.Options{Nodes: 2}), &fullStore{Store: store.NewMemory()}
		config := kit.Config()
		config.Store = maps
		manager, err := rebalance.Open(t.Context(), config)
		require.NoError(t, err)
		defer manager.Close(context.Background())
		bucket := orders
		bucket.Eviction = rebalance.FullEviction // otherwise the engine answers a miss with a temporary failure
		require.NoError(t, manager.CreateBucket(t.Context(), bucket))
		actortest.Elapse(time.Second) // the empty copies reach the disks

		crashBeforePersisting(t, kit)
		maps.full.Store(true)
		time.AfterFunc(15*time.Second, func() { maps.full.Store(false) })
		require.NoError(t, kit.CheckWrites(t.Context()))
	})
}

func TestCheckWritesFailsIfWritesCannotBeVerified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{Nodes: 2}, unreplicated)
		require.ErrorContains(t, kit.CheckWrites(t.Context()), "no acknowledged write")
		require.NoError(t, kit.Write(t.Context(), "orders", 20))
		kit.Partition("n1")
		require.Error(t, kit.Write(t.Context(), "orders", 20))
		err := kit.CheckWrites(t.Context())
		require.ErrorContains(t, err, "can't check")
		require.NotErrorIs(t, err, rebalancetest.ErrLostWrites)
		kit.Heal()
		require.NoError(t, kit.CheckWrites(t.Context()), "the write that failed doesn't count")
	})
}

func TestWritersCanRunDuringARebalance(t *testing.T) {
	long.Only(t)
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		options.Nodes = 1
		kit, manager := rebalancetest.Open(t, options, unreplicated)
		require.NoError(t, kit.Write(t.Context(), "orders", 1))
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var writers sync.WaitGroup
		t.Cleanup(writers.Wait)
		for range 2 {
			writers.Go(func() {
				for ctx.Err() == nil { // a takeover may make a write ambiguous
					assert.Error(t, kit.Write(ctx, "orders", math.MaxInt))
				}
			})
		}
		require.NoError(t, manager.AddNode(ctx, kit.StartNode("new")))
		require.NoError(t, runRebalance(t, manager).Err)
		stop()
		writers.Wait()
		require.NoError(t, kit.CheckWrites(t.Context()))
	})
}
