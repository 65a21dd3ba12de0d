package clusters

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// twoBuckets is a self-healing cluster with the bucket "orders", which has a replica, and the
// bucket "cache", which has none. Both have documents.
type twoBuckets struct {
	*clustertest.World
	config  rebalance.Config
	store   *failingStore
	folders map[string]string
}

// failingStore refuses all writes once it has used up its budget.
type failingStore struct {
	store.Store
	budget atomic.Int64
}

const unlimited = 1 << 40

func (s *failingStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.budget.Add(-1) < 0 {
		return 0, errors.New("the manager has died")
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

const documents = 32

func newTwoBuckets(t *testing.T, kind rebalance.BucketKind) *twoBuckets {
	w := &twoBuckets{store: &failingStore{Store: store.NewMemory()}, folders: map[string]string{}}
	w.store.budget.Store(unlimited)
	w.World = clustertest.NewWith(t, 3, 3, clustertest.Orders, clustertest.LikeRealEngines(t), func(c *rebalance.Config) {
		for i, node := range c.Nodes {
			w.folders[node.Name] = t.TempDir()
			c.Nodes[i].Agent = clustertest.Agents{}.Start(t, node, func(a *rebalance.AgentConfig) { a.EngineFolder = w.folders[node.Name] })
		}
		c.Store, c.JanitorInterval = w.store, 0
		c.AutoFailover = rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 2, RebuildAfter: 1, AddBackAfter: 2}
		w.config = *c
	})
	require.NoError(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "cache", VBuckets: 8, Kind: kind, NoReplicas: true}))
	w.writeAll("orders")
	w.writeAll("cache")
	actortest.Elapse(3 * time.Second) // until the documents are on disk, and the manager has seen them
	return w
}

func (w *twoBuckets) eachKey(bucket string, do func(c *kvclient.Client, key string) error) {
	w.T.Helper()
	c := kvclient.New(kvclient.Options{
		Bucket: bucket, Seeds: []string{w.Nodes["n0"].Addr()}, Credentials: clustertest.Admin, Dial: clustertest.Dialer(w.T, "client"),
	})
	defer c.Close()
	for i := range documents {
		require.NoError(w.T, do(c, fmt.Sprint("key-", i)), bucket)
	}
}

func (w *twoBuckets) writeAll(bucket string) {
	w.T.Helper()
	w.eachKey(bucket, func(c *kvclient.Client, key string) error {
		_, err := c.SetDurably(w.Ctx, key, kv.Item{Value: []byte(key)})
		return err
	})
}

func (w *twoBuckets) readAll(bucket string) {
	w.T.Helper()
	w.eachKey(bucket, func(c *kvclient.Client, key string) error { _, err := c.Get(w.Ctx, key); return err })
}

// await waits for a status. It replaces the manager if its store has failed.
func (w *twoBuckets) await(what string, holds func(rebalance.Status) bool) (status rebalance.Status) {
	w.T.Helper()
	for range 240 {
		if w.store.budget.Load() < 0 {
			require.NoError(w.T, w.Cluster.Close(w.Ctx))
			w.store.budget.Store(unlimited)
			w.Cluster = clustertest.Open(w.T, w.config)
		}
		var err error
		status, err = w.Cluster.Status(w.Ctx)
		if require.NoError(w.T, err); status.State == rebalance.Idle && holds(status) {
			return status
		}
		actortest.Elapse(time.Second / 4)
	}
	require.FailNow(w.T, "not "+what, "%+v\n%+v\n%+v", status, status.AutoFailover.Decision, status.AutoFailover.Rebuild)
	return status
}

func (w *twoBuckets) awaitRebuild() rebalance.Status {
	w.T.Helper()
	return w.await("rebuilt", func(s rebalance.Status) bool {
		orders := s.Buckets[1]
		return len(orders.Servers) == 2 && orders.Map.Short == 0 && s.AutoFailover.Rebuild == nil
	})
}

func (w *twoBuckets) awaitReturn() {
	w.T.Helper()
	status := w.await("healed", func(s rebalance.Status) bool { return len(s.Returns) == 0 })
	for _, b := range status.Buckets {
		assert.Positive(w.T, b.Map.Nodes["n2"].Active, b.Name)
	}
	assert.Empty(w.T, status.Buckets[1].Losses)
}

// proveExit gives n2's agent a lock file that no process holds.
func (w *twoBuckets) proveExit() {
	require.NoError(w.T, os.WriteFile(filepath.Join(w.folders["n2"], "daemon.lock"), nil, 0o600))
}

func TestFailoverDefersOnlyTheBucketWithoutReplicas(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := newTwoBuckets(t, rebalance.Persistent)
		w.Kill("n2")
		w.proveExit()
		decision := w.awaitRebuild().AutoFailover.Decision
		w.readAll("orders")
		w.writeAll("orders")
		assert.Equal(t, rebalance.RefusedNoCopy, decision.Refused)
		assert.Equal(t, []string{"cache"}, decision.Waiting)
		_, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
		require.ErrorAs(t, err, new(*rebalance.NotActiveError))

		w.StartAgain("n2")
		w.awaitReturn()
		w.readAll("cache")
		w.readAll("orders")
	})
}

func TestConsentToALossDoesNotCoverAnotherNodesWaitingBucket(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := newTwoBuckets(t, rebalance.Persistent)
		w.Kill("n2")
		before := w.awaitRebuild().Buckets[0].Map.Nodes
		require.NoError(t, w.Cluster.EditNode(w.Ctx, "n2", rebalance.NodeEdit{Weight: new(2)}), "an edit doesn't end the wait")
		for _, node := range []string{"n1", "n2"} {
			_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{node}})
			var unsafe *rebalance.UnsafeFailover
			require.ErrorAs(t, err, &unsafe)
			assert.Equal(t, []string{node}, unsafe.Nodes)
			report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{node}, AllowUnsafe: true})
			require.NoError(t, err)
			assert.Len(t, report.Buckets[0].Lost, before[node].Active)
			assert.Equal(t, unsafe.Lost["cache"], report.Buckets[0].Lost)
		}
	})
}

func TestAnEphemeralBucketOnlyWaitsUntilItsCopiesAreProvedGone(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := newTwoBuckets(t, rebalance.Ephemeral)
		w.Kill("n2")
		waiting := w.awaitRebuild().Buckets[0]
		require.Contains(t, waiting.Servers, "n2")
		assert.Empty(t, waiting.Losses)

		w.proveExit()
		status := w.await("recreated", func(s rebalance.Status) bool { return !slices.Contains(s.Buckets[0].Servers, "n2") })
		w.writeAll("cache")
		require.Len(t, status.Buckets[0].Losses, 1)
		assert.Len(t, status.Buckets[0].Losses[0].VBuckets, waiting.Map.Nodes["n2"].Active)
		assert.NotContains(t, fmt.Sprint(status.Incidents), "count is now 2", "the node only counts once")

		w.StartAgain("n2")
		w.awaitReturn()
		w.readAll("cache")
	})
}

var lastWrite = flag.Int64("last-write", 0, "lose the manager after each number of writes up to this one, instead of a sample")

func TestBucketsHealWhereverTheManagerIsLost(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	budgets := []int64{2, 7}
	for writes := range *lastWrite {
		budgets = append(budgets, writes)
	}
	for _, kind := range []rebalance.BucketKind{rebalance.Persistent, rebalance.Ephemeral} {
		for _, writes := range budgets {
			t.Run(fmt.Sprint(kind, " after ", writes, " writes"), func(t *testing.T) {
				clustertest.InVirtualTime(t, func(t *testing.T) {
					w := newTwoBuckets(t, kind)
					w.store.budget.Store(writes)
					w.Kill("n2")
					w.proveExit()
					w.awaitRebuild()
					w.StartAgain("n2")
					w.awaitReturn()
					w.readAll("orders")
					if kind == rebalance.Persistent {
						w.readAll("cache")
					}
					w.writeAll("cache")
				})
			})
		}
	}
}
