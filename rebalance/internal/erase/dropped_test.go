package erase_test

import (
	"log/slog"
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
