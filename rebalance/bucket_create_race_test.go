package rebalance

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// removals are the calls that take the node n3 out of service.
var removals = map[string]func(context.Context, *Cluster) error{
	"RemoveNode": func(ctx context.Context, c *Cluster) error { return c.RemoveNode(ctx, "n3") },
	"Rebalance": func(ctx context.Context, c *Cluster) error {
		run, err := c.Rebalance(ctx, Request{Remove: []string{"n3"}})
		if err == nil {
			_, err = run.Wait(ctx)
		}
		return err
	},
	"Reconcile": func(ctx context.Context, c *Cluster) error {
		_, err := c.Reconcile(ctx, []Node{fakeNodeNamed(0), fakeNodeNamed(1), fakeNodeNamed(2)})
		return err
	},
	"Failover": func(ctx context.Context, c *Cluster) error {
		_, err := c.Failover(ctx, FailoverRequest{Nodes: []string{"n3"}})
		return err
	},
	"GracefulFailover": func(ctx context.Context, c *Cluster) error {
		run, err := c.GracefulFailover(ctx, []string{"n3"})
		if err == nil {
			_, err = run.Wait(ctx)
		}
		return err
	},
}

// The creation of a bucket is held at each of its requests to a node or to the store, while another
// call takes a node out of service. Either call may be refused, but the bucket must never have a
// server that isn't an active member.
func TestANodeThatIsRemovedAtAnyPointGetsNoNewBucket(t *testing.T) {
	race.Never(t)
	for name, remove := range removals {
		t.Run(name, func(t *testing.T) {
			if name != "RemoveNode" {
				long.Only(t)
			}
			t.Parallel()
			for at, wasReached := int32(1), true; wasReached && !t.Failed(); at++ {
				synctest.Test(t, func(t *testing.T) {
					defer logPoint(t, int(at))
					wasReached = createBucketBeside(t, remove, at)
				})
			}
		})
	}
}

// duringCreation creates a bucket, and calls other while the store is writing that bucket.
func duringCreation(
	t *testing.T, other func(context.Context, *Cluster) error, check func(t *testing.T, fc *fakeCluster, created, err error),
) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowBucketStore{Store: store.NewMemory()}
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: slow}
		fc.open(4)
		defer fc.close()
		synctest.Wait()
		fc.cluster.owner = &owner{isProved: true} // as Open would set it, for Reconcile
		result := make(chan error, 1)
		slow.writing = sync.OnceFunc(func() { go func() { result <- other(t.Context(), fc.cluster) }() })
		created := fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1})
		check(t, fc, created, <-result)
	})
}

// slowBucketStore takes a second for each write of the document of the bucket "orders", and calls
// writing first. It must not delay the bucket's other records. One of them is written under a
// mutex, and virtual time stands still while a goroutine waits for a mutex.
type slowBucketStore struct {
	store.Store
	writing func()
}

func (s *slowBucketStore) CompareAndSet(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	if key == "buckets/orders" {
		s.writing()
		if err := after(ctx, time.Second); err != nil {
			return 0, err
		}
	}
	return s.Store.CompareAndSet(ctx, key, value, revision)
}

func TestARebalanceWaitsForABucketThatIsBeingStored(t *testing.T) {
	for name, nodesLeft := range map[string]int{"Rebalance": 3, "GracefulFailover": 4} {
		t.Run(name, func(t *testing.T) {
			duringCreation(t, removals[name], func(t *testing.T, fc *fakeCluster, created, err error) {
				require.NoError(t, created)
				require.NoError(t, err)
				require.Len(t, fc.cluster.members.All(), nodesLeft)
				require.NotContains(t, settings.NamesOf(fc.cluster.members.Active()), "n3")
			})
		})
	}
}

func TestAFailoverSaysThatABucketIsBeingCreated(t *testing.T) {
	duringCreation(t, removals["Failover"], func(t *testing.T, fc *fakeCluster, created, err error) {
		require.ErrorContains(t, err, "a bucket is being created")
		if created != nil {
			require.ErrorContains(t, created, `bucket "orders" has been created`)
		}
		synctest.Wait()
		require.NoError(t, fc.janitor().Problem())
		require.NoError(t, removals["Failover"](t.Context(), fc.cluster))
	})
}

// memberKeepingStore refuses to store a cluster document that lacks the node n3.
type memberKeepingStore struct{ store.Store }

var errMemberKept = errors.New("the store has failed")

func (s memberKeepingStore) CompareAndSet(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	var doc catalog.ClusterDocument
	if json.Unmarshal(value, &doc) == nil && len(doc.Members) == 3 {
		return 0, errMemberKept
	}
	return s.Store.CompareAndSet(ctx, key, value, revision)
}

func TestARebalanceFailsIfItCannotRemoveItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: memberKeepingStore{store.NewMemory()}}
		fc.open(4)
		defer fc.close()
		run, err := fc.cluster.Rebalance(t.Context(), Request{Remove: []string{"n3"}})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Len(t, fc.cluster.members.All(), 4)
		require.Equal(t, Failed, report.Outcome)
		require.ErrorIs(t, report.Err, errMemberKept)
	})
}

// createBucketBeside calls remove at one request of the creation. It returns false if the bucket
// was stored before that request.
func createBucketBeside(t *testing.T, remove func(context.Context, *Cluster) error, at int32) (wasReached bool) {
	ctx, stored := t.Context(), &gatedStore{Store: store.NewMemory()}
	fc := &fakeCluster{t: t, world: newFakeWorld(4), store: stored}
	fc.open(4)
	defer fc.close()
	synctest.Wait()
	fc.cluster.owner = &owner{isProved: true} // as Open would set it, for Reconcile
	ungated, err := store.NewBuckets(ctx, stored.Store)
	require.NoError(t, err)

	var requests atomic.Int32
	removed := make(chan error, 1)
	gate := func(ctx context.Context) error {
		if _, err := ungated.Get(ctx, "orders"); err == nil || requests.Add(1) != at {
			return ctx.Err()
		}
		go func() { removed <- remove(t.Context(), fc.cluster) }()
		return after(ctx, time.Second)
	}
	fc.world.setGate(func(ctx context.Context, _ fakeOp) error { return gate(ctx) })
	stored.setGate(func(ctx context.Context, _ string) error { return gate(ctx) })
	bucket := BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}
	created := fc.cluster.CreateBucket(ctx, bucket)
	require.NotErrorIs(t, created, ErrUnknownNode, "the creation must go on without the node")
	if requests.Load() < at {
		require.NoError(t, created)
		return false
	}
	if err := <-removed; err != nil {
		require.NotErrorIs(t, err, ErrUnknownNode) // any other refusal is allowed
	}
	if fc.cluster.CurrentRun() != nil {
		_, err := fc.cluster.CurrentRun().Wait(ctx)
		require.NoError(t, err)
	}
	if err := fc.cluster.CreateBucket(ctx, bucket); !errors.Is(err, ErrExists) {
		require.NoError(t, err)
	}
	doc, err := ungated.Get(ctx, "orders")
	require.NoError(t, err)
	require.Subset(t, settings.NamesOf(fc.cluster.members.Active()), doc.Servers)
	require.NoError(t, fc.janitor().Problem())
	return true
}
