package rebalance

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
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
