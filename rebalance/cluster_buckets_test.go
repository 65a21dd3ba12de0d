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
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		err := i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders"})
		require.ErrorIs(t, err, store.ErrConflict)
		assert.Equal(t, i.before, i.world.data())
	})
}

// A bucket whose creation failed on a node can be created again.
func TestABucketWhoseCreationFailedCanBeCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		i.open(3)
		defer i.close()
		for _, what := range []string{"create bucket", "warm-up"} {
			i.world.setGate(func(_ context.Context, op fakeOp) error {
				if op.What == what && op.Node == "n1" {
					return errInjected
				}
				return nil
			})
			err := i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1})
			require.ErrorIs(t, err, errInjected)
			var node *NodeError
			require.ErrorAs(t, err, &node)
			assert.Equal(t, "n1", node.Node)
		}
		i.world.setGate(nil)
		require.NoError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}))
		assert.Len(t, i.world.data(), 4)
	})
}

// Otherwise the bucket's first map would list the failed-over node.
func TestCreatingABucketFailsIfANodeIsFailedOverMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		i.open(3)
		defer i.close()
		orders := BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}
		creating, release := i.holdAt("create bucket")
		created := make(chan error, 1)
		go func() { created <- i.cluster.CreateBucket(t.Context(), orders) }()
		<-creating
		report, err := i.cluster.Failover(t.Context(), failoverOf("n0")) // it lives, so that it is no reason for the creation to fail
		require.NoError(t, err)
		require.NoError(t, report.Err)
		release()
		var gone *NotActiveError
		require.ErrorAs(t, <-created, &gone)
		assert.Equal(t, "n0", gone.Node)
		_, err = i.cluster.Map(t.Context(), "orders")
		require.ErrorIs(t, err, store.ErrNotFound)
		assert.False(t, i.world.nodes["n1"].exists, "a creation that failed takes back what it did")

		require.NoError(t, i.cluster.CreateBucket(t.Context(), orders), "it is created on the others")
		assert.ElementsMatch(t, []string{"n1", "n2"}, i.chains().Nodes())
		assert.Empty(t, i.world.violations)
	})
}

// The nodes would keep a bucket that is refused only when it is stored.
func TestNamesAreCheckedBeforeAnythingIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		i.open(2)
		defer i.close()
		for _, name := range []string{"a/b", "web sessions", "caf\u00e9", "\x1b[2J", ".", "..", strings.Repeat("b", 101)} {
			err := i.cluster.CreateBucket(t.Context(), BucketConfig{Name: name})
			require.ErrorIs(t, err, ErrInvalidSetting)
			require.ErrorContains(t, err, fmt.Sprintf("bucket %q: the name", name))
			assert.False(t, i.world.nodes["n0"].exists, "no node is asked")
		}
		require.ErrorContains(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: strings.Repeat("\u00e4", 51)}), "may only contain", "it is not too long")
		require.EqualError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{}), "the bucket needs a name")
		require.EqualError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "a", Replicas: 4}), `bucket "a": 4 replicas, must be 0 to 3`)
		for name, why := range map[string]string{"n 1": "blanks", "n\u00a01": "blanks", "n\x1b[2J": "printable", "n\xff": "printable", "n\u202e1": "printable"} {
			require.ErrorContains(t, i.cluster.AddNode(t.Context(), Node{Name: name, Addr: "n9:1"}), why)
		}
		require.NoError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "A-b_c.9%", VBuckets: 4}))
	})
}

// Engines have at most 65 535 vbuckets. A bucket with one more, which embedded nodes take, may be there already.
func TestNewBucketsHaveAtMost65535VBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		i.open(2)
		defer i.close()
		large := BucketConfig{Name: "large", VBuckets: 65536}
		require.ErrorContains(t, i.cluster.CreateBucket(t.Context(), large), "65536 vbuckets, must be 1 to 65535")
		assert.False(t, i.world.nodes["n0"].exists, "no node is asked")

		buckets, err := store.NewBuckets(t.Context(), i.store)
		require.NoError(t, err)
		_, err = buckets.Create(t.Context(), store.BucketDoc{Name: "large", VBuckets: 65536})
		require.NoError(t, err)
		require.ErrorIs(t, i.cluster.CreateBucket(t.Context(), large), store.ErrConflict, "a configuration that names it still does")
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
func inBucket(t *testing.T, replicas int, test func(t *testing.T, i *interrupted)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(4), store: store.NewMemory()}
		i.openWith(3, BucketConfig{VBuckets: 6, Replicas: replicas})
		defer func() { i.close() }()
		test(t, i)
		assert.Empty(t, i.world.violations)
	})
}

func (i *interrupted) edit(edit BucketEdit) BucketChange {
	i.t.Helper()
	change, err := i.cluster.EditBucket(i.t.Context(), "orders", edit)
	require.NoError(i.t, err)
	return change
}

func (i *interrupted) bucket() BucketStatus {
	i.t.Helper()
	status, err := i.cluster.Status(i.t.Context())
	require.NoError(i.t, err)
	require.Len(i.t, status.Buckets, 1)
	return status.Buckets[0]
}

func (i *interrupted) balance() {
	i.t.Helper()
	run, err := i.cluster.Rebalance(i.t.Context(), Request{})
	require.NoError(i.t, err)
	report, err := run.Wait(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, report.Err)
	require.Equal(i.t, i.before, i.world.data())
}

// quotas are those of the bucket on each node.
func (i *interrupted) quotas() map[string]int64 {
	i.world.mu.Lock()
	defer i.world.mu.Unlock()
	quotas := map[string]int64{}
	for name, node := range i.world.nodes {
		if node.exists {
			quotas[name] = node.quota
		}
	}
	return quotas
}

func TestReplicasAreBuiltAndDeletedByTheNextRebalance(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, i *interrupted) {
		i.edit(BucketEdit{Replicas: new(2)})
		require.NoError(t, i.janitor().Problem())
		assert.Equal(t, 6, i.bucket().Map.Short)
		i.balance()
		assert.Equal(t, 2, i.bucket().Replicas)
		assert.Zero(t, i.bucket().Map.Short)
		for vb := range uint16(6) {
			assert.Equal(t, 3, i.world.holders(vb))
		}

		i.edit(BucketEdit{Replicas: new(0)})
		require.NoError(t, i.janitor().Problem())
		assert.Equal(t, 3, i.world.holders(0), "the janitor deletes nothing")
		i.balance()
		for vb := range uint16(6) {
			assert.Equal(t, 1, i.world.holders(vb))
		}
	})
}

// Surplus replicas are as good as others until a rebalance has deleted them.
func TestASurplusReplicaReplacesALostActive(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, i *interrupted) {
		i.edit(BucketEdit{Replicas: new(0)})
		i.world.takeDownForFailover("n0")
		report, err := i.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, i.before, i.world.data())
	})
}

func TestEveryNodeGetsTheQuota(t *testing.T) {
	const first, second, third = 256 << 20, 512 << 20, 1 << 30
	inBucket(t, 1, func(t *testing.T, i *interrupted) {
		assert.Equal(t, map[string]int64{"n0": first, "n1": first, "n2": first}, i.quotas())
		assert.Empty(t, i.edit(BucketEdit{QuotaBytes: new(int64(second))}).Waiting)
		assert.Equal(t, map[string]int64{"n0": second, "n1": second, "n2": second}, i.quotas())
		assert.Equal(t, int64(second), i.bucket().QuotaBytes)

		i.world.setDown("n1", true)
		i.world.reconnect("n1")
		assert.Equal(t, []string{"n1"}, i.edit(BucketEdit{QuotaBytes: new(int64(third))}).Waiting)
		i.world.setDown("n1", false)
		<-time.After(time.Minute)
		assert.Equal(t, map[string]int64{"n0": third, "n1": third, "n2": third}, i.quotas(), "it has returned")

		i.world.restart("n2")
		<-time.After(time.Minute)
		i.addNode()
		i.balance()
		assert.Equal(t, map[string]int64{"n0": third, "n1": third, "n2": third, "n3": third}, i.quotas(), "restarted and new")
	})
}

// The quota was stored, but had not reached the nodes yet.
func TestTheNextManagerAppliesAChangedQuota(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, i *interrupted) {
		i.close()
		buckets, err := store.NewBuckets(t.Context(), i.store)
		require.NoError(t, err)
		creator := nodes.New(nodes.Options{Buckets: buckets, Store: i.store}, nil).Creator
		require.NoError(t, creator.Change(t.Context(), "orders", func(c *nodes.StoredConfig) { c.QuotaBytes = 1 << 30 }))
		i.open(3)
		<-time.After(time.Second)
		assert.Equal(t, map[string]int64{"n0": 1 << 30, "n1": 1 << 30, "n2": 1 << 30}, i.quotas())
	})
}

func TestABucketHasItsOwnCompactionSettings(t *testing.T) {
	inBucket(t, 0, func(t *testing.T, i *interrupted) {
		for _, want := range []BucketCompaction{{Threshold: 50}, {Disabled: true}, {}} {
			i.edit(BucketEdit{Compaction: &want})
			assert.Equal(t, &want, i.bucket().Compaction)
			disabled, threshold := i.cluster.nodes.Creator.Compaction(t.Context(), "orders")
			assert.Equal(t, want.Disabled, disabled)
			assert.Equal(t, want.Threshold, threshold)
		}
	})
}

func TestInvalidBucketEditsAreRefused(t *testing.T) {
	inBucket(t, 0, func(t *testing.T, i *interrupted) {
		for _, edit := range []BucketEdit{
			{Replicas: new(4)}, {Replicas: new(-1)}, {QuotaBytes: new(int64(0))}, {Compaction: &BucketCompaction{Threshold: 101}},
		} {
			_, err := i.cluster.EditBucket(t.Context(), "orders", edit)
			require.ErrorIs(t, err, ErrInvalidSetting)
		}
		_, err := i.cluster.EditBucket(t.Context(), "nobody", BucketEdit{})
		require.ErrorIs(t, err, store.ErrNotFound)
	})
}
