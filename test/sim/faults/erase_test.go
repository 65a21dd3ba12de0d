//go:build long

package faults

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/race"
)

// oldCopiesOn counts a node's copies of the first bucket that have the document "old".
func (w *world) oldCopiesOn(node string) (count int) {
	client, err := kv.Connect(w.t.Context(), w.endpoint(node), firstBucket)
	require.NoError(w.t, err)
	defer client.Close()
	for vb := range uint16(vbuckets) {
		for _, opcode := range []mcbp.Opcode{mcbp.OpGet, mcbp.OpGetReplica} {
			answer, err := client.Do(w.t.Context(), &mcbp.Packet{Opcode: opcode, VBucket: vb, Key: []byte("old")})
			require.NoError(w.t, err)
			require.Contains(w.t, []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusKeyNotFound, mcbp.StatusNotMyVBucket}, answer.Status())
			if answer.Status() == mcbp.StatusSuccess {
				count++
			}
		}
	}
	return count
}

// withFilledBucket calls f with a cluster that has a document in each vbucket of its first bucket.
func withFilledBucket(t *testing.T, f func(w *world)) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 4, replicas: 1, agents: true}, 1, new(counts))
		for vb := range uint16(vbuckets) {
			client, err := kv.Connect(t.Context(), w.endpoint(w.activeOf(vbucket{firstBucket, vb})), firstBucket)
			require.NoError(t, err)
			_, err = client.SetDurably(t.Context(), vb, "old", nil, 0, 0, 0)
			require.NoError(t, err)
			require.NoError(t, client.Close())
		}
		w.tell("wait 11s")
		require.Equal(t, 2, w.oldCopiesOn("n3"))
		f(w)
	})
}

func TestABucketIsErasedWhileAMachineIsDown(t *testing.T) {
	t.Parallel()
	for name, story := range map[string][]string{
		"killed":      {"kill n3", "wait 10s"},
		"failed over": {"cut n3", "wait 10s", "shearpin failover n3"},
	} {
		t.Run("flush, "+name, func(t *testing.T) {
			withFilledBucket(t, func(w *world) {
				w.tell(story...)
				change, err := w.manager.FlushBucket(w.t.Context(), firstBucket, rebalance.DiscardDocuments())
				require.NoError(w.t, err)
				assert.Equal(w.t, []string{"n3"}, change.Waiting)
				w.ledger.recordWarningForAll(firstBucket, 0, 1, 2, 3)
				w.recover()
				for _, node := range w.names {
					assert.Zero(w.t, w.oldCopiesOn(node), node)
				}
				assert.Equal(w.t, "status: fine", w.describe())
			})
		})
		t.Run("delete, "+name, func(t *testing.T) {
			withFilledBucket(t, func(w *world) {
				w.tell(story...)
				change, err := w.manager.DeleteBucket(w.t.Context(), firstBucket, rebalance.DiscardDocuments())
				require.NoError(w.t, err)
				assert.Equal(w.t, []string{"n3"}, change.Waiting)
				w.tell("start n3", "start-agent n3", "mend-network")
				elapse(30 * time.Second)
				if w.failedOverNodes() != nil {
					require.NoError(w.t, w.manager.AddBack(w.t.Context(), "n3"))
				}
				require.NoError(w.t,
					w.manager.CreateBucket(w.t.Context(), rebalance.BucketConfig{Name: firstBucket, VBuckets: vbuckets, Replicas: 1}))
				assert.Zero(w.t, w.oldCopiesOn("n3"))
			})
		})
	}
}

// Nothing shows that such a node has stopped serving clients.
func TestABucketIsNotErasedWhileAServerIsSilent(t *testing.T) {
	t.Parallel()
	for name, story := range map[string][]string{
		"off":           {"kill-agent n3", "kill n3"},
		"cut off":       {"cut n3"},
		"without agent": {"kill-agent n3"},
	} {
		t.Run(name, func(t *testing.T) {
			withFilledBucket(t, func(w *world) {
				w.tell(story...)
				_, err := w.manager.FlushBucket(w.t.Context(), firstBucket, rebalance.DiscardDocuments())
				require.ErrorIs(w.t, err, rebalance.ErrMayBeServing)
				_, err = w.manager.DeleteBucket(w.t.Context(), firstBucket, rebalance.DiscardDocuments())
				require.ErrorIs(w.t, err, rebalance.ErrMayBeServing)
				assert.Equal(w.t, 2, w.oldCopiesOn("n0"))
			})
		})
	}
}

func TestAFlushReportsNoLossOnAnEngineThatWasNotRunning(t *testing.T) {
	race.Slow(t)
	withFilledBucket(t, func(w *world) {
		w.tell("stop n3", "wait 10s")
		change, err := w.manager.FlushBucket(w.t.Context(), firstBucket, rebalance.DiscardDocuments())
		require.NoError(w.t, err)
		assert.Equal(w.t, []string{"n3"}, change.Waiting)
		clear(w.ledger.writes)
		w.recover()
		assert.Empty(w.t, w.status().Buckets[0].Losses)
	})
}
