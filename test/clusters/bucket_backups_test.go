package clusters

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/clustertest"
	"github.com/shearpin/shearpin/test/support/inspecttest"
)

// openOneNode returns a cluster with the bucket orders on a node that has an agent.
func openOneNode(t *testing.T, kept store.Store, metrics prometheus.Registerer) (*rebalance.Cluster, *kvnode.Node) {
	ctx := t.Context()
	node, err := kvnode.Start(kvnode.Options{Name: "n0", User: clustertest.Admin.User, Password: clustertest.Admin.Password})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
		Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: clustertest.Admin,
		SetUsers: func(_ context.Context, passwords, privileges []byte) error {
			return node.SetUsers(passwords, privileges)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, agent.Close(context.Background())) })
	c, err := rebalance.Open(ctx, rebalance.Config{
		Nodes:       []rebalance.Node{{Name: "n0", Addr: node.Addr(), Agent: agent.Addr()}},
		Credentials: clustertest.Admin, Store: kept, Metrics: metrics,
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close(context.Background())) })
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))
	return c, node
}

func memoryStore(t *testing.T) store.Store {
	kept := store.NewMemory()
	t.Cleanup(func() { assert.NoError(t, kept.Close()) })
	return kept
}

func TestRestoredUsersHaveTheirOldPasswords(t *testing.T) {
	ctx, lost, roles := t.Context(), memoryStore(t), []cluster.Role{"data_reader:orders"}
	old, _ := openOneNode(t, lost, nil)
	require.NoError(t, old.AddUser(ctx, cluster.NewUser{Name: "shop", Roles: roles, Password: "old password"}))
	accounts, _, err := lost.Get(ctx, "users")
	require.NoError(t, err)

	c, node := openOneNode(t, memoryStore(t), nil)
	for _, name := range []string{"shop", "other"} {
		require.NoError(t, c.AddUser(ctx, cluster.NewUser{Name: name, Roles: roles, Password: "new password"}))
	}
	for from, to := range map[string]string{
		`"shop"`: `"manager"`, `{"shop"`: `{"@shop"`, "data_reader": "admin", `"scram-sha-1"`: `"other"`, "{": "[",
	} {
		require.Error(t, c.RestoreUsers(ctx, cluster.SavedUsers{Accounts: []byte(strings.Replace(string(accounts), from, to, 1))}), to)
	}
	saved := cluster.SavedUsers{Accounts: accounts}
	assert.NotContains(t, fmt.Sprintf("%v %#v", saved, saved), "salt")
	require.NoError(t, c.RestoreUsers(ctx, saved))
	for login, accepted := range map[[2]string]bool{
		{"shop", "old password"}: true, {"shop", "new password"}: false, {"other", "new password"}: true,
	} {
		client, err := kv.Connect(ctx, kv.Endpoint{
			Addr: node.Addr(), Credentials: kv.Credentials{User: login[0], Password: login[1]},
		}, "orders")
		if assert.Equal(t, accepted, err == nil, login); err == nil {
			require.NoError(t, client.Close())
		}
	}
}

func TestBackupsShowInTheStatusAndTheMetrics(t *testing.T) {
	ctx, registry := t.Context(), prometheus.NewRegistry()
	c, _ := openOneNode(t, memoryStore(t), registry)
	orders := func() rebalance.BucketStatus {
		status, err := c.Status(ctx)
		require.NoError(t, err)
		return status.Buckets[0]
	}
	requireMetrics := func(completed time.Time, failed int) {
		t.Helper()
		values := inspecttest.MetricValues(t, registry)
		assert.InDelta(t, failed, values["backup_failed orders"], 0)
		seconds, exists := values["backup_completed_timestamp_seconds orders"]
		if assert.Equal(t, !completed.IsZero(), exists); exists {
			assert.InDelta(t, completed.Unix(), seconds, 0)
		}
	}
	requireMetrics(time.Time{}, 0)
	require.ErrorIs(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: "another"}), rebalance.ErrInvalidSetting)
	require.ErrorIs(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{}), rebalance.ErrInvalidSetting)
	require.ErrorIs(t, c.RecordBackup(ctx, "none", cluster.BackupAttempt{Error: "why"}), store.ErrNotFound)

	require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: orders().UUID}))
	completed := orders().Backup.Completed
	require.NotZero(t, completed)
	require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Error: strings.Repeat("long ", 1000)}))
	requireMetrics(completed, 1)
	assert.Less(t, len(orders().Backup.Error), 1000)
	require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: orders().UUID}))
	requireMetrics(orders().Backup.Completed, 0)

	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "stock", VBuckets: 1}))
	assert.Subset(t, inspecttest.MetricValues(t, registry), map[string]float64{"backup_missing orders": 0, "backup_missing stock": 1})

	_, err := c.DeleteBucket(ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))
	assert.Zero(t, orders().Backup, "the new bucket has no backup")
	assert.Subset(t, inspecttest.MetricValues(t, registry), map[string]float64{"backup_missing orders": 0, "backup_missing stock": 0})
}

func TestAnEarlierCopyStillCountsWhenTheNodeOfTheLastBackupIsRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		_, c := rebalancetest.Open(t, rebalancetest.Options{Nodes: 2}, rebalance.BucketConfig{Name: "orders", VBuckets: 2})
		orders := func() rebalance.BucketStatus {
			status, err := c.Status(ctx)
			require.NoError(t, err)
			return status.Buckets[0]
		}
		require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: orders().UUID, Node: "n1", Copied: true}))
		nightly := orders().Backup.Completed
		actortest.Elapse(time.Minute)
		require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: orders().UUID, Node: "n1"}))
		_, err := c.Failover(ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.NoError(t, err)
		require.NoError(t, c.RemoveNode(ctx, "n1"))
		assert.Equal(t, cluster.BackupStatus{Completed: nightly, Copied: true, LastCopied: nightly}, orders().Backup)
	})
}

func TestBackupsStopCountingWhenTheirNodeIsRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, registry := t.Context(), prometheus.NewRegistry()
		config := rebalancetest.Start(t, rebalancetest.Options{Nodes: 2}).Config()
		config.Metrics = registry
		c, err := rebalance.Open(ctx, config)
		require.NoError(t, err)
		defer func() { assert.NoError(t, c.Close(ctx)) }()
		require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 2}))
		orders := func() rebalance.BucketStatus {
			status, err := c.Status(ctx)
			require.NoError(t, err)
			return status.Buckets[0]
		}
		require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: orders().UUID, Node: "n1"}))
		require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Error: "why"}))
		_, err = c.Failover(ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.NoError(t, err)
		assert.NotZero(t, orders().Backup.Completed, "a failed-over node may come back")

		require.NoError(t, c.RemoveNode(ctx, "n1"))
		assert.True(t, orders().Backup.Retired)
		values := inspecttest.MetricValues(t, registry)
		assert.NotContains(t, values, "backup_completed_timestamp_seconds orders")
		assert.InDelta(t, 1, values["backup_missing orders"], 0)

		require.NoError(t, c.RecordBackup(ctx, "orders", cluster.BackupAttempt{Complete: orders().UUID, Node: "n0"}))
		assert.False(t, orders().Backup.Retired)
	})
}
