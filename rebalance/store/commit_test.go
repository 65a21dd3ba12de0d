package store

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// gatedStore is a store whose writes wait until the test lets them pass, one by one.
type gatedStore struct {
	Store
	pass chan struct{}
}

func (g *gatedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	select {
	case <-g.pass:
		return g.Store.CompareAndSet(ctx, key, value, expected)
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// openGate returns a store with a bucket of five vbuckets, all [a b], whose next write waits.
func openGate(t *testing.T) (*Buckets, *gatedStore) {
	t.Helper()
	memory := NewMemory()
	t.Cleanup(func() { assert.NoError(t, memory.Close()) })
	buckets, err := NewBuckets(t.Context(), memory)
	require.NoError(t, err)
	doc := BucketDoc{Name: "orders", VBuckets: 5, Map: make(vbmap.Map, 5)}
	for vb := range doc.Map {
		doc.Map[vb] = vbmap.Chain{"a", "b"}
	}
	_, err = buckets.Create(t.Context(), doc)
	require.NoError(t, err)
	gate := &gatedStore{Store: memory, pass: make(chan struct{})}
	return &Buckets{store: gate, queues: map[string]*commitQueue{}}, gate
}

// commitLater starts the commit of a chain, and returns when it waits: for the gate or
// in the queue.
func commitLater(ctx context.Context, b *Buckets, vb int, updated ...string) <-chan error {
	result := make(chan error, 1)
	go func() { result <- b.UpdateChain(ctx, "orders", vb, vbmap.Chain{"a", "b"}, updated) }()
	synctest.Wait()
	return result
}

func chainsIn(t *testing.T, b *Buckets) vbmap.Map {
	t.Helper()
	doc, err := b.Get(t.Context(), "orders")
	require.NoError(t, err)
	return doc.Map
}

func TestQueuedCommitsAreBatchedIntoOneWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buckets, gate := openGate(t)
		first := commitLater(t.Context(), buckets, 0, "b", "a")
		second := commitLater(t.Context(), buckets, 1, "b", "a")
		third := commitLater(t.Context(), buckets, 2, "b", "a")
		assert.Empty(t, first)
		gate.pass <- struct{}{}
		require.NoError(t, <-first)
		synctest.Wait()
		assert.Empty(t, second)
		gate.pass <- struct{}{}
		require.NoError(t, <-second)
		require.NoError(t, <-third)
		assert.Equal(t, vbmap.Map{{"b", "a"}, {"b", "a"}, {"b", "a"}, {"a", "b"}, {"a", "b"}}, chainsIn(t, buckets))
	})
}

// An invalid commit does not fail the others in the same write.
func TestInvalidCommitDoesNotFailItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buckets, gate := openGate(t)
		first := commitLater(t.Context(), buckets, 0, "b", "a")
		invalid := commitLater(t.Context(), buckets, 1, "b", "b")
		unknown := commitLater(t.Context(), buckets, 9, "b", "a")
		good := commitLater(t.Context(), buckets, 2, "b", "a")
		gate.pass <- struct{}{}
		gate.pass <- struct{}{}
		require.NoError(t, <-first)
		require.ErrorIs(t, <-unknown, ErrNotFound)
		require.EqualError(t, <-invalid, `bucket "orders": vb 1 [b b]: the same node appears twice in a chain: "b" at position 1`)
		require.NoError(t, <-good)
		assert.Equal(t, vbmap.Map{{"b", "a"}, {"a", "b"}, {"b", "a"}, {"a", "b"}, {"a", "b"}}, chainsIn(t, buckets))
	})
}

// If a caller gives up while writing for others, their commits still succeed.
func TestBatchedCommitsSucceedIfWritingCallerCancels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buckets, gate := openGate(t)
		first := commitLater(t.Context(), buckets, 0, "b", "a")
		impatient, cancel := context.WithCancel(t.Context())
		defer cancel()
		// These two are written together, and the one that gives up may be the one that writes.
		writes := commitLater(impatient, buckets, 1, "b", "a")
		other := commitLater(t.Context(), buckets, 2, "b", "a")
		gate.pass <- struct{}{}
		require.NoError(t, <-first)
		synctest.Wait()
		cancel()
		require.ErrorIs(t, <-writes, context.Canceled)
		gate.pass <- struct{}{}
		require.NoError(t, <-other)
		assert.Equal(t, vbmap.Chain{"b", "a"}, chainsIn(t, buckets)[2])
	})
}

func TestACancelledCommitLeavesTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buckets, gate := openGate(t)
		first := commitLater(t.Context(), buckets, 0, "b", "a")
		impatient, cancel := context.WithCancel(t.Context())
		gone := commitLater(impatient, buckets, 1, "b", "a")
		cancel()
		require.ErrorIs(t, <-gone, context.Canceled)
		assert.Empty(t, buckets.queueOf("orders").waiting)
		gate.pass <- struct{}{}
		require.NoError(t, <-first)
		assert.Equal(t, vbmap.Chain{"a", "b"}, chainsIn(t, buckets)[1], "it was not written")
	})
}

// sharedStore makes a store look like one that several managers have.
type sharedStore struct {
	Store
	lease
}

type lease interface {
	Until() time.Time
	Lost() <-chan struct{}
	Err() error
}

func TestASharedStoreThatIsSlowGetsFewerWrites(t *testing.T) {
	for write, rest := range map[time.Duration]time.Duration{5 * time.Millisecond: 20 * time.Millisecond, time.Second: maxSharedPause} {
		synctest.Test(t, func(t *testing.T) {
			buckets, gate := openGate(t)
			assert.Equal(t, pausePerVBucket, buckets.pauseAfter(write, 1), "a file gets no such rest: clients would wait for nothing")
			buckets.store = sharedStore{Store: gate}
			first := commitLater(t.Context(), buckets, 0, "b", "a")
			second := commitLater(t.Context(), buckets, 1, "b", "a")
			<-time.After(write)
			gate.pass <- struct{}{}
			require.NoError(t, <-first)
			written := time.Now()
			<-time.After(rest / 2)
			third := commitLater(t.Context(), buckets, 2, "b", "a")
			gate.pass <- struct{}{}
			require.NoError(t, <-second)
			require.NoError(t, <-third, "it shares the write of the second")
			assert.Equal(t, rest, time.Since(written))
		})
	}
}
