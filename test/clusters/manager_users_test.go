package clusters

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestARestartedEngineServesNoClientsUntilItHasTheUsers(t *testing.T) {
	long.Only(t)
	ctx := t.Context()
	node, err := kvnode.Start(kvnode.Options{
		Name: "n0", User: clustertest.Admin.User, Password: clustertest.Admin.Password,
		Dir: t.TempDir(), DiskNoSync: true, BucketsOnDemand: true,
	})
	require.NoError(t, err)
	defer node.Close()
	var broken atomic.Bool
	agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
		Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: clustertest.Admin,
		SetUsers: func(_ context.Context, passwords, privileges []byte) error {
			if broken.Load() {
				return errors.New("the disk is full")
			}
			return node.SetUsers(passwords, privileges)
		},
	})
	require.NoError(t, err)
	defer agent.Close(ctx)
	maps := store.NewMemory()
	defer maps.Close()
	c, err := rebalance.Open(ctx, rebalance.Config{
		Nodes: []rebalance.Node{{Name: "n0", Addr: node.Addr(), Agent: agent.Addr()}}, Credentials: clustertest.Admin, Store: maps,
	})
	require.NoError(t, err)
	defer c.Close(ctx)
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))

	shop := kv.Credentials{User: "shop", Password: "the password"}
	write := func(as kv.Credentials) error {
		client, err := kv.Connect(ctx, kv.Endpoint{Node: "n0", Addr: node.Addr(), Credentials: as}, "orders")
		if err != nil {
			return err
		}
		defer client.Close()
		_, err = client.Set(ctx, 0, "key", nil, 0, 0, 0)
		return err
	}
	user := cluster.NewUser{Name: clustertest.Admin.User, Roles: []cluster.Role{"data_writer:orders"}, Password: shop.Password}
	require.ErrorIs(t, c.AddUser(ctx, user), cluster.ErrUserExists)
	user.Name = shop.User
	require.NoError(t, c.AddUser(ctx, user))
	require.NoError(t, write(shop))

	broken.Store(true)
	require.NoError(t, c.RemoveUser(ctx, shop.User))
	assert.Contains(t, c.Users().Behind["n0"], "the disk is full")
	node.Kill()
	require.NoError(t, node.Restart())
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		report, err := c.Janitor(ctx)
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(report.Buckets[0].Errs), "the disk is full")
	}, time.Minute, 20*time.Millisecond)
	require.Error(t, write(shop))
	assert.Empty(t, node.Buckets(), "the removed user could read a bucket that is loaded")

	broken.Store(false)
	require.Eventually(t, func() bool {
		_, err := c.Janitor(ctx)
		return err == nil && write(clustertest.Admin) == nil
	}, time.Minute, 20*time.Millisecond)
	require.ErrorIs(t, write(shop), mcbp.StatusAuthError)
	assert.Empty(t, c.Users().Behind)
}

// Their lists overtake each other on the way to the agent.
func TestParallelChangesOfUsersLeaveNoNodeBehind(t *testing.T) {
	long.Only(t)
	ctx := t.Context()
	node, err := kvnode.Start(kvnode.Options{Name: "n0", User: clustertest.Admin.User, Password: clustertest.Admin.Password})
	require.NoError(t, err)
	defer node.Close()
	agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
		Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: clustertest.Admin,
		SetUsers: func(_ context.Context, passwords, privileges []byte) error {
			return node.SetUsers(passwords, privileges)
		},
	})
	require.NoError(t, err)
	defer agent.Close(ctx)
	maps := store.NewMemory()
	defer maps.Close()
	c, err := rebalance.Open(ctx, rebalance.Config{
		Nodes: []rebalance.Node{{Name: "n0", Addr: node.Addr(), Agent: agent.Addr()}}, Credentials: clustertest.Admin, Store: maps,
	})
	require.NoError(t, err)
	defer c.Close(ctx)
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))
	require.NoError(t, c.AddUser(ctx, cluster.NewUser{Name: "shop", Roles: []cluster.Role{"data_writer:orders"}, Password: "the password"}))

	var editors sync.WaitGroup
	for range 4 {
		editors.Go(func() {
			for range 200 {
				assert.NoError(t, c.EditUser(ctx, "shop", cluster.UserEdit{Roles: []cluster.Role{"data_reader:orders"}}))
				assert.Empty(t, c.Users().Behind)
			}
		})
	}
	editors.Wait()
}

// The engine keeps the agent's password for that name, so the new user could not log in.
func TestTheAgentsUserCannotBeAdded(t *testing.T) {
	ctx, own := t.Context(), kv.Credentials{User: "agent", Password: "secret"}
	node, err := kvnode.Start(kvnode.Options{Name: "n0", User: own.User, Password: own.Password})
	require.NoError(t, err)
	defer node.Close()
	agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: own})
	require.NoError(t, err)
	defer agent.Close(ctx)
	maps := store.NewMemory()
	defer maps.Close()
	c, err := rebalance.Open(ctx, rebalance.Config{
		Nodes: []rebalance.Node{{Name: "n0", Addr: node.Addr(), Agent: agent.Addr()}}, Store: maps,
	})
	require.NoError(t, err)
	defer c.Close(ctx)
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))

	err = c.AddUser(ctx, cluster.NewUser{Name: own.User, Roles: []cluster.Role{"data_writer:orders"}, Password: "the password"})
	require.ErrorIs(t, err, cluster.ErrUserExists)
	require.ErrorContains(t, err, "the agent of n0 logs in as agent")
	assert.Empty(t, c.Users().Users)
}
