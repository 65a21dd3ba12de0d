package embedding

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// sharedStore has one standby, and a lease that lasts until the store is closed.
type sharedStore struct {
	store.Store
	standby  atomic.Pointer[store.Standby]
	released atomic.Bool
}

func (*sharedStore) Until() time.Time      { return time.Now().Add(4 * time.Second) }
func (*sharedStore) Lost() <-chan struct{} { return nil }
func (*sharedStore) Err() error            { return nil }

func (s *sharedStore) Standbys(context.Context) ([]store.Standby, error) {
	return []store.Standby{*s.standby.Load()}, nil
}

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
	long.Only(t)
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
