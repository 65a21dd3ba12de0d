package erase_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestADroppedErasureIsListedForSevenDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buckets, err := store.NewBuckets(t.Context(), store.NewMemory())
		require.NoError(t, err)
		options := erase.Options{Buckets: buckets, Log: slog.New(slog.DiscardHandler)}
		first := erase.New(options)
		for _, bucket := range []string{"dropped", "pending"} {
			require.NoError(t, first.Begin(t.Context(), store.Erasure{Bucket: bucket, Nodes: []string{"n2"}}))
		}
		require.NoError(t, first.Forget(t.Context(), "dropped"))

		actortest.Elapse(6 * 24 * time.Hour)
		next := erase.New(options)
		require.NoError(t, next.Load(t.Context()))
		require.Len(t, next.Dropped(), 1)
		assert.Equal(t, "dropped", next.Dropped()[0].Bucket)

		actortest.Elapse(2 * 24 * time.Hour)
		assert.Empty(t, next.Dropped())
		assert.Len(t, next.Left(), 1, "a pending erasure never expires")
	})
}

var errStoreDown = errors.New("the store is down")

// failingStore fails one write, after letting a number of others through.
type failingStore struct {
	store.Store
	untilFailure int
}

func (s *failingStore) CompareAndSet(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	s.untilFailure--
	if s.untilFailure == 0 {
		return 0, errStoreDown
	}
	return s.Store.CompareAndSet(ctx, key, value, revision)
}

// Forget writes to the store twice, and is called again if either write fails.
func TestADroppedErasureIsListedOnceIfAWriteFails(t *testing.T) {
	for failing := 1; failing <= 2; failing++ {
		t.Run(fmt.Sprint("write ", failing), func(t *testing.T) {
			faulty := &failingStore{Store: store.NewMemory()}
			buckets, err := store.NewBuckets(t.Context(), faulty)
			require.NoError(t, err)
			var log strings.Builder
			eraser := erase.New(erase.Options{Buckets: buckets, Log: slog.New(slog.NewTextHandler(&log, nil))})
			for _, bucket := range []string{"dropped", "pending"} {
				require.NoError(t, eraser.Begin(t.Context(), store.Erasure{Bucket: bucket, Nodes: []string{"n2"}}))
			}

			faulty.untilFailure = failing
			require.ErrorIs(t, eraser.Forget(t.Context(), "dropped"), errStoreDown)
			require.NoError(t, eraser.Forget(t.Context(), "dropped"))
			assert.Len(t, eraser.Dropped(), 1)
			assert.Len(t, eraser.Left(), 1)
			assert.Contains(t, log.String(), "erasure_not_resumed")
		})
	}
}
