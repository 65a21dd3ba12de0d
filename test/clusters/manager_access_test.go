package clusters

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// oneNode is a cluster of one node with an agent, and the bucket orders.
type oneNode struct {
	*rebalance.Cluster
	t    *testing.T
	node *kvnode.Node
	// diskFull makes the agent fail to set the users.
	diskFull atomic.Bool
}

const leaked = "the first password"

func startOneNode(t *testing.T) *oneNode {
	t.Helper()
	node, err := kvnode.Start(kvnode.Options{Name: "n0", User: clustertest.Admin.User, Password: clustertest.Admin.Password})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	c := &oneNode{t: t, node: node}
	agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
		Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: clustertest.Admin,
		SetUsers: func(_ context.Context, passwords, privileges []byte) error {
			if c.diskFull.Load() {
				return errors.New("the disk is full")
			}
			return node.SetUsers(passwords, privileges)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, agent.Close(context.Background())) })
	c.Cluster, err = rebalance.Open(t.Context(), rebalance.Config{
		Nodes:       []rebalance.Node{{Name: "n0", Addr: node.Addr(), Agent: agent.Addr()}},
		Credentials: clustertest.Admin, Store: store.NewMemory(),
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close(context.Background())) })
	require.NoError(t, c.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 1}))
	return c
}

func (c *oneNode) add(name string, roles ...cluster.Role) error {
	return c.AddUser(c.t.Context(), cluster.NewUser{Name: name, Roles: roles, Password: leaked})
}

func (c *oneNode) logIn(name string) (*kv.Client, error) {
	return kv.Connect(c.t.Context(), kv.Endpoint{Addr: c.node.Addr(), Credentials: kv.Credentials{User: name, Password: leaked}}, "orders")
}

func TestRolesGoWithTheirBucket(t *testing.T) {
	c, ctx := startOneNode(t), t.Context()
	require.NoError(t, c.add("former", "data_reader:orders"))
	require.NoError(t, c.add("wide", "data_reader:*", "data_writer:orders", "data_writer:orders2"))
	_, err := c.FlushBucket(ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	assert.Equal(t, []cluster.Role{"data_reader:orders"}, c.Users().Users[0].Roles, "a flush keeps the roles")

	_, err = c.DeleteBucket(ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	require.NoError(t, c.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 1}))
	assert.Equal(t, []cluster.User{
		{Name: "former", Roles: []cluster.Role{}}, {Name: "wide", Roles: []cluster.Role{"data_reader:*", "data_writer:orders2"}},
	}, c.Users().Users)
	_, err = c.logIn("former")
	require.Error(t, err)

	require.NoError(t, c.EditUser(ctx, "former", cluster.UserEdit{Roles: []cluster.Role{"data_reader:orders"}}))
	client, err := c.logIn("former")
	require.NoError(t, err, "the user has kept its password")
	require.NoError(t, client.Close())
}

func TestANameIsOnlyReusedOnceItsConnectionsAreClosed(t *testing.T) {
	c := startOneNode(t)
	require.NoError(t, c.add("shop", "data_reader:orders"))
	held, err := c.logIn("shop")
	require.NoError(t, err)
	require.NoError(t, c.RemoveUser(t.Context(), "shop"))
	require.ErrorContains(t, c.add("shop", "data_reader:orders"), "1 connections to n0 are still logged in as the removed user shop")
	require.NoError(t, c.add("shop2", "data_reader:orders"))

	require.NoError(t, held.Close())
	require.Eventually(t, func() bool { return c.add("shop", "data_reader:orders") == nil }, time.Minute, 10*time.Millisecond)
}

func TestANameIsNotReusedWhileANodeAcceptsItsOldPassword(t *testing.T) {
	c := startOneNode(t)
	require.NoError(t, c.add("shop", "data_reader:orders"))
	c.diskFull.Store(true)
	require.NoError(t, c.RemoveUser(t.Context(), "shop"))
	refusal := c.add("shop", "data_reader:orders")
	require.ErrorContains(t, refusal, "n0 may have connections of the removed user shop")
	require.ErrorContains(t, refusal, "If n0 is gone for good, removing it from the cluster ends this refusal")
	require.NoError(t, c.add("new", "data_reader:orders"), "a name that was never used needs no answer")

	c.diskFull.Store(false)
	require.NoError(t, c.add("shop", "data_reader:orders"))
}

func TestANameIsReusedWithoutADownNodeThatHasNoConnectionsOfIt(t *testing.T) {
	long.Only(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{Agents: true}, rebalance.BucketConfig{Name: "orders", VBuckets: 3})
		add := func(name string) error {
			return manager.AddUser(ctx, cluster.NewUser{Name: name, Roles: []cluster.Role{"data_reader:orders"}, Password: leaked})
		}
		// removeConnected adds a user, connects it to n0 and n2, and removes it.
		removeConnected := func(name string) (onN0 *kv.Client) {
			require.NoError(t, add(name))
			for _, i := range []int{2, 0} {
				config := kit.Config()
				held, err := kv.Connect(ctx, kv.Endpoint{
					Addr: config.Nodes[i].Addr, Dial: config.Dial, Credentials: kv.Credentials{User: name, Password: leaked},
				}, "orders")
				require.NoError(t, err)
				t.Cleanup(func() { _ = held.Close() })
				onN0 = held
			}
			require.NoError(t, manager.RemoveUser(ctx, name))
			return onN0
		}
		before := removeConnected("before")
		kit.Kill("n2")
		kit.Restart("n2")
		actortest.Elapse(15 * time.Second)
		after := removeConnected("after")
		require.NoError(t, add("unused"))
		require.NoError(t, manager.RemoveUser(ctx, "unused"))
		kit.Partition("n2")
		require.NoError(t, manager.Close(ctx))
		manager, err := rebalance.Open(ctx, kit.Config())
		require.NoError(t, err)
		defer func() { assert.NoError(t, manager.Close(ctx)) }()
		actortest.Elapse(15 * time.Second)

		require.NoError(t, add("unused"))
		require.ErrorContains(t, add("before"), "1 connections to n0 are still logged in")
		require.NoError(t, errors.Join(before.Close(), after.Close()))
		actortest.Elapse(time.Second)
		require.NoError(t, add("before"), "n2 has restarted since the removal")
		require.ErrorContains(t, add("after"), "n2 may have connections of the removed user after")
	})
}
