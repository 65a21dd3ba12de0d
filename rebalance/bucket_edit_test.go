package rebalance

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
)

// inBucket runs a test with a bucket on three nodes, each vbucket of which has documents.
func inBucket(t *testing.T, replicas int, test func(t *testing.T, i *interrupted)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(4), store: store.NewMemory()}
		i.openWith(3, BucketConfig{VBuckets: 6, Replicas: replicas})
		defer func() { i.close() }()
		test(t, i)
		assert.Empty(t, i.world.wrong)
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
		i.world.giveUp("n0")
		report, err := i.cluster.Failover(t.Context(), giveUp("n0"))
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
		i.world.reconnected("n1")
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

// What was edited but not brought to all nodes is brought by the next manager.
func TestTheNextManagerBringsTheQuota(t *testing.T) {
	inBucket(t, 1, func(t *testing.T, i *interrupted) {
		i.close()
		buckets, err := store.NewBuckets(t.Context(), i.store)
		require.NoError(t, err)
		creator := nodes.New(&nodes.Nodes{Buckets: buckets, Store: i.store}, nil).Creator
		require.NoError(t, creator.Change(t.Context(), "orders", func(c *nodes.StoredConfig) { c.QuotaBytes = 1 << 30 }))
		i.open(3)
		<-time.After(time.Second)
		assert.Equal(t, map[string]int64{"n0": 1 << 30, "n1": 1 << 30, "n2": 1 << 30}, i.quotas())
	})
}

func TestABucketHasItsOwnCompaction(t *testing.T) {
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

func TestEditsThatAreRefused(t *testing.T) {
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
