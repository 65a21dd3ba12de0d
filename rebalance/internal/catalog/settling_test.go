package catalog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/storetest"
	"github.com/shearpin/shearpin/test/seeds"
)

// faultyStore lets a test decide whether and when each write is applied, and which result its
// caller gets.
type faultyStore struct {
	store.Store
	fault func(value []byte, apply func() error) error
}

func noFault(_ []byte, apply func() error) error { return apply() }

func loseAnswer(_ []byte, apply func() error) error {
	_ = apply()
	return assert.AnError
}

func newFaultyStore() (*faultyStore, SettlingStore) {
	raw := &faultyStore{store.NewMemory(), noFault}
	return raw, Settling(raw, nil)
}

func (s *faultyStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (revision uint64, err error) {
	err = s.fault(value, func() (err error) {
		revision, err = s.Store.CompareAndSet(ctx, key, value, expected)
		return err
	})
	return revision, err
}

func (s *faultyStore) Delete(ctx context.Context, key string, expected uint64) error {
	return s.fault(nil, func() error { return s.Store.Delete(ctx, key, expected) })
}

func contentOf(t *testing.T, s store.Store) map[string]string {
	entries, err := s.List(t.Context(), "")
	require.NoError(t, err)
	content := map[string]string{}
	for _, e := range entries {
		content[e.Key] = string(e.Value)
	}
	return content
}

func TestTheSettlingStoreMeetsTheStoreContract(t *testing.T) {
	storetest.Run(t, func(*testing.T) store.Store { return Settling(store.NewMemory(), nil) })
}

// Any write may be refused, lose its answer, or arrive just before the next one, also while
// settling.
func TestOnlyWritesThatSucceedHaveAnEffect(t *testing.T) {
	ctx, random := t.Context(), rand.New(rand.NewPCG(seeds.First(), 0))
	raw, s := newFaultyStore()
	var late func() error
	raw.fault = func(value []byte, apply func() error) error {
		if late != nil {
			_, late = late(), nil
		}
		switch random.IntN(8) {
		case 0:
			return assert.AnError
		case 1:
			return loseAnswer(value, apply)
		case 2:
			late = apply
			return assert.AnError
		}
		return apply()
	}
	want := map[string]string{}
	for i := range 5000 {
		key := fmt.Sprint(random.IntN(3))
		value, revision, err := s.Get(ctx, key)
		require.NoError(t, IgnoreNotFound(err))
		require.Equal(t, want[key], string(value))
		if revision != 0 && random.IntN(3) == 0 {
			if err = s.Delete(ctx, key, revision); err == nil {
				delete(want, key)
			}
		} else if _, err = s.CompareAndSet(ctx, key, fmt.Append(nil, i), revision); err == nil {
			want[key] = fmt.Sprint(i)
		}
		require.Equal(t, want, contentOf(t, s))
		if err == nil {
			require.Equal(t, want, contentOf(t, raw))
		}
	}
}

func TestAWriteThatArrivesAfterItWasSettledHasNoEffect(t *testing.T) {
	for _, key := range []string{"old", "new"} {
		synctest.Test(t, func(t *testing.T) {
			raw, s := newFaultyStore()
			go s.KeepSettling(t.Context())
			require.NoError(t, replace(t.Context(), s, "old", 1))
			var late func() error
			raw.fault = func(_ []byte, apply func() error) error {
				late, raw.fault = apply, noFault
				return assert.AnError
			}
			require.Error(t, replace(t.Context(), s, key, 2))
			actortest.Elapse(lateWriteLimit / 2)
			assert.Equal(t, key == "old", errors.Is(late(), store.ErrConflict))
			assert.Equal(t, map[string]string{"old": "1"}, contentOf(t, s))
			actortest.Elapse(2 * settleInterval)
			assert.Equal(t, map[string]string{"old": "1"}, contentOf(t, raw))
		})
	}
}

func TestFullStoreAcceptsWritesThatFit(t *testing.T) {
	raw, s := newFaultyStore()
	require.NoError(t, replace(t.Context(), s, "large", 1000))
	raw.fault = func(value []byte, apply func() error) error {
		if len(value) > 1 {
			return assert.AnError
		}
		return apply()
	}
	require.Error(t, replace(t.Context(), s, "large", 2000))
	require.NoError(t, replace(t.Context(), s, "small", 1))
	raw.fault = noFault
	require.NoError(t, replace(t.Context(), s, "large", 3000), "settling must not cause a conflict")
}

func TestAWriteIsNeitherReadNorReportedBeforeItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		raw, s := newFaultyStore()
		changes, err := s.Watch(t.Context(), "")
		require.NoError(t, err)
		raw.fault = func(_ []byte, apply func() error) error {
			err := apply()
			synctest.Wait()
			assert.Empty(t, contentOf(t, s))
			select {
			case <-changes:
				require.Fail(t, "the watcher would read the old value, and miss the new one")
			default:
			}
			return err
		}
		require.NoError(t, replace(t.Context(), s, "key", 1))
		assert.Equal(t, "key", (<-changes).Key)
	})
}

func TestEpochsAndTermsNeverDecrease(t *testing.T) {
	raw, s := newFaultyStore()
	buckets, err := store.NewBuckets(t.Context(), s)
	require.NoError(t, err)
	for _, next := range []func(context.Context) (uint64, error){buckets.NextEpoch, buckets.NextTerm} {
		first, err := next(t.Context())
		require.NoError(t, err)
		raw.fault = loseAnswer
		_, err = next(t.Context())
		require.Error(t, err)
		raw.fault = noFault
		third, err := next(t.Context())
		require.NoError(t, err)
		assert.Equal(t, first+2, third)
	}
}

// replace makes one attempt to write a key, whatever its value is.
func replace(ctx context.Context, s store.Store, key string, value int) error {
	_, revision, err := s.Get(ctx, key)
	if err = IgnoreNotFound(err); err == nil {
		_, err = s.CompareAndSet(ctx, key, fmt.Append(nil, value), revision)
	}
	return err
}
