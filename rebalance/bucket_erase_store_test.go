package rebalance

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// onceFailingStore fails the write that brings its countdown to zero.
type onceFailingStore struct {
	store.Store
	countdown atomic.Int64
}

func (s *onceFailingStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.countdown.Add(-1) == 0 {
		return 0, errInjected
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func (s *onceFailingStore) Delete(ctx context.Context, key string, expected uint64) error {
	if s.countdown.Add(-1) == 0 {
		return errInjected
	}
	return s.Store.Delete(ctx, key, expected)
}

// Once an erasure is stored, the same manager completes it, although nobody repeats the request.
func TestAnErasureInWhichAnyWriteToTheStoreFails(t *testing.T) {
	long.Only(t)
	eachErasure(t, func(t *testing.T, deletes bool) {
		for at, reached := int64(1), true; reached && !t.Failed(); at++ {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				defer logPoint(t, int(at))
				failing := &onceFailingStore{Store: fc.store}
				fc.store = failing
				require.NoError(t, fc.reopen())

				failing.countdown.Store(at)
				_, err := fc.erase(t.Context(), deletes, DiscardDocuments())
				reached = failing.countdown.Swap(0) <= 0
				if err != nil {
					require.ErrorIs(t, err, errInjected)
				}
				<-time.After(time.Minute) // the store's wrapper makes sure that the failed write isn't applied late
				fc.janitor()
				synctest.Wait()
				fc.requireAllOrNothing(deletes)
			})
		}
	})
}
