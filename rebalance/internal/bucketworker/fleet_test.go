package bucketworker

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/supervisor"
)

// noStreams are replications that have never carried anything.
type noStreams struct{ *sleeper }

func (noStreams) TrafficBytes() uint64    { return 0 }
func (noStreams) Seal() map[uint16]uint64 { return nil }

// Stop seals the replications in any case, so a tree that kept running would never replicate again.
func TestAWorkerIsStoppedEvenIfTheCallerHasGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, system := &sleeper{}, actors.NewSystem(actors.Options{})
		f := New(Options{
			System: system, Log: slog.New(slog.DiscardHandler),
			Dial: func(string, string) (engineconn.KV, error) { return node, nil },
			Replicate: func(string, string, Settings) (supervisor.ChildSpec, Replications, error) {
				return supervisor.Worker("replications", func() actors.Process { return &actors.Base{} }), noStreams{node}, nil
			},
		})
		_, err := system.Start(t.Context(), supervisor.New(supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{f.Child()}}))
		require.NoError(t, err)
		defer func() { require.NoError(t, system.Close(context.Background())) }()
		require.NoError(t, f.Start(t.Context(), "orders", "n1"))
		require.NotNil(t, f.Worker("orders", "n1"))

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = f.Stop(ended, "orders", "n1")
		synctest.Wait()
		assert.NoError(t, err)
		assert.Nil(t, f.Worker("orders", "n1"))
	})
}
