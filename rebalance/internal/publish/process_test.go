package publish

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// permissive lets every node get maps.
type permissive struct{ Guard }

func (permissive) Node(string) error                         { return nil }
func (permissive) Map(context.Context, string, string) error { return nil }

func TestADeadNodeIsTriedAndLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		var attempts atomic.Int32
		var back atomic.Bool
		buckets, err := store.NewBuckets(t.Context(), store.NewMemory())
		require.NoError(t, err)
		_, err = buckets.Create(t.Context(), store.BucketDoc{Name: "orders", VBuckets: 1, Servers: []string{"n0"}, Map: vbmap.Map{{"n0"}}})
		require.NoError(t, err)
		system := actors.NewSystem(actors.Options{})
		defer func() { require.NoError(t, system.Close(t.Context())) }()
		p := New(Options{
			Settings: func(context.Context, string) (Settings, error) { return Settings{}, nil },
			Cluster:  func() string { return "" },
			System:   system, Buckets: buckets, Guard: permissive{},
			Locks: new(enginecmd.KeyedLock), Log: slog.New(slog.NewTextHandler(&log, nil)),
			Nodes:      func() []Node { return []Node{{Name: "n0", Addr: "n0:11210"}} },
			Gone:       func(string) bool { return !back.Load() },
			Generation: func() uint64 { return 0 },
			Send: func(_ context.Context, _, bucket string, _ enginecmd.Order) error {
				if bucket == "orders" {
					attempts.Add(1)
				}
				return errInjected
			},
		})
		_, err = system.Start(t.Context(), newProcess(p), actors.WithName(processName))
		require.NoError(t, err)
		attemptsIn := func(d time.Duration) int {
			<-time.After(d)
			synctest.Wait()
			return int(attempts.Swap(0))
		}

		p.Changed("orders")
		assert.LessOrEqual(t, attemptsIn(5*time.Second), 1)
		require.ErrorIs(t, p.Publish(t.Context(), "orders"), errInjected)
		assert.Equal(t, 1, attemptsIn(5*time.Second), "a caller may know of a return before the health checks do")
		assert.Equal(t, 1, strings.Count(log.String(), "map_not_published"))
		p.Returned("orders", "n0")
		assert.Equal(t, 1, attemptsIn(5*time.Second))
		back.Store(true)
		assert.Equal(t, 1, attemptsIn(RetryPause))
	})
}
