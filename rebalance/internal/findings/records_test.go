package findings

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

var orders = store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"a", "b"}}}

func storeWith(t *testing.T, key, value string) store.Store {
	s := store.NewMemory()
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	_, err := s.CompareAndSet(t.Context(), key, []byte(value), 0)
	require.NoError(t, err)
	return s
}

// reopened returns the findings as the next manager sees them.
func reopened(t *testing.T, s store.Store, doc store.BucketDoc) Bucket {
	found, err := (&Records{Store: s}).Of(t.Context(), doc)
	require.NoError(t, err)
	return found
}

func TestStoredFindingsStillOpen(t *testing.T) {
	for _, release := range []string{"1.0", "1.2", "1.4"} {
		stored, err := os.ReadFile("testdata/" + release + ".json")
		require.NoError(t, err)
		s := storeWith(t, "findings/orders", string(stored))
		again, err := json.Marshal(document{"u", reopened(t, s, orders)})
		require.NoError(t, err)
		assert.JSONEq(t, string(stored), string(again))

		recreated := orders
		recreated.UUID = "another"
		assert.Empty(t, reopened(t, s, recreated))
	}
}

func TestARecheckIsOwedUntilTheNewChainIsCompared(t *testing.T) {
	s := storeWith(t, "findings/orders", "{}")
	moved := orders
	moved.Map = vbmap.Map{{"a", "c"}}
	read := func(doc store.BucketDoc, e Evidence) Finding { // by a new manager each time
		require.NoError(t, (&Records{Store: s}).Update(t.Context(), doc, func(b Bucket) error {
			b[0] = b[0].With(doc.Map[0], e)
			return nil
		}))
		return reopened(t, s, doc)[0]
	}
	assert.False(t, read(orders, Evidence{Readable: map[string]bool{"a": true, "b": false}}).Recheck)
	ended := read(moved, Evidence{Readable: map[string]bool{"a": true}})
	assert.False(t, ended.IsOpen())
	assert.True(t, ended.NeedsCheck(moved.Map[0]), "c hasn't been compared")
	compared := read(moved, Evidence{Readable: map[string]bool{"a": true, "c": true}, Differing: map[string]int{"c": 0}})
	assert.False(t, compared.NeedsCheck(moved.Map[0]))
}

func TestTheDifferencesOfRelease09CountUntilTheyEnd(t *testing.T) {
	s := storeWith(t, "scrub/orders", `{"uuid":"u","differences":[{"vb":0,"nodes":["a","b"],"kind":"expiry","documents":2,"keep":"b"}]}`)
	for key, value := range map[string]string{"schema": "7", "buckets/orders": "{}"} {
		_, err := s.CompareAndSet(t.Context(), key, []byte(value), 0)
		require.NoError(t, err)
	}
	_, err := store.NewBuckets(t.Context(), s) // migrates them
	require.NoError(t, err)
	differing, _ := reopened(t, s, orders).Describe(orders.Map)
	assert.Equal(t, []cluster.DifferingCopies{{Nodes: []string{"a", "b"}, Kind: "expiry", Documents: 2, Keep: "b"}}, differing)
	require.NoError(t, (&Records{Store: s}).Forget(t.Context(), orders, false))
	assert.Empty(t, reopened(t, s, orders))
}

type readOnly struct{ store.Store }

func (readOnly) CompareAndSet(context.Context, string, []byte, uint64) (uint64, error) {
	return 0, os.ErrPermission
}

func TestAFindingAppliesBeforeItCanBeStored(t *testing.T) {
	s := storeWith(t, "findings/orders", "{}")
	r := &Records{Store: readOnly{s}}
	require.ErrorIs(t, r.Update(t.Context(), orders, func(b Bucket) error {
		b[0] = b[0].With(orders.Map[0], Evidence{Readable: map[string]bool{"b": false}})
		return nil
	}), os.ErrPermission)
	assert.True(t, r.Known("orders", 0, orders.Map[0]).IsUnreadable("b"))
	r.Store = s
	require.NoError(t, r.Update(t.Context(), orders, func(Bucket) error { return nil }))
	assert.True(t, reopened(t, s, orders)[0].IsUnreadable("b"))
}

type silent struct{ store.Store }

func (silent) Get(ctx context.Context, _ string) ([]byte, uint64, error) {
	<-ctx.Done()
	return nil, 0, ctx.Err()
}

func TestASilentStoreTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Records{Store: silent{}}
		_, err := r.Of(t.Context(), orders)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, r.Forget(t.Context(), orders, true), context.DeadlineExceeded)
	})
}

func TestFindingsThatCannotBeReadMeanCompareFirst(t *testing.T) {
	s := storeWith(t, "findings/orders", "{")
	r, chain := &Records{Store: s, Log: slog.New(slog.DiscardHandler)}, orders.Map[0]
	found, err := r.Of(t.Context(), orders)
	require.NoError(t, err)
	assert.True(t, found[0].NeedsCheck(nil))
	assert.True(t, found[0].Allows(chain, vbmap.Chain{"a", "b", "c"}))
	for _, target := range []vbmap.Chain{{"b", "a"}, {"a", "c"}} {
		allowed, skipped := found.Restrict(orders.Map, vbmap.Map{target}, nil)
		assert.Equal(t, orders.Map, allowed)
		assert.ErrorContains(t, found.Refusal(orders, skipped), "first run shearpin verify orders --documents")
	}

	assert.False(t, found[0].With(chain, Evidence{Readable: map[string]bool{"a": true}}).Allows(chain, vbmap.Chain{"b", "a"}))
	require.NoError(t, r.Update(t.Context(), orders, func(b Bucket) error {
		b[0] = b[0].With(chain, Evidence{Readable: map[string]bool{"a": true, "b": true}, Differing: map[string]int{"b": 0}})
		return nil
	}))
	assert.Empty(t, reopened(t, s, orders))
}
