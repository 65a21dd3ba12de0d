package bucketworker

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/supervisor"
)

// noStreams are replications that have never carried anything.
type noStreams struct{ *sleeper }

func (noStreams) TrafficBytes() uint64    { return 0 }
func (noStreams) Seal() map[uint16]uint64 { return nil }

// slowToStop takes 4 s to end.
type slowToStop struct{ actors.Base }

func (slowToStop) Init(c *actors.Context) error {
	c.TrapExits()
	return nil
}

func (slowToStop) Terminate(*actors.Context, error) { <-time.After(4 * time.Second) }

// runningPool has a tree for orders on n1. Call it in a synctest bubble.
func runningPool(t *testing.T) *Pool {
	t.Helper()
	node, system := &sleeper{}, actors.NewSystem(actors.Options{})
	f := New(Options{
		System: system, Log: slog.New(slog.DiscardHandler),
		Dial: func(string, string) (engineconn.KV, error) { return node, nil },
		Replicate: func(string, string, Settings) (supervisor.ChildSpec, Replications, error) {
			return supervisor.Worker("replications", func() actors.Process { return slowToStop{} }), noStreams{node}, nil
		},
	})
	_, err := system.Start(t.Context(), supervisor.New(supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{f.Child()}}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, system.Close(context.Background())) })
	require.NoError(t, f.Start(t.Context(), "orders", "n1"))
	require.NotNil(t, f.Worker("orders", "n1"))
	return f
}

// Stop seals the replications in any case, so a tree that kept running would never replicate again.
func TestAWorkerIsStoppedEvenIfTheCallerHasGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := runningPool(t)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := f.Stop(ended, "orders", "n1")
		assert.ErrorIs(t, err, context.Canceled)
		actortest.Elapse(4 * time.Second)
		assert.Nil(t, f.Worker("orders", "n1"))
		assert.Empty(t, f.Buckets("n1"))
	})
}

func TestStopKeepsItsTimeoutAndTheNextStartGetsANewWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := runningPool(t)
		old, began := f.Worker("orders", "n1"), time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := f.Stop(ctx, "orders", "n1")
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, time.Second, time.Since(began))

		require.NoError(t, f.Start(t.Context(), "orders", "n1"))
		actortest.Elapse(time.Minute)
		assert.False(t, old.Alive())
		assert.True(t, f.Worker("orders", "n1").Alive())
		assert.Equal(t, []string{"orders"}, f.Buckets("n1"))
	})
}
