package embedding

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// another opens a cluster with a store of its own, and a bucket of the same name whose map has a
// high revision.
func (e *testEnv) another(nodes ...rebalance.Node) *rebalance.Cluster {
	e.t.Helper()
	config := e.config(nodes...)
	config.Store = store.NewMemory()
	c := e.open(config)
	for i := range 1000 {
		_, err := config.Store.CompareAndSet(e.ctx, fmt.Sprint("filler/", i), []byte("x"), 0)
		require.NoError(e.t, err)
	}
	require.NoError(e.t, c.CreateBucket(e.ctx, rebalance.BucketConfig{
		Name: bucket, VBuckets: vbuckets, AnyVBuckets: true, NoReplicas: true,
	}))
	return c
}

func TestAClientStaysWithItsBucketWhenASeedJoinsAnotherCluster(t *testing.T) {
	for name, pause := range map[string]time.Duration{"it has seen the removal": 10 * time.Second, "its map still has the node": 0} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				c := e.cluster("a", "b", "c")
				client := e.client("a", "b")
				e.write(client, "first")
				e.rebalance(c, rebalance.Request{Keep: []string{"b", "c"}, Remove: []string{"a"}})
				if pause > 0 {
					actortest.Elapse(pause)
				}
				e.stop(e.machines["a"])
				e.another(e.startNew("a")...)
				if pause > 0 {
					actortest.Elapse(pause)
				}
				e.write(client, "second")
				e.requireValue(e.client("b"), "second")

				_, err := e.client("a", "b").Get(e.ctx, "0")
				require.ErrorContains(t, err, `the seeds have different buckets named "orders"`)
				assert.ErrorContains(t, err, "a:11210")
				assert.ErrorContains(t, err, "b:11210")
			})
		})
	}
}

func TestAClientDoesNotMistakeATimeoutForANewStore(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("a", "b")
		client := e.client("a", "b")
		e.write(client, "first")
		require.NoError(t, c.Close(e.ctx))
		e.cut("b", everybody, true)
		e.stop(e.machines["a"])
		e.another(e.startNew("a")...)
		actortest.Elapse(10 * time.Second)
		_, err := client.Set(e.ctx, "0", kv.Item{Value: []byte("second")})
		assert.Error(t, err)
	})
}

func TestAClientFollowsItsBucket(t *testing.T) {
	long.Only(t)
	recreate := func(t *testing.T, e *testEnv, c *rebalance.Cluster) {
		_, err := c.DeleteBucket(e.ctx, bucket, rebalance.DiscardDocuments())
		require.NoError(t, err)
		require.NoError(t, c.CreateBucket(e.ctx, orders))
	}
	for name, change := range map[string]func(*testing.T, *testEnv, *rebalance.Cluster){
		"created again": recreate,
		"created again while a node is cut off from the manager": func(t *testing.T, e *testEnv, c *rebalance.Cluster) {
			e.cut("a", "manager", true)
			_, err := c.Failover(e.ctx, rebalance.FailoverRequest{Nodes: []string{"a"}, AllowUnsafe: true})
			require.NoError(t, err)
			recreate(t, e, c)
			actortest.Elapse(10 * time.Second)
			e.write(e.client("a", "b"), "from a new client")
			e.requireValue(e.client("c"), "from a new client")
		},
		"adopted and created again": func(t *testing.T, e *testEnv, c *rebalance.Cluster) {
			require.NoError(t, c.Close(e.ctx))
			e.store = store.NewMemory()
			c = e.open(e.config(c.Nodes()...))
			require.NoError(t, c.Adopt(e.ctx, bucket))
			recreate(t, e, c)
		},
		"created with a new store": func(t *testing.T, e *testEnv, c *rebalance.Cluster) {
			require.NoError(t, c.Close(e.ctx))
			for _, m := range e.machines {
				e.stop(m)
			}
			e.store = store.NewMemory()
			e.cluster("b", "c")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				c := e.cluster("a", "b", "c")
				client := e.client("a")
				e.write(client, "first")
				change(t, e, c)
				e.write(client, "second")
				e.requireValue(e.client("c"), "second")
			})
		})
	}
}
