package embedding

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// sharedStore has one standby, and a lease that lasts until the store is closed.
type sharedStore struct {
	store.Store
	standby  atomic.Pointer[store.Standby]
	released atomic.Bool
	// down counts further managers, which are not running.
	down atomic.Int32
}

func (*sharedStore) Until() time.Time      { return time.Now().Add(4 * time.Second) }
func (*sharedStore) Lost() <-chan struct{} { return nil }
func (*sharedStore) Err() error            { return nil }

func (s *sharedStore) Standbys(context.Context) ([]store.Standby, error) {
	return []store.Standby{*s.standby.Load()}, nil
}

func (s *sharedStore) Managers() int { return 2 + int(s.down.Load()) }

func (s *sharedStore) Close() error {
	s.released.Store(true)
	return nil
}

func (e *testEnv) shareStore(standby store.Standby) *sharedStore {
	shared := &sharedStore{Store: e.store}
	shared.standby.Store(&standby)
	e.store = shared
	return shared
}

func TestPartitionedLeaderStepsDownForHealthyStandby(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		shared := e.shareStore(store.Standby{Name: "m2"})
		leader := e.cluster("n0", "n1")
		e.write(e.client("n0"), "before")
		e.cut("manager", "n0", true)
		actortest.Elapse(time.Minute)
		require.NoError(t, leader.Err(), "it still reaches one agent")

		shared.standby.Store(&store.Standby{Name: "m2", Unfit: "its certificate has expired"})
		e.cut("manager", "n1", true)
		actortest.Elapse(time.Minute)
		require.NoError(t, leader.Err(), "no manager would do better")

		shared.standby.Store(&store.Standby{Name: "m2"})
		actortest.Elapse(3 * time.Second)
		require.ErrorContains(t, leader.Err(), "has not reached any agent for 10s")
		require.True(t, shared.released.Load())

		config := e.config()
		config.Dial = e.dialer("m2")
		require.NoError(t, e.open(config).Await(e.ctx, rebalance.Healthy))
		e.requireValue(e.client("n0"), "before")
	})
}

// The contact begins and ends between two of the watchdog's checks.
func TestALeaderThatIsCutOffInItsFirstSecondStepsDown(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		e.shareStore(store.Standby{Name: "m2"})
		e.net.SetLatency(time.Millisecond)
		leader := e.open(e.config(e.startNew("n0")...))
		require.NoError(t, leader.AwaitNode(e.ctx, "n0"))
		e.stop(e.machines["n0"])
		actortest.Elapse(12 * time.Second)
		require.ErrorContains(t, leader.Err(), "has not reached any agent for 10s")
	})
}

func TestABucketThatWouldLockAStandbyOutIsRefused(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		shared := e.shareStore(store.Standby{Name: "m2", BucketKinds: true})
		c, cache := e.cluster("n0", "n1"), rebalance.BucketConfig{Name: "cache", VBuckets: 2, Kind: rebalance.Ephemeral}
		require.NoError(t, c.CreateBucket(e.ctx, cache))

		shared.standby.Store(&store.Standby{Name: "old"})
		require.ErrorIs(t, c.CreateBucket(e.ctx, cache), store.ErrConflict)
		for _, b := range []rebalance.BucketConfig{
			{Name: "a", VBuckets: 2, Kind: rebalance.Ephemeral}, {Name: "b", VBuckets: 2, Backend: "magma"},
		} {
			assert.ErrorContains(t, c.CreateBucket(e.ctx, b), "until Shearpin is upgraded on the standby old")
		}
		assert.NoError(t, c.CreateBucket(e.ctx, rebalance.BucketConfig{Name: "c", VBuckets: 2}))
	})
}

func TestSettingsThatWouldLockAStandbyOutAreRefused(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		shared := e.shareStore(store.Standby{Name: "old", BucketKinds: true})
		c, limited := e.cluster("n0", "n1"), rebalance.BucketSettings{MaxTTL: "1h"}
		const refusal = "until Shearpin is upgraded on the standby old"
		require.ErrorContains(t, c.CreateBucket(e.ctx, rebalance.BucketConfig{Name: "a", VBuckets: 2, BucketSettings: limited}), refusal)
		require.NoError(t, c.CreateBucket(e.ctx, rebalance.BucketConfig{Name: "a", VBuckets: 2}))
		_, err := c.EditBucket(e.ctx, "a", rebalance.BucketEdit{BucketSettings: limited})
		require.ErrorContains(t, err, refusal)

		shared.standby.Store(&store.Standby{Name: "new", BucketKinds: true, BucketSettings: true})
		shared.down.Store(1)
		_, err = c.EditBucket(e.ctx, "a", rebalance.BucketEdit{BucketSettings: limited})
		require.ErrorContains(t, err, "until all managers are running")

		shared.down.Store(0)
		change, err := c.EditBucket(e.ctx, "a", rebalance.BucketEdit{BucketSettings: limited})
		require.NoError(t, err)
		assert.Empty(t, change.Waiting, "both agents have made the change")
		require.Len(t, change.Limits, 1)
		assert.Contains(t, change.Limits[0], "you can no longer roll back")

		shared.down.Store(1) // that no longer matters, because the store has the new format
		assert.NoError(t, c.CreateBucket(e.ctx, rebalance.BucketConfig{Name: "c", VBuckets: 2, BucketSettings: limited}))
	})
}
