package rebalance

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// erase flushes or deletes the bucket.
func (i *interrupted) erase(ctx context.Context, deletes bool, options ...EraseOption) (BucketChange, error) {
	i.world.mu.Lock()
	i.world.flushed = true
	i.world.mu.Unlock()
	if deletes {
		return i.cluster.DeleteBucket(ctx, "orders", options...)
	}
	return i.cluster.FlushBucket(ctx, "orders", options...)
}

// documents counts the documents of all copies on these nodes, including those that are only on disk.
func (i *interrupted) documents(nodes ...string) (documents uint64) {
	i.world.mu.Lock()
	defer i.world.mu.Unlock()
	for _, node := range nodes {
		for _, c := range i.world.nodes[node].copies {
			documents += c.high
		}
	}
	return documents
}

var allFakes = []string{"n0", "n1", "n2", "n3"}

// requireErased checks that nothing is left, and that the bucket, or a new one of its name, serves clients.
func (i *interrupted) requireErased(deleted bool) {
	i.t.Helper()
	require.Zero(i.t, i.documents(allFakes...))
	require.Empty(i.t, i.cluster.nodes.Eraser.Left())
	if deleted {
		_, err := i.cluster.buckets.Get(i.t.Context(), "orders")
		require.ErrorIs(i.t, err, store.ErrNotFound)
		for node, is := range i.world.nodes {
			require.False(i.t, is.exists, node)
		}
		require.NoError(i.t, i.cluster.CreateBucket(i.t.Context(), BucketConfig{Name: "orders", VBuckets: len(i.before), Replicas: 1}))
	}
	require.NoError(i.t, i.janitor().Problem())
	require.Zero(i.t, i.janitor().Fixes(), "once is enough")
	i.requireStreams()
	i.world.write(7)
	for vb, high := range i.world.data() {
		require.EqualValues(i.t, 7, high, "vb %d", vb)
	}
	require.Len(i.t, i.world.data(), len(i.before))
	require.Equal(i.t, uint64(7*2*len(i.before)), i.documents(allFakes...), "replicas have them too")
	for _, node := range i.chains().Nodes() {
		require.True(i.t, i.world.nodes[node].admits, node)
	}
	require.Empty(i.t, i.world.violations)
}

// eachErasure runs a test for a flush and for a deletion.
func eachErasure(t *testing.T, test func(t *testing.T, deletes bool)) {
	t.Helper()
	t.Parallel()
	for name, deletes := range map[string]bool{"flush": false, "delete": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, deletes)
		})
	}
}

func TestErasingDocumentsNeedsConsentAndLeavesNothing(t *testing.T) {
	eachErasure(t, func(t *testing.T, deletes bool) {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			_, err := i.erase(t.Context(), deletes)
			assert.Equal(t, &DocumentsLostError{Bucket: "orders", Deleted: deletes, Documents: 800}, err)
			assert.Equal(t, i.before, i.world.data())

			change, err := i.erase(t.Context(), deletes, DiscardDocuments())
			require.NoError(t, err)
			assert.Equal(t, BucketChange{Documents: 800}, change)
			i.requireErased(deletes)
		})
	})
}

// A node that does not answer deletes its copies when it returns, before its documents can spread. It may have been cut off, or restarted with the
// copies on its disk.
func TestANodeThatWasAwayErasesWhenItReturns(t *testing.T) {
	long.Only(t)
	eachErasure(t, func(t *testing.T, deletes bool) {
		for _, restarted := range []bool{false, true} {
			inFakeCluster(t, func(t *testing.T, i *interrupted) {
				i.world.setDown("n1", true)
				change, err := i.erase(t.Context(), deletes, DiscardDocuments())
				require.NoError(t, err)
				assert.Equal(t, []string{"n1"}, change.Waiting)
				status, err := i.cluster.Status(t.Context())
				require.NoError(t, err)
				assert.Equal(t, []Erasing{{Bucket: "orders", Deleted: deletes, Nodes: []string{"n1"}, Serving: change.Serving}}, status.Erasing)
				assert.Zero(t, i.documents("n0", "n2", "n3"))
				assert.Positive(t, i.documents("n1"))

				require.NoError(t, i.reopen(), "and the next manager knows")
				if restarted {
					i.world.restart("n1")
				}
				i.world.setDown("n1", false)
				<-time.After(time.Minute)
				i.janitor()
				<-time.After(time.Second)
				i.requireErased(deletes)
			})
		}
	})
}

func TestARemovedNodeErasesWhenItIsAddedAgain(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.failOver(failoverOf("n1")).Err)
		_, err := i.erase(t.Context(), false, DiscardDocuments())
		require.NoError(t, err)
		require.NoError(t, i.cluster.RemoveNode(t.Context(), "n1"))
		status, err := i.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Erasing)
		i.world.restart("n1")
		i.world.mu.Lock()
		i.world.down["n1"], i.world.failedOver["n1"] = false, false
		i.world.mu.Unlock()
		require.NoError(t, i.cluster.AddNode(t.Context(), fakeNodeNamed(1)))
		run, err := i.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		i.requireErased(false)
	})
}

// A node that was failed over, and then added back, does not bring old documents either.
func TestANodeThatWasFailedOverErasesWhenItIsAddedBack(t *testing.T) {
	long.Only(t)
	eachErasure(t, func(t *testing.T, deletes bool) {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			require.NoError(t, i.failOver(failoverOf("n1")).Err)
			_, err := i.erase(t.Context(), deletes, DiscardDocuments())
			require.NoError(t, err)
			if deletes {
				require.NoError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: len(i.before), Replicas: 1}))
			}
			assert.Positive(t, i.documents("n1"))
			i.world.restart("n1")
			i.world.mu.Lock()
			i.world.down["n1"], i.world.failedOver["n1"] = false, false
			i.world.mu.Unlock()
			require.NoError(t, i.cluster.AddBack(t.Context(), "n1"))
			run, err := i.cluster.Rebalance(t.Context(), Request{})
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, report.Err)
			i.requireErased(false)
		})
	})
}

// everyPointOfAnErasure calls interrupt for operations of a flush and of a deletion, all or a sample.
func everyPointOfAnErasure(t *testing.T, interrupt func(t *testing.T, i *interrupted, deletes bool, at int)) {
	t.Helper()
	eachErasure(t, func(t *testing.T, deletes bool) {
		var operations []fakeOp
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			done := i.journal()
			_, err := i.erase(t.Context(), deletes, DiscardDocuments())
			require.NoError(t, err)
			operations = done()
		})
		require.Greater(t, len(operations), 20)
		for _, at := range pointsOf(t, operations) {
			inFakeCluster(t, func(t *testing.T, i *interrupted) {
				defer logPoint(t, at)
				interrupt(t, i, deletes, at)
			})
			if t.Failed() {
				return
			}
		}
	})
}

// requireAllOrNothing checks that a bucket is as it was, or that nothing is left of it.
func (i *interrupted) requireAllOrNothing(deletes bool) {
	i.t.Helper()
	if i.documents(allFakes...) == uint64(2*100*len(i.before)) {
		require.Empty(i.t, i.cluster.nodes.Eraser.Left())
		require.NoError(i.t, i.janitor().Problem())
		require.Equal(i.t, i.before, i.world.data())
		_, err := i.erase(i.t.Context(), deletes, DiscardDocuments())
		require.NoError(i.t, err)
	}
	i.requireErased(deletes)
}

// The next manager completes the erasure.
func TestAManagerThatDiesAtAnyPointOfAnErasure(t *testing.T) {
	long.Only(t)
	everyPointOfAnErasure(t, func(t *testing.T, i *interrupted, deletes bool, at int) {
		reached := i.hangAt(at)
		told := make(chan struct{})
		go func() {
			_, _ = i.erase(context.Background(), deletes, DiscardDocuments())
			close(told)
		}()
		select {
		case <-reached:
		case <-told:
		}
		i.close()
		<-told
		i.world.setGate(nil)
		require.NoError(t, i.reopen())
		synctest.Wait()
		i.janitor()
		<-time.After(time.Second)
		i.requireAllOrNothing(deletes)
	})
}

// An operation fails, or is never answered.
func TestAnErasureThatFailsAtAnyPoint(t *testing.T) {
	long.Only(t)
	everyPointOfAnErasure(t, func(t *testing.T, i *interrupted, deletes bool, at int) {
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			switch {
			case op.Number != at:
				return nil
			case at%2 == 0:
				return errInjected
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		_, err := i.erase(t.Context(), deletes, DiscardDocuments())
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 15*time.Minute)
		i.world.setGate(nil)
		i.janitor()
		<-time.After(time.Second)
		i.requireErased(deletes)
	})
}

// An old copy of the store must not delete what has been written since.
func TestARestoredStoreErasesNothing(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.setDown("n1", true)
		_, err := i.erase(t.Context(), false, DiscardDocuments())
		require.NoError(t, err)
		i.close()
		restored := store.NewMemory()
		require.NoError(t, restore(t.Context(), i.store, restored))
		buckets, err := store.NewBuckets(t.Context(), restored)
		require.NoError(t, err)
		left, err := buckets.Erasures(t.Context())
		require.NoError(t, err)
		assert.Empty(t, left)
		i.world.setDown("n1", false)
		i.open(3)
	})
}

// restore copies a store through a backup.
func restore(ctx context.Context, from, to store.Store) error {
	var backup bytes.Buffer
	if err := store.Backup(ctx, from, &backup); err != nil {
		return err
	}
	return store.Restore(ctx, &backup, to)
}
