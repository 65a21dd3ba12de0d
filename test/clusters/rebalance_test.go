package clusters

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestARebalanceSpreadsTheBucketOntoANewNode(t *testing.T) {
	w := clustertest.New(t, 4, 3, clustertest.Orders)
	written := w.Write(200, "first ")
	w.RequireDocuments(written)
	require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))

	report := w.Rebalance(rebalance.Request{})
	require.NoError(t, report.Err)
	assert.Equal(t, rebalance.Complete, report.Outcome)
	assert.Empty(t, report.Cause)
	assert.Positive(t, report.MovesPlanned)
	assert.Equal(t, report.MovesPlanned, report.Moves)
	assert.True(t, w.Map().Balanced("n0", "n1", "n2", "n3"))
	w.RequireDocuments(written)
	w.RequireClean()
}

// No acknowledged write is lost, whichever nodes join and leave.
func TestNoWriteIsLostWhileNodesComeAndGo(t *testing.T) {
	long.Only(t)
	for name, test := range map[string]struct {
		replicas int
		keep     []string
	}{
		"add":                    {1, []string{"n0", "n1", "n2", "n3"}},
		"remove":                 {1, []string{"n0", "n1"}},
		"swap":                   {1, []string{"n0", "n1", "n3"}},
		"replace all":            {1, []string{"n3", "n4", "n5"}},
		"two replicas":           {2, []string{"n0", "n1", "n2", "n3"}},
		"no replica":             {0, []string{"n1", "n3"}},
		"fewer than copies":      {2, []string{"n0", "n4"}},
		"one is all that's left": {1, []string{"n5"}},
	} {
		if !long.Runs(name, "swap", "two replicas") {
			continue
		}
		t.Run(name, func(t *testing.T) {
			w := clustertest.New(t, 6, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: test.replicas})
			for _, node := range []string{"n3", "n4", "n5"} {
				require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node(node)))
			}
			written := w.Write(100, "first ")
			writers := w.StartWriters(2)
			report := w.Rebalance(rebalance.Request{Keep: test.keep})
			maps.Copy(written, writers.Stop())
			require.NoError(t, report.Err)
			assert.Subset(t, test.keep, w.Map().Nodes())
			w.RequireDocuments(written)
		})
	}
}

func TestARebalanceOfABalancedBucketMovesNothing(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 3, 3, clustertest.Orders)
	before := w.Map()
	report := w.Rebalance(rebalance.Request{})
	require.NoError(t, report.Err)
	assert.Zero(t, report.MovesPlanned)
	assert.Equal(t, before, w.Map())
}

func TestProgressNeverFallsAndEndsWithTheRun(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 4, 3, clustertest.Orders)
	require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	_, err = w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.ErrorIs(t, err, rebalance.ErrRebalanceRunning)
	_, err = w.Cluster.Janitor(w.Ctx)
	require.ErrorIs(t, err, rebalance.ErrRebalanceRunning)
	last := rebalance.Progress{}
	for p := range run.Progress() {
		assert.GreaterOrEqual(t, p.Fraction, last.Fraction)
		assert.GreaterOrEqual(t, p.MovesDone, last.MovesDone)
		assert.LessOrEqual(t, p.MovesDone, p.MovesPlanned)
		last = p
	}
	assert.InDelta(t, 1, last.Fraction, 0)
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	assert.Equal(t, last.MovesPlanned, report.MovesPlanned)
	require.NoError(t, run.Stop(w.Ctx), "it has ended already")
}

// A rebalance is stopped after different numbers of moves. It ends in time, the janitor repairs the
// bucket, and the next rebalance completes.
func TestARebalanceThatIsStoppedAtAnyPointCanBeRepeated(t *testing.T) {
	long.Only(t)
	race.Never(t)
	t.Parallel()
	for _, moves := range []int{0, 1, 3} {
		t.Run(fmt.Sprint(moves), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w := clustertest.New(t, 4, 3, clustertest.Orders)
				written := w.Write(100, "first ")
				require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
				run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
				require.NoError(t, err)
				for p := range run.Progress() {
					if p.MovesDone >= moves {
						break
					}
				}
				ctx, cancel := context.WithTimeout(w.Ctx, 10*time.Second)
				defer cancel()
				require.NoError(t, run.Stop(ctx))
				report, err := run.Wait(ctx)
				require.NoError(t, err)
				assert.Equal(t, rebalance.Stopped, report.Outcome)
				require.ErrorIs(t, report.Err, rebalance.ErrStopped)
				janitor, err := w.Cluster.Janitor(w.Ctx)
				require.NoError(t, err)
				require.NoError(t, janitor.Problem())
				w.RequireDocuments(written)
				w.RequireClean()
				require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
				w.RequireDocuments(written)
			})
		})
	}
}

func TestBucketsAreRebalancedInTheRequestedOrder(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 4, 3, clustertest.Orders)
	require.NoError(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "invoices", VBuckets: 8, Replicas: 1}))
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{Buckets: []string{"orders", "invoices"}})
	require.NoError(t, err)
	last := rebalance.Progress{}
	for p := range run.Progress() {
		assert.GreaterOrEqual(t, p.Fraction, last.Fraction)
		last = p
	}
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Err)
	require.Len(t, report.Buckets, 2)
	assert.Equal(t, []string{"orders", "invoices"}, []string{report.Buckets[0].Name, report.Buckets[1].Name})
	assert.Equal(t, report.Moves, report.Buckets[0].Moves+report.Buckets[1].Moves)
	for _, bucket := range []string{"orders", "invoices"} {
		m, err := w.Cluster.Map(w.Ctx, bucket)
		require.NoError(t, err)
		assert.True(t, m.Balanced("n0", "n1", "n2", "n3"), bucket)
	}
}
