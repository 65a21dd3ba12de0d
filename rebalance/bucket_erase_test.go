package rebalance

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// erase flushes or deletes the bucket.
func (fc *fakeCluster) erase(ctx context.Context, deletes bool, options ...EraseOption) (BucketChange, error) {
	fc.world.mu.Lock()
	fc.world.flushed = true
	fc.world.mu.Unlock()
	if deletes {
		return fc.cluster.DeleteBucket(ctx, "orders", options...)
	}
	return fc.cluster.FlushBucket(ctx, "orders", options...)
}

// documents counts the documents of all copies on these nodes, including those that are
// only on disk.
func (fc *fakeCluster) documents(nodes ...string) (documents uint64) {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	for _, node := range nodes {
		for _, c := range fc.world.nodes[node].copies {
			documents += c.high
		}
	}
	return documents
}

var allFakes = []string{"n0", "n1", "n2", "n3"}

// requireErased checks that nothing is left, and that the bucket, or a new one of its
// name, serves clients.
func (fc *fakeCluster) requireErased(deleted bool) {
	fc.t.Helper()
	require.Zero(fc.t, fc.documents(allFakes...))
	require.Empty(fc.t, fc.cluster.nodes.Eraser.Left())
	if deleted {
		_, err := fc.cluster.buckets.Get(fc.t.Context(), "orders")
		require.ErrorIs(fc.t, err, store.ErrNotFound)
		for node, fake := range fc.world.nodes {
			require.False(fc.t, fake.exists, node)
		}
		require.NoError(fc.t, fc.cluster.CreateBucket(fc.t.Context(),
			BucketConfig{Name: "orders", VBuckets: len(fc.before), AnyVBuckets: true, Replicas: 1}))
	}
	require.NoError(fc.t, fc.janitor().Problem())
	require.Zero(fc.t, fc.janitor().Fixes(), "once is enough")
	fc.requireStreams()
	fc.world.write(7)
	for vb, high := range fc.world.data() {
		require.EqualValues(fc.t, 7, high, "vb %d", vb)
	}
	require.Len(fc.t, fc.world.data(), len(fc.before))
	require.Equal(fc.t, uint64(7*2*len(fc.before)), fc.documents(allFakes...), "replicas have them too")
	for _, node := range fc.chains().Nodes() {
		require.True(fc.t, fc.world.nodes[node].admits, node)
	}
	require.Empty(fc.t, fc.world.violations)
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
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			_, err := fc.erase(t.Context(), deletes)
			assert.Equal(t, &DocumentsLostError{Bucket: "orders", Deleted: deletes, Documents: 800}, err)
			assert.Equal(t, fc.before, fc.world.data())

			change, err := fc.erase(t.Context(), deletes, DiscardDocuments())
			require.NoError(t, err)
			assert.Equal(t, BucketChange{Documents: 800}, change)
			fc.requireErased(deletes)
		})
	})
}

// A failed-over node deletes its copies when it returns, before its documents can spread. It may
// have been cut off, or restarted with the copies on its disk.
func TestUnreachableNodeErasesItsCopiesOnReturn(t *testing.T) {
	long.Only(t)
	eachErasure(t, func(t *testing.T, deletes bool) {
		for _, restarted := range []bool{false, true} {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				require.NoError(t, fc.failOver(failoverOf("n1")).Err)
				change, err := fc.erase(t.Context(), deletes, DiscardDocuments())
				require.NoError(t, err)
				assert.Equal(t, []string{"n1"}, change.Waiting)
				status, err := fc.cluster.Status(t.Context())
				require.NoError(t, err)
				assert.Equal(t, []Erasing{{Bucket: "orders", Deleted: deletes, Nodes: []string{"n1"}}}, status.Erasing)
				assert.Zero(t, fc.documents("n0", "n2", "n3"))
				assert.Positive(t, fc.documents("n1"))

				require.NoError(t, fc.reopen(), "and the next manager knows")
				if restarted {
					fc.world.restart("n1")
				}
				fc.world.setDown("n1", false)
				<-time.After(time.Minute)
				fc.janitor()
				<-time.After(time.Second)
				assert.Zero(t, fc.documents(allFakes...))
				assert.Empty(t, fc.cluster.nodes.Eraser.Left())
			})
		}
	})
}

func TestRemovedNodeErasesItsCopiesWhenAddedAgain(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.failOver(failoverOf("n1")).Err)
		_, err := fc.erase(t.Context(), false, DiscardDocuments())
		require.NoError(t, err)
		require.NoError(t, fc.cluster.RemoveNodeWith(t.Context(), "n1", Removal{AllowLoss: true}))
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Erasing)
		fc.world.restart("n1")
		fc.world.mu.Lock()
		fc.world.down["n1"], fc.world.failedOver["n1"] = false, false
		fc.world.mu.Unlock()
		require.NoError(t, fc.cluster.AddNode(t.Context(), fakeNodeNamed(1)))
		run, err := fc.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		fc.requireErased(false)
	})
}

// A node that was failed over, and then added back, does not bring old documents either.
func TestFailedOverNodeErasesItsCopiesOnAddBack(t *testing.T) {
	long.Only(t)
	eachErasure(t, func(t *testing.T, deletes bool) {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			require.NoError(t, fc.failOver(failoverOf("n1")).Err)
			_, err := fc.erase(t.Context(), deletes, DiscardDocuments())
			require.NoError(t, err)
			if deletes {
				require.NoError(t,
					fc.cluster.CreateBucket(t.Context(),
						BucketConfig{Name: "orders", VBuckets: len(fc.before), AnyVBuckets: true, Replicas: 1}))
			}
			assert.Positive(t, fc.documents("n1"))
			fc.world.restart("n1")
			fc.world.mu.Lock()
			fc.world.down["n1"], fc.world.failedOver["n1"] = false, false
			fc.world.mu.Unlock()
			require.NoError(t, fc.cluster.AddBack(t.Context(), "n1"))
			run, err := fc.cluster.Rebalance(t.Context(), Request{})
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, report.Err)
			fc.requireErased(false)
		})
	})
}

// everyPointOfAnErasure calls interrupt for operations of a flush and of a deletion,
// all or a sample.
func everyPointOfAnErasure(t *testing.T, interrupt func(t *testing.T, fc *fakeCluster, deletes bool, at int)) {
	t.Helper()
	eachErasure(t, func(t *testing.T, deletes bool) {
		var operations []fakeOp
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			done := fc.journal()
			_, err := fc.erase(t.Context(), deletes, DiscardDocuments())
			require.NoError(t, err)
			operations = done()
		})
		require.Greater(t, len(operations), 20)
		for _, at := range pointsOf(t, operations) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				defer logPoint(t, at)
				interrupt(t, fc, deletes, at)
			})
			if t.Failed() {
				return
			}
		}
	})
}

// requireAllOrNothing checks that a bucket is as it was, or that nothing is left of it.
func (fc *fakeCluster) requireAllOrNothing(deletes bool) {
	fc.t.Helper()
	if fc.documents(allFakes...) == uint64(2*100*len(fc.before)) {
		require.Empty(fc.t, fc.cluster.nodes.Eraser.Left())
		require.NoError(fc.t, fc.janitor().Problem())
		require.Equal(fc.t, fc.before, fc.world.data())
		_, err := fc.erase(fc.t.Context(), deletes, DiscardDocuments())
		require.NoError(fc.t, err)
	}
	fc.requireErased(deletes)
}

// The next manager completes the erasure.
func TestAManagerThatDiesAtAnyPointOfAnErasure(t *testing.T) {
	long.Only(t)
	race.Never(t)
	everyPointOfAnErasure(t, func(t *testing.T, fc *fakeCluster, deletes bool, at int) {
		reached := fc.hangAt(at)
		reported := make(chan struct{})
		go func() {
			_, _ = fc.erase(context.Background(), deletes, DiscardDocuments())
			close(reported)
		}()
		select {
		case <-reached:
		case <-reported:
		}
		fc.close()
		<-reported
		fc.world.setGate(nil)
		require.NoError(t, fc.reopen())
		synctest.Wait()
		fc.janitor()
		<-time.After(time.Second)
		fc.requireAllOrNothing(deletes)
	})
}

// An operation fails, or is never answered.
func TestAnErasureThatFailsAtAnyPoint(t *testing.T) {
	long.Only(t)
	race.Never(t)
	everyPointOfAnErasure(t, func(t *testing.T, fc *fakeCluster, deletes bool, at int) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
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
		_, err := fc.erase(t.Context(), deletes, DiscardDocuments())
		assert.Less(t, time.Since(began), 15*time.Minute)
		fc.world.setGate(nil)
		fc.janitor()
		<-time.After(time.Second)
		if err != nil {
			require.ErrorContains(t, err, "nothing was deleted")
			require.Equal(t, fc.before, fc.world.data())
			return
		}
		fc.requireErased(deletes)
	})
}

// The flush must not count as done while a node may serve the old documents.
func TestAFlushFailsIfAServerIsLostDuringIt(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node == "n1" && len(fc.cluster.nodes.Eraser.Left()) > 0 {
				return errInjected
			}
			return nil
		})
		_, err := fc.erase(t.Context(), false, DiscardDocuments())
		require.ErrorIs(t, err, ErrMayBeServing)
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, []Erasing{{Bucket: "orders", Nodes: []string{"n1"}, Serving: []string{"n1"}}}, status.Erasing)

		fc.world.setGate(nil)
		_, err = fc.erase(t.Context(), false, DiscardDocuments())
		require.NoError(t, err)
		fc.requireErased(false)
	})
}
