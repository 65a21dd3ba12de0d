package store_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
)

// gatedStore takes the outcome of each write from a channel.
type gatedStore struct {
	store.Store
	outcomes chan error
}

func (s gatedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if err := <-s.outcomes; err != nil {
		return 0, err
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func TestConcurrentCallersTakeTheirEpochsInOneWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, memory := openBuckets(t)
		gated := gatedStore{memory, make(chan error)}
		buckets, err := store.NewBuckets(t.Context(), gated)
		require.NoError(t, err)
		results := make(chan any, 6)
		impatient, cancel := context.WithCancel(t.Context())
		for _, ctx := range []context.Context{t.Context(), impatient, t.Context(), t.Context(), t.Context(), t.Context()} {
			go func() {
				if epoch, err := buckets.NextEpoch(ctx); err != nil {
					results <- err
				} else {
					results <- int(epoch)
				}
			}()
			synctest.Wait()
		}
		cancel()
		assert.Equal(t, context.Canceled, <-results)
		gated.outcomes <- nil
		assert.Equal(t, 1, <-results)
		gated.outcomes <- io.EOF
		assert.Equal(t, io.EOF, <-results, "only the writer fails")
		gated.outcomes <- nil
		assert.ElementsMatch(t, []any{2, 3, 4}, []any{<-results, <-results, <-results})
	})
}
