package rebalance

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

func TestANodeAddedDuringARebalanceHasNoPartInIt(t *testing.T) {
	inFakes(t, 5, 3, BucketConfig{VBuckets: 4, Replicas: 1}, func(t *testing.T, i *interrupted) {
		w, c := i.world, i.cluster
		require.NoError(t, c.AddNode(t.Context(), fakeNodeNamed(3)))
		added := false
		w.setGate(func(_ context.Context, op fakeOp) error {
			// The real connection refuses to select a bucket that the node does not have.
			w.mu.Lock()
			exists := w.nodes[op.Node].exists
			w.mu.Unlock()
			if !exists && op.What != "create bucket" {
				return mcbp.StatusKeyNotFound
			}
			if op.What == "takeover" && !added {
				added = true
				return c.AddNode(context.Background(), fakeNodeNamed(4))
			}
			return nil
		})
		run, err := c.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.True(t, added)
		require.NoError(t, report.Err)
		doc, _ := c.buckets.Get(t.Context(), "orders")
		assert.NotContains(t, doc.Servers, "n4", "n4 does not have the bucket")
		for range 2 {
			run, err = c.Rebalance(t.Context(), Request{})
			require.NoError(t, err)
			report, err = run.Wait(t.Context())
			require.NoError(t, err)
			assert.NoError(t, report.Err)
		}
	})
}

func TestAKeptCopyIsNotDeletedByARebalance(t *testing.T) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: 1, Replicas: 1}, func(t *testing.T, i *interrupted) {
		w, c := i.world, i.cluster
		m, err := c.Map(t.Context(), "orders")
		require.NoError(t, err)
		stray := ""
		for _, n := range []string{"n0", "n1", "n2", "n3"} {
			if !m[0].Contains(n) {
				stray = n
			}
		}
		w.mu.Lock()
		w.nodes[stray].copies[0] = &fakeCopy{state: mcbp.VBucketReplica, high: 500, log: []kv.FailoverEntry{{UUID: 0xabc, Seqno: 0}}}
		w.mu.Unlock()
		rep, err := c.Janitor(t.Context())
		require.NoError(t, err)
		t.Log("problem:", rep.Problem(), "kept:", rep.Buckets[0].Kept)
		require.Equal(t, map[uint16][]string{0: {stray}}, rep.Buckets[0].Kept)
		keep := []string{}
		for _, n := range []string{"n0", "n1", "n2", "n3"} {
			if n != stray {
				keep = append(keep, n)
			}
		}
		run, err := c.Rebalance(t.Context(), Request{Keep: keep})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		t.Log("rebalance:", report.Outcome, report.Err)
		w.mu.Lock()
		defer w.mu.Unlock()
		assert.Contains(t, w.nodes[stray].copies, uint16(0), "500 documents that nobody else has")
	})
}

func TestANewEpochEndsOldWaitsForPersistence(t *testing.T) {
	long.Only(t)
	inFakes(t, 3, 3, BucketConfig{VBuckets: 4, Replicas: 1}, func(t *testing.T, i *interrupted) {
		w, c := i.world, i.cluster
		var waiting, begun int
		w.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "persistence" {
				return nil
			}
			w.mu.Lock()
			begun++
			waiting++
			w.mu.Unlock()
			<-ctx.Done()
			w.mu.Lock()
			waiting--
			w.mu.Unlock()
			return ctx.Err()
		})
		for range 3 {
			run, err := c.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			t.Log(report.Err)
			_, err = c.Janitor(t.Context())
			require.NoError(t, err)
		}
		actortest.Elapse(long.Choose(time.Hour, 24*time.Hour))
		w.mu.Lock()
		defer w.mu.Unlock()
		t.Log("begun", begun)
		assert.Zero(t, waiting, "waits of dead rebalances, much later")
	})
}
