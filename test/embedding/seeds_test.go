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
)

// another opens a cluster with a store of its own, and a bucket of the same name whose map has a high revision.
func (s *site) another(nodes ...rebalance.Node) *rebalance.Cluster {
	s.t.Helper()
	config := s.config(nodes...)
	config.Store = store.NewMemory()
	c := s.open(config)
	for i := range 1000 {
		_, err := config.Store.CompareAndSet(s.ctx, fmt.Sprint("filler/", i), []byte("x"), 0)
		require.NoError(s.t, err)
	}
	require.NoError(s.t, c.CreateBucket(s.ctx, rebalance.BucketConfig{Name: bucket, VBuckets: vbuckets}))
	return c
}

func TestAClientStaysWithItsBucketWhenASeedJoinsAnotherCluster(t *testing.T) {
	for name, pause := range map[string]time.Duration{"it has seen the removal": 10 * time.Second, "its map still has the node": 0} {
		t.Run(name, func(t *testing.T) {
			onSite(t, false, func(t *testing.T, s *site) {
				c := s.cluster("a", "b", "c")
				client := s.client("a", "b")
				s.write(client, "first")
				s.rebalance(c, rebalance.Request{Keep: []string{"b", "c"}, Remove: []string{"a"}})
				if pause > 0 {
					actortest.Elapse(pause)
				}
				s.stop(s.machines["a"])
				s.another(s.startNew("a")...)
				if pause > 0 {
					actortest.Elapse(pause)
				}
				s.write(client, "second")
				s.requireValue(s.client("b"), "second")

				_, err := s.client("a", "b").Get(s.ctx, "0")
				require.ErrorContains(t, err, `the seeds have different buckets named "orders"`)
				assert.ErrorContains(t, err, "a:11210")
				assert.ErrorContains(t, err, "b:11210")
			})
		})
	}
}

func TestAClientDoesNotMistakeATimeoutForANewStore(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		c := s.cluster("a", "b")
		client := s.client("a", "b")
		s.write(client, "first")
		require.NoError(t, c.Close(s.ctx))
		s.cut("b", everybody, true)
		s.stop(s.machines["a"])
		s.another(s.startNew("a")...)
		actortest.Elapse(10 * time.Second)
		_, err := client.Set(s.ctx, "0", kv.Item{Value: []byte("second")})
		assert.Error(t, err)
	})
}

func TestAClientFollowsItsBucket(t *testing.T) {
	recreate := func(t *testing.T, s *site, c *rebalance.Cluster) {
		_, err := c.DeleteBucket(s.ctx, bucket, rebalance.DiscardDocuments())
		require.NoError(t, err)
		require.NoError(t, c.CreateBucket(s.ctx, orders))
	}
	for name, change := range map[string]func(*testing.T, *site, *rebalance.Cluster){
		"created again": recreate,
		"created again while a node is cut off from the manager": func(t *testing.T, s *site, c *rebalance.Cluster) {
			s.cut("a", "manager", true)
			_, err := c.Failover(s.ctx, rebalance.FailoverRequest{Nodes: []string{"a"}, AllowUnsafe: true})
			require.NoError(t, err)
			recreate(t, s, c)
			actortest.Elapse(10 * time.Second)
			s.write(s.client("a", "b"), "from a new client")
			s.requireValue(s.client("c"), "from a new client")
		},
		"adopted and created again": func(t *testing.T, s *site, c *rebalance.Cluster) {
			require.NoError(t, c.Close(s.ctx))
			s.store = store.NewMemory()
			c = s.open(s.config(c.Nodes()...))
			require.NoError(t, c.Adopt(s.ctx, bucket))
			recreate(t, s, c)
		},
		"created with a new store": func(t *testing.T, s *site, c *rebalance.Cluster) {
			require.NoError(t, c.Close(s.ctx))
			for _, m := range s.machines {
				s.stop(m)
			}
			s.store = store.NewMemory()
			s.cluster("b", "c")
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, false, func(t *testing.T, s *site) {
				c := s.cluster("a", "b", "c")
				client := s.client("a")
				s.write(client, "first")
				change(t, s, c)
				s.write(client, "second")
				s.requireValue(s.client("c"), "second")
			})
		})
	}
}
