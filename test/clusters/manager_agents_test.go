package clusters

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// The manager has no password, so it can reach nothing but the agents.
func TestEveryOperationWorksThroughAgents(t *testing.T) {
	long.Only(t)
	a := clustertest.Agents{}
	w := clustertest.New(t, 4, 3, clustertest.Orders, a.OnMembers(t))
	written := w.Write(200, "first ")
	n3 := w.Node("n3")
	n3.Agent = a.Start(t, n3)
	require.NoError(t, w.Cluster.AddNode(w.Ctx, n3))
	report := w.Rebalance(rebalance.Request{Keep: []string{"n1", "n2", "n3"}})
	require.NoError(t, report.Err)
	w.RequireDocuments(written)
	w.RequireClean()
	failover, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
	require.NoError(t, err)
	require.NoError(t, failover.Err)
	w.RequireDocuments(written)
}

// A failover gives a node only a moment to demote its copies. A rebalance is in no such hurry.
func TestANodeThatIsSlowToConnectCanJoin(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 3, 2, clustertest.Orders, a.OnMembers(t))
		n2 := w.Node("n2")
		n2.Agent = a.Start(t, n2, func(c *rebalance.AgentConfig) {
			dial := c.Dial
			c.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				select {
				case <-time.After(time.Second):
					return dial(ctx, network, addr)
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			}
		})
		require.NoError(t, w.Cluster.AddNode(w.Ctx, n2))
		require.NoError(t, w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1", "n2"}}).Err)
	})
}

func TestManagerShowsSupervisionTreesOfItsAgents(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 3, 3, clustertest.Orders, a.OnMembers(t))
		require.NoError(t, a["n1"].Close(w.Ctx))
		trees := w.Cluster.AgentTrees(w.Ctx)
		require.Len(t, trees, 3)
		assert.Equal(t, "agent of n0", trees[0].ID)
		assert.Contains(t, fmt.Sprint(trees[0]), "replicator")
		assert.Equal(t, "agent of n1", trees[1].ID)
		assert.Error(t, trees[1].Err)
		assert.NoError(t, trees[2].Err)
	})
}

// incarnations returns the incarnation of each replication, which changes when the replication is
// restarted.
func incarnations(ctx context.Context, t *testing.T, c *rebalance.Cluster) map[string]string {
	found := map[string]string{}
	for _, r := range c.Replications(ctx) {
		require.NoError(t, r.Err)
		found[fmt.Sprintf("%s %s→%s", r.Bucket, r.Status.Producer, r.Consumer)] = fmt.Sprint(r.Status.Incarnation)
	}
	return found
}

// A manager that ends leaves its agents running, and the next one finds them.
func TestReplicationContinuesWithoutAManager(t *testing.T) {
	long.Only(t)
	a := clustertest.Agents{}
	var config rebalance.Config
	w := clustertest.New(t, 3, 3, clustertest.Orders, a.OnMembers(t), func(c *rebalance.Config) { config = *c })
	w.Write(100, "first ")
	before := incarnations(w.Ctx, t, w.Cluster)
	require.NotEmpty(t, before)
	m := w.Map()
	require.NoError(t, w.Cluster.Close(w.Ctx))

	for i := range 100 { // the map does not change without a manager
		key := fmt.Sprintf("key-%d", i)
		_, err := w.Client(m[w.VB(key)].Active()).Set(w.Ctx, w.VB(key), key, []byte("second "+key), 0, 0, 0)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return len(w.UnequalReplicas(m)) == 0 }, 10*time.Second, 10*time.Millisecond)

	next, err := rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	defer func() { assert.NoError(t, next.Close(w.Ctx)) }()
	report, err := next.Janitor(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	assert.Equal(t, before, incarnations(w.Ctx, t, next))
}

// Nodes get agents one by one, get others, and lose them, while a client writes. No write is lost,
// and no two agents replicate into the same node.
func TestNodesGainAndLoseAgentsWithoutLosingWrites(t *testing.T) {
	long.Only(t)
	a := clustertest.Agents{}
	w := clustertest.New(t, 2, 2, clustertest.Orders, func(c *rebalance.Config) { c.Store = store.NewMemory() })
	writing, stop := context.WithCancel(w.Ctx)
	written := map[string]string{}
	var writer sync.WaitGroup
	writer.Go(func() {
		pause := time.NewTicker(5 * time.Millisecond) // leaves the processor to the cluster
		defer pause.Stop()
		for i := 0; writing.Err() == nil; i++ {
			key, value := fmt.Sprintf("key-%d", i%50), fmt.Sprint(i)
			if !assert.NoError(t, w.Set(key, value)) {
				return
			}
			written[key] = value
			<-pause.C
		}
	})
	defer writer.Wait()
	defer stop()
	edit := func(node, agent string) {
		t.Helper()
		require.NoError(t, w.Cluster.EditNode(w.Ctx, node, rebalance.NodeEdit{Agent: &agent}))
		report, err := w.Cluster.Janitor(w.Ctx)
		require.NoError(t, err)
		require.NoError(t, report.Problem())
	}
	edit("n0", a.Start(t, w.Node("n0")))
	edit("n1", a.Start(t, w.Node("n1")))
	edit("n1", a.Start(t, w.Node("n1")))
	edit("n0", "")
	edit("n1", "")
	stop()
	writer.Wait()
	w.RequireDocuments(written)
	w.RequireClean()
	for _, r := range w.Cluster.Replications(w.Ctx) {
		assert.Equal(t, "up", r.Status.State)
		assert.NoError(t, r.Status.LastError)
	}
	for node, agent := range a {
		assert.Empty(t, agent.Status().Cluster, "another cluster may have the agent of %s", node)
	}
}

// Two managers work on copies of one store. The agents refuse the older manager, which then stops.
func TestManagerStopsWhenAgentsFollowNewerManager(t *testing.T) {
	long.Only(t)
	a := clustertest.Agents{}
	var config rebalance.Config
	w := clustertest.New(t, 2, 2, clustertest.Orders, a.OnMembers(t), func(c *rebalance.Config) { config = *c })
	written := w.Write(50, "")
	var backup bytes.Buffer
	require.NoError(t, w.Cluster.Backup(w.Ctx, &backup))
	config.Store = store.NewMemory()
	require.NoError(t, store.Restore(w.Ctx, &backup, config.Store))
	next, err := rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	defer func() { assert.NoError(t, next.Close(w.Ctx)) }()
	select {
	case <-w.Cluster.Done():
	case <-w.Ctx.Done():
		require.Fail(t, "the first manager goes on")
	}
	var replaced *rebalance.ReplacedError
	require.ErrorAs(t, w.Cluster.Err(), &replaced)
	w.Cluster = next
	require.NoError(t, next.Adopt(w.Ctx, "orders"))
	report, err := next.Janitor(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	w.RequireDocuments(written)
}

// The store is replaced with an old copy. Agents refuse its manager until an operator sets
// Supersede.
func TestAManagerOnAnOldCopyOfTheStoreOnlyLeadsWithSupersede(t *testing.T) {
	long.Only(t)
	a := clustertest.Agents{}
	var config rebalance.Config
	w := clustertest.New(t, 2, 2, clustertest.Orders, a.OnMembers(t), func(c *rebalance.Config) { config = *c })
	written := w.Write(50, "")
	old := store.NewMemory()
	entries, err := config.Store.List(w.Ctx, "")
	require.NoError(t, err)
	for _, entry := range entries {
		_, err := old.CompareAndSet(w.Ctx, entry.Key, entry.Value, 0)
		require.NoError(t, err)
	}
	require.NoError(t, w.Cluster.Close(w.Ctx))
	next, err := rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	_, err = next.Janitor(w.Ctx) // by then the agents follow it
	require.NoError(t, err)
	require.NoError(t, next.Close(w.Ctx))

	config.Store = old
	stale, err := rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	select {
	case <-stale.Done():
	case <-w.Ctx.Done():
		require.Fail(t, "it leads")
	}
	require.ErrorAs(t, stale.Err(), new(*rebalance.ReplacedError))
	require.NoError(t, stale.Close(w.Ctx))

	config.Supersede = true
	w.Cluster, err = rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	defer func() { assert.NoError(t, w.Cluster.Close(w.Ctx)) }()
	require.NoError(t, w.Cluster.Adopt(w.Ctx, "orders"))
	report, err := w.Cluster.Janitor(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	w.RequireDocuments(written)
}

// Clients and the other nodes go to a node's address, the manager only to its agent.
func TestANodesAddressAndAgentMustLeadToTheSameEngine(t *testing.T) {
	long.Only(t)
	a := clustertest.Agents{}
	w := clustertest.New(t, 4, 2, clustertest.Orders, a.OnMembers(t))
	n1, n2 := w.Cluster.Nodes()[1], w.Node("n2")
	n2.Agent = a.Start(t, n2)
	n2.Addr = w.Node("n3").Addr
	var another *rebalance.AnotherEngineError
	require.ErrorAs(t, w.Cluster.AddNode(w.Ctx, n2), &another)
	require.ErrorAs(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: n2.Addr}), &another)
	assert.Equal(t, "its agent is connected to a different KV engine", another.Why)
	require.Error(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: "127.0.0.1:1"}), "nobody is there")
	assert.Equal(t, n1, w.Cluster.Nodes()[1])
	n2.Addr = w.Node("n2").Addr
	require.NoError(t, w.Cluster.AddNode(w.Ctx, n2))
}

// The next manager's configuration has no agents. It replicates by itself, and releases the agents
// that still run.
func TestManagerConfiguredWithoutAgentsReleasesRunningAgents(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		var config rebalance.Config
		w := clustertest.New(t, 2, 2, clustertest.Orders, a.OnMembers(t), func(c *rebalance.Config) { config = *c })
		written := w.Write(50, "")
		require.NoError(t, w.Cluster.Close(w.Ctx))
		config.Nodes = slices.Clone(config.Nodes)
		for i := range config.Nodes {
			config.Nodes[i].Agent = ""
		}
		config.Credentials = clustertest.Admin
		next, err := rebalance.Open(w.Ctx, config)
		require.NoError(t, err)
		defer func() { assert.NoError(t, next.Close(w.Ctx)) }()
		w.Cluster = next
		report, err := next.Janitor(w.Ctx)
		require.NoError(t, err)
		require.NoError(t, report.Problem())
		w.RequireDocuments(written)
		w.RequireClean()
		for node, agent := range a {
			require.Eventually(t, func() bool { return agent.Status().Cluster == "" }, 10*time.Second, 10*time.Millisecond, node)
		}
	})
}

// The manager then does the node's work itself.
func TestADeadAgentCanBeRemovedFromItsNode(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a := clustertest.Agents{}
		w := clustertest.New(t, 2, 2, clustertest.Orders, a.OnMembers(t), func(c *rebalance.Config) { c.Credentials = clustertest.Admin })
		written := w.Write(50, "")
		require.NoError(t, a["n0"].Close(w.Ctx))
		require.NoError(t, w.Cluster.EditNode(w.Ctx, "n0", rebalance.NodeEdit{Agent: new("")}))
		report, err := w.Cluster.Janitor(w.Ctx)
		require.NoError(t, err)
		require.NoError(t, report.Problem())
		w.RequireDocuments(written)
	})
}
