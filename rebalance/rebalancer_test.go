package rebalance

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestARebalanceOfAnUnknownBucketIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		request := Request{Buckets: []string{"orders", "nothing"}}
		_, err := fc.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, store.ErrNotFound)
		require.ErrorContains(t, err, `bucket "nothing": does not exist`)
		_, err = fc.cluster.Plan(t.Context(), request)
		require.ErrorIs(t, err, store.ErrNotFound)
		assert.Nil(t, fc.cluster.CurrentRun())
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		assert.Empty(t, reports, "nothing has begun")
	})
}

func TestNodeAddedDuringRebalanceWaitsForNextRebalance(t *testing.T) {
	inFakes(t, 5, 3, BucketConfig{VBuckets: 4, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		w, c := fc.world, fc.cluster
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

func TestARebalanceDoesNotDeleteADivergedCopy(t *testing.T) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: 1, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		w, c := fc.world, fc.cluster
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

func TestHistory_21_ARebalanceWaitsForAWarmUpButNotForADeadNode(t *testing.T) {
	const warm = 30 * time.Second
	for name, test := range map[string]struct {
		down, warming string
		warm          time.Duration
		took          time.Duration
		want          string // of the error; empty for none
	}{
		"one that warms up":          {warming: "n3", warm: warm, took: warm},
		"one that never does":        {warming: "n3", warm: time.Hour, took: time.Minute, want: "node n3"},
		"one that is down":           {down: "n3", want: "creating the bucket failed: node n3: injected"},
		"n3 is down and n4 warms up": {down: "n3", warming: "n4", warm: time.Hour, want: "creating the bucket failed: node n3: injected"},
		"n3 warms up and n4 is down": {down: "n4", warming: "n3", warm: time.Hour, want: "creating the bucket failed: node n4: injected"},
	} {
		t.Run(name, func(t *testing.T) {
			inFakes(t, 5, 3, BucketConfig{VBuckets: 4, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
				w, c := fc.world, fc.cluster
				require.NoError(t, c.AddNode(t.Context(), fakeNodeNamed(3)))
				require.NoError(t, c.AddNode(t.Context(), fakeNodeNamed(4)))
				before, err := c.Map(t.Context(), "orders")
				require.NoError(t, err)
				began := time.Now()
				w.setGate(func(_ context.Context, op fakeOp) error {
					switch {
					case op.Node == test.down && (op.What == "create bucket" || op.What == "warm-up"):
						return errInjected
					case op.Node == test.warming && op.What == "warm-up" && time.Since(began) < test.warm:
						return mcbp.StatusTemporaryFailure
					}
					return nil
				})
				run, err := c.Rebalance(t.Context(), Request{})
				require.NoError(t, err)
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				if test.want == "" {
					require.NoError(t, report.Err)
					assert.GreaterOrEqual(t, time.Since(began), test.took)
					return
				}
				require.ErrorContains(t, report.Err, test.want)
				assert.Equal(t, test.took, report.Ended.Sub(report.Started))
				w.setGate(nil)
				m, err := c.Map(t.Context(), "orders")
				require.NoError(t, err)
				assert.Equal(t, before, m)
			})
		})
	}
}
