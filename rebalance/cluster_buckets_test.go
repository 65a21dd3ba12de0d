package rebalance

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestABucketIsCreatedOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		err := fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders"})
		require.ErrorIs(t, err, store.ErrConflict)
		assert.Equal(t, fc.before, fc.world.data())
	})
}

// A bucket whose creation failed on a node can be created again.
func TestFailedBucketCreationCanBeRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		fc.open(3)
		defer fc.close()
		for _, what := range []string{"create bucket", "warm-up"} {
			fc.world.setGate(func(_ context.Context, op fakeOp) error {
				if op.What == what && op.Node == "n1" {
					return errInjected
				}
				return nil
			})
			err := fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1})
			require.ErrorIs(t, err, errInjected)
			var node *NodeError
			require.ErrorAs(t, err, &node)
			assert.Equal(t, "n1", node.Node)
		}
		fc.world.setGate(nil)
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}))
		assert.Len(t, fc.world.data(), 4)
	})
}

// Otherwise the bucket's first map would list the failed-over node.
func TestCreatingABucketFailsIfANodeIsFailedOverMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		fc.open(3)
		defer fc.close()
		orders := BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}
		creating, release := fc.holdAt("create bucket")
		created := make(chan error, 1)
		go func() { created <- fc.cluster.CreateBucket(t.Context(), orders) }()
		<-creating
		report, err := fc.cluster.Failover(t.Context(), failoverOf("n0")) // it lives, so that it is no reason for the creation to fail
		require.NoError(t, err)
		require.NoError(t, report.Err)
		release()
		var gone *NotActiveError
		require.ErrorAs(t, <-created, &gone)
		assert.Equal(t, "n0", gone.Node)
		_, err = fc.cluster.Map(t.Context(), "orders")
		require.ErrorIs(t, err, store.ErrNotFound)
		assert.False(t, fc.world.nodes["n1"].exists, "a creation that failed takes back what it did")

		require.NoError(t, fc.cluster.CreateBucket(t.Context(), orders), "it is created on the others")
		assert.ElementsMatch(t, []string{"n1", "n2"}, fc.chains().Nodes())
		assert.Empty(t, fc.world.violations)
	})
}

// The nodes would keep a bucket that is refused only when it is stored.
func TestBucketNameIsValidatedBeforeNodesAreChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		fc.open(2)
		defer fc.close()
		for _, name := range []string{"a/b", "web sessions", "caf\u00e9", "\x1b[2J", ".", "..", strings.Repeat("b", 101)} {
			err := fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: name})
			require.ErrorIs(t, err, ErrInvalidSetting)
			require.ErrorContains(t, err, fmt.Sprintf("bucket %q: the name", name))
			assert.False(t, fc.world.nodes["n0"].exists, "no node is asked")
		}
		require.ErrorContains(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: strings.Repeat("\u00e4", 51)}),
			"may only contain", "it is not too long")
		require.EqualError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{}), "the bucket needs a name")
		require.EqualError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "a", Replicas: 4}),
			`bucket "a": 4 replicas, must be 0 to 3`)
		for name, why := range map[string]string{
			"n 1": "blanks", "n\u00a01": "blanks", "n\x1b[2J": "printable", "n\xff": "printable", "n\u202e1": "printable",
		} {
			require.ErrorContains(t, fc.cluster.AddNode(t.Context(), Node{Name: name, Addr: "n9:1"}), why)
		}
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "A-b_c.9%", VBuckets: 4, NoReplicas: true}))
	})
}

func TestANewBucketsNumberOfVBucketsIsAPowerOfTwo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		fc.open(2)
		defer fc.close()
		odd := BucketConfig{Name: "orders", VBuckets: 12, NoReplicas: true}
		require.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), odd), ErrInvalidSetting)
		assert.False(t, fc.world.nodes["n0"].exists, "nothing is left on the nodes")

		restored := odd
		restored.AnyVBuckets = true
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), restored))
		require.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), odd), ErrExists, "a configuration may still name it")
	})
}

// Engines have at most 65 535 vbuckets. A bucket with one more vbucket may already exist, because
// embedded nodes accept it.
func TestNewBucketsHaveAtMost65535VBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		fc.open(2)
		defer fc.close()
		large := BucketConfig{Name: "large", VBuckets: 65536}
		require.ErrorContains(t, fc.cluster.CreateBucket(t.Context(), large), "65536 vbuckets, must be a power of two up to 32768")
		assert.False(t, fc.world.nodes["n0"].exists, "no node is asked")

		buckets, err := store.NewBuckets(t.Context(), fc.store)
		require.NoError(t, err)
		_, err = buckets.Create(t.Context(), store.BucketDoc{Name: "large", VBuckets: 65536})
		require.NoError(t, err)
		require.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), large), store.ErrConflict, "a configuration that names it still does")
	})
}

// The engine splits its configuration at semicolons, and takes what follows for a setting.
func TestTheDirectoryIsEscapedInTheEnginesConfiguration(t *testing.T) {
	config := nodes.EngineConfig(BucketConfig{Name: "orders", Directory: `/a;max_size=1\b`, QuotaBytes: 7})
	assert.Contains(t, config, `;dbname=/a\;max_size=1\\b/orders;`)
	assert.Contains(t, config, `;alog_path=/a\;max_size=1\\b/orders/access.log`)
}

// An engine has one flusher per shard, and by default one shard per processor.
func TestTheEngineChoosesTheNumberOfShards(t *testing.T) {
	assert.NotContains(t, nodes.EngineConfig(BucketConfig{Name: "orders"}), "max_num_shards")
}

// inBucket runs a test with a bucket on three nodes, each vbucket of which has documents.
func inBucket(t *testing.T, replicas int, test func(t *testing.T, fc *fakeCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory()}
		fc.openWith(3, BucketConfig{VBuckets: 6, Replicas: replicas})
		defer func() { fc.close() }()
		test(t, fc)
		assert.Empty(t, fc.world.violations)
	})
}

func (fc *fakeCluster) edit(edit BucketEdit) BucketChange {
	fc.t.Helper()
	change, err := fc.cluster.EditBucket(fc.t.Context(), "orders", edit)
	require.NoError(fc.t, err)
	return change
}

func (fc *fakeCluster) bucket() BucketStatus {
	fc.t.Helper()
	status, err := fc.cluster.Status(fc.t.Context())
	require.NoError(fc.t, err)
	require.Len(fc.t, status.Buckets, 1)
	return status.Buckets[0]
}

func (fc *fakeCluster) balance() {
	fc.t.Helper()
	run, err := fc.cluster.Rebalance(fc.t.Context(), Request{})
	require.NoError(fc.t, err)
	report, err := run.Wait(fc.t.Context())
	require.NoError(fc.t, err)
	require.NoError(fc.t, report.Err)
	require.Equal(fc.t, fc.before, fc.world.data())
}

// quotas are those of the bucket on each node.
func (fc *fakeCluster) quotas() map[string]int64 {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	quotas := map[string]int64{}
	for name, node := range fc.world.nodes {
		if node.exists {
			quotas[name] = node.quota
		}
	}
	return quotas
}

func TestReplicasAreBuiltAndDeletedByTheNextRebalance(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, fc *fakeCluster) {
		fc.edit(BucketEdit{Replicas: new(2)})
		require.NoError(t, fc.janitor().Problem())
		assert.Equal(t, 6, fc.bucket().Map.Short)
		fc.balance()
		assert.Equal(t, 2, fc.bucket().Replicas)
		assert.Zero(t, fc.bucket().Map.Short)
		for vb := range uint16(6) {
			assert.Equal(t, 3, fc.world.holders(vb))
		}

		fc.edit(BucketEdit{Replicas: new(0)})
		require.NoError(t, fc.janitor().Problem())
		assert.Equal(t, 3, fc.world.holders(0), "the janitor deletes nothing")
		fc.balance()
		for vb := range uint16(6) {
			assert.Equal(t, 1, fc.world.holders(vb))
		}
	})
}

// Surplus replicas are as good as others until a rebalance has deleted them.
func TestASurplusReplicaReplacesALostActive(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, fc *fakeCluster) {
		fc.edit(BucketEdit{Replicas: new(0)})
		fc.world.takeDownForFailover("n0")
		report, err := fc.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, fc.before, fc.world.data())
	})
}

func TestEveryNodeGetsTheQuota(t *testing.T) {
	const first, second, third = 256 << 20, 512 << 20, 1 << 30
	inBucket(t, 1, func(t *testing.T, fc *fakeCluster) {
		assert.Equal(t, map[string]int64{"n0": first, "n1": first, "n2": first}, fc.quotas())
		assert.Empty(t, fc.edit(BucketEdit{QuotaBytes: new(int64(second))}).Waiting)
		assert.Equal(t, map[string]int64{"n0": second, "n1": second, "n2": second}, fc.quotas())
		assert.Equal(t, int64(second), fc.bucket().QuotaBytes)

		fc.world.setDown("n1", true)
		fc.world.reconnect("n1")
		assert.Equal(t, []string{"n1"}, fc.edit(BucketEdit{QuotaBytes: new(int64(third))}).Waiting)
		fc.world.setDown("n1", false)
		<-time.After(time.Minute)
		assert.Equal(t, map[string]int64{"n0": third, "n1": third, "n2": third}, fc.quotas(), "it has returned")

		fc.world.restart("n2")
		<-time.After(time.Minute)
		fc.addNode()
		fc.balance()
		assert.Equal(t, map[string]int64{"n0": third, "n1": third, "n2": third, "n3": third}, fc.quotas(), "restarted and new")
	})
}

// The quota was stored, but had not reached the nodes yet.
func TestTheNextManagerAppliesAChangedQuota(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, fc *fakeCluster) {
		fc.close()
		buckets, err := store.NewBuckets(t.Context(), fc.store)
		require.NoError(t, err)
		creator := nodes.New(nodes.Options{Buckets: buckets, Store: fc.store}, nil).Creator
		require.NoError(t, creator.Change(t.Context(), "orders", func(c *nodes.StoredConfig) { c.QuotaBytes = 1 << 30 }))
		fc.open(3)
		<-time.After(time.Second)
		assert.Equal(t, map[string]int64{"n0": 1 << 30, "n1": 1 << 30, "n2": 1 << 30}, fc.quotas())
	})
}

func TestABucketHasItsOwnCompactionSettings(t *testing.T) {
	inBucket(t, 0, func(t *testing.T, fc *fakeCluster) {
		for _, want := range []BucketCompaction{{Threshold: 50}, {Disabled: true}, {}} {
			fc.edit(BucketEdit{Compaction: &want})
			assert.Equal(t, &want, fc.bucket().Compaction)
			disabled, threshold := fc.cluster.nodes.Creator.Compaction(t.Context(), "orders")
			assert.Equal(t, want.Disabled, disabled)
			assert.Equal(t, want.Threshold, threshold)
		}
	})
}

func TestInvalidBucketEditsAreRefused(t *testing.T) {
	inBucket(t, 0, func(t *testing.T, fc *fakeCluster) {
		for _, edit := range []BucketEdit{
			{Replicas: new(4)}, {Replicas: new(-1)}, {QuotaBytes: new(int64(0))}, {Compaction: &BucketCompaction{Threshold: 101}},
		} {
			_, err := fc.cluster.EditBucket(t.Context(), "orders", edit)
			require.ErrorIs(t, err, ErrInvalidSetting)
		}
		_, err := fc.cluster.EditBucket(t.Context(), "nobody", BucketEdit{})
		require.ErrorIs(t, err, store.ErrNotFound)
	})
}
