package restarts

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

// onEngine calls f with a connection to an engine. bucket may be empty.
func (c *cluster) onEngine(name, bucket string, f func(engine *kv.Client) error) {
	c.t.Helper()
	client, err := kv.Connect(c.t.Context(), kv.Endpoint{Node: name, Addr: name + ":11210", Dial: c.network.Dialer("client")}, bucket)
	require.NoError(c.t, err)
	defer func() { assert.NoError(c.t, client.Close()) }()
	require.NoError(c.t, f(client))
}

// createByHand creates the bucket on an engine, as another program would.
func (c *cluster) createByHand(name, kind string) {
	c.t.Helper()
	c.onEngine(name, "", func(engine *kv.Client) error {
		return engine.CreateBucket(c.t.Context(), "b", "max_vbuckets=1;dbname=data/b;data_traffic_enabled=false;bucket_type="+kind)
	})
}

// requireKind requires that all engines have the bucket with a kind, and a policy for
// when it is full.
func (c *cluster) requireKind(kind, policy string) {
	c.t.Helper()
	for name := range c.engines {
		current := map[string]string{}
		c.onEngine(name, "b", func(engine *kv.Client) error {
			return engine.Stats(c.t.Context(), "config", func(key, value string) { current[key] = value })
		})
		require.Equal(c.t, []string{kind, policy}, []string{current["ep_bucket_type"], current["ep_ephemeral_full_policy"]}, name)
	}
}

func (c *cluster) restart(name string) {
	c.stop(name)
	c.start(name)
	c.settle()
}

func TestAnExistingBucketKeepsItsKind(t *testing.T) {
	long.Only(t)
	withoutBucket(t, 2, time.Millisecond, func(t *testing.T, c *cluster) {
		c.createByHand("n0", "ephemeral")
		require.NoError(t, c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1}))
		limits, err := c.manager.BucketLimits(t.Context(), "b")
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(limits), "it is ephemeral")
		c.restart("n0")
		c.requireKind("ephemeral", "auto_delete")
		c.requireHealthy()
	})
}

func TestCreateBucketRejectsKindThatDiffersFromEngines(t *testing.T) {
	withoutBucket(t, 3, time.Millisecond, func(t *testing.T, c *cluster) {
		c.createByHand("n0", "persistent")
		err := c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{
			Name: "b", VBuckets: 1, Kind: rebalance.Ephemeral, NoReplicas: true,
		})
		require.ErrorIs(t, err, rebalance.ErrInvalidSetting)
		require.ErrorContains(t, err, `bucket "b" is already persistent on n0`)

		c.createByHand("n1", "ephemeral")
		err = c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, NoReplicas: true})
		require.EqualError(t, err, `the engines disagree about bucket "b": it is persistent on n0, but ephemeral on n1`)
		assert.Empty(t, c.engines["n2"].Buckets())
	})
}

func (c *cluster) storedValue(key string) string {
	value, _, err := c.store.Get(c.t.Context(), key)
	require.NoError(c.t, err)
	return string(value)
}

// inEphemeralCluster starts with five durable writes.
func inEphemeralCluster(t *testing.T, replicas int, test func(t *testing.T, c *cluster)) {
	t.Helper()
	bucket := rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: replicas, Kind: rebalance.Ephemeral}
	inClusterOf(t, bucket, time.Millisecond, func(t *testing.T, c *cluster) {
		c.write("old", 5)
		c.settle()
		test(t, c)
	})
}

func (c *cluster) completes(run *rebalance.Run, err error) {
	c.t.Helper()
	require.NoError(c.t, err)
	report, err := run.Wait(c.t.Context())
	require.NoError(c.t, err)
	require.Equal(c.t, rebalance.Complete, report.Outcome, "%v", report.Err)
	c.settle()
}

func TestTheReplicaOfAnEphemeralBucketOutlastsACleanStop(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		assert.Equal(t, rebalance.Ephemeral, c.status().Buckets[0].Kind)
		for _, position := range []int{0, 0, 1} {
			c.restart(c.chain()[position])
			c.requireHealthy()
			c.requireDocuments("old", 5)
		}
		c.requireKind("ephemeral", "fail_new_data")
	})
}

func TestEphemeralBucketReportsDataLostInCleanStops(t *testing.T) {
	long.Only(t)
	for replicas := range 2 {
		inEphemeralCluster(t, replicas, func(t *testing.T, c *cluster) {
			for _, name := range c.chain() {
				c.stop(name)
			}
			for _, name := range c.chain() {
				c.start(name)
			}
			c.settle()
			losses := c.status().Buckets[0].Losses
			require.Len(t, losses, 1)
			assert.True(t, losses[0].Emptied)
			c.write("new", 1)
		})
	}
}

// The replica has confirmed every write, and was stopped cleanly.
func TestARestartedEphemeralReplicaCannotReplaceItsActive(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		chain := c.chain()
		c.stop(chain[1])
		c.kill(chain[0])
		c.start(chain[1])
		c.settle()
		_, err := c.manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: chain[:1]})
		require.Error(t, err)
		assert.Equal(t, chain, c.chain())
	})
}

// Engines never report such a copy as persisted, which must not date its gap back to
// the first write.
func TestEphemeralReplicaGapCoversOnlyMissedWrites(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 2, func(t *testing.T, c *cluster) {
		actortest.Elapse(time.Minute)
		chain, stopped := c.chain(), time.Now()
		c.stop(chain[0])
		c.stop(chain[1])
		c.start(chain[0])
		c.start(chain[1])
		c.settle()
		c.requireDocuments("old", 5)
		losses := c.status().Buckets[0].Losses
		require.Len(t, losses, 1, "the two were a majority")
		assert.WithinDuration(t, stopped, losses[0].Since, 10*time.Second)
	})
}

func TestAnEphemeralBucketIsFailedOverAndRebalanced(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		active := c.chain().Active()
		c.kill(active)
		c.settle()
		_, err := c.manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{active}})
		require.NoError(t, err)
		c.requireDocuments("old", 5)
		c.start(active)
		c.settle()
		require.NoError(t, c.manager.AddBack(t.Context(), active))
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{}))
		c.requireHealthy()
		c.requireKind("ephemeral", "fail_new_data")
		c.restart(c.chain().Active())
		c.requireDocuments("old", 5)
	})
}

func TestNodeWithEphemeralBucketCanChangeAddress(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		replica := c.chain()[1]
		c.stop(replica)
		c.dirs["moved"] = c.dirs[replica]
		c.start("moved")
		require.NoError(t, c.manager.EditNode(t.Context(), replica, rebalance.NodeEdit{Addr: "moved:11210"}))
		c.settle()
		c.requireHealthy()
	})
}

// reopenAsRelease06 reopens the manager with the settings that release 0.6 stored for a bucket
// which it had found on the engines.
func (c *cluster) reopenAsRelease06(meanwhile func()) {
	require.NoError(c.t, c.manager.Close(c.t.Context()))
	const settings = `{"Name":"b","VBuckets":1,"Replicas":1,"QuotaBytes":268435456,"Directory":"data"}`
	for key, value := range map[string]string{"schema": "1", "bucket-config/b": settings} {
		_, revision, err := c.store.Get(c.t.Context(), key)
		require.NoError(c.t, err)
		_, err = c.store.CompareAndSet(c.t.Context(), key, []byte(value), revision)
		require.NoError(c.t, err)
	}
	meanwhile()
	c.openManager()
	c.settle()
}

func TestBucketKindIgnoredByOlderReleaseIsDetected(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		c.reopenAsRelease06(func() {})
		c.restart("n0")
		c.requireKind("ephemeral", "fail_new_data")
		c.requireHealthy()
	})
}

func TestEnginesThatDisagreeOnBucketKindAreReported(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		c.reopenAsRelease06(func() {
			c.stop("n1")
			c.start("n1")
		})
		status := c.status().Buckets[0]
		assert.Equal(t, rebalance.Persistent, status.Kind, "n1 has files now")
		require.Len(t, status.Problems, 1)
		assert.Contains(t, status.Problems[0], "it is ephemeral on n0, but a restarted engine would make it persistent")
		require.ErrorContains(t, c.manager.Adopt(t.Context(), "b"), "the engines disagree")
	})
}

func TestAnAdoptedBucketKeepsItsKind(t *testing.T) {
	long.Only(t)
	inEphemeralCluster(t, 1, func(t *testing.T, c *cluster) {
		require.NoError(t, c.manager.Close(t.Context()))
		c.store = &failingStore{Store: store.NewMemory()}
		c.openManager()
		require.NoError(t, c.manager.Adopt(t.Context(), "b"))
		c.settle()
		c.restart("n0")
		c.requireKind("ephemeral", "fail_new_data")
		c.requireDocuments("old", 5)
	})
}
