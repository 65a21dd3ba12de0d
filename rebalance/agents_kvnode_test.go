package rebalance_test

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

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// agents are those beside the nodes of a [world], by node.
type agents map[string]*rebalance.Agent

// beside starts an agent for each node. The manager has no password then.
func (a agents) beside(t *testing.T) worldOption {
	return func(c *rebalance.Config) {
		for i := range c.Nodes {
			c.Nodes[i].Agent = a.start(t, c.Nodes[i])
		}
		c.Credentials, c.Store = kv.Credentials{}, store.NewMemory()
	}
}

// start returns the address of a new agent.
func (a agents) start(t *testing.T, node rebalance.Node, options ...func(*rebalance.AgentConfig)) string {
	t.Helper()
	config := rebalance.AgentConfig{
		Node: node.Name, Engine: node.Addr, Listen: "127.0.0.1:0", Credentials: admin, Log: testLog().With("agent", node.Name),
	}
	if network := networkOf(t); network != nil {
		config.Listen, config.Listener, config.Dial = "", network.Listen(node.Name+":11299"), network.Dialer("agent-"+node.Name)
	}
	for _, option := range options {
		option(&config)
	}
	agent, err := rebalance.OpenAgent(t.Context(), config)
	require.NoError(t, err)
	a[node.Name] = agent
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		require.NoError(t, agent.Close(ctx))
	})
	return agent.Addr()
}

// Over real nodes and sockets: a cluster is created, used and rebalanced by a manager that reaches nothing but agents.
func TestAgentsDoAllThatAManagerDoes(t *testing.T) {
	long.Only(t)
	a := agents{}
	w := newWorld(t, 4, 3, orders, noFault, a.beside(t))
	written := w.write(200, "first ")
	n3 := w.node("n3")
	n3.Agent = a.start(t, n3)
	require.NoError(t, w.cluster.AddNode(w.ctx, n3))
	report := w.rebalance(rebalance.Request{Keep: []string{"n1", "n2", "n3"}})
	require.NoError(t, report.Err)
	w.requireAll(written)
	w.requireClean()
	failover, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
	require.NoError(t, err)
	require.NoError(t, failover.Err)
	w.requireAll(written)
}

// A failover gives a node only a moment to demote its copies. A rebalance is in no such hurry.
func TestABusyNodeJoins(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 3, 2, orders, noFault, a.beside(t))
		n2 := w.node("n2")
		n2.Agent = a.start(t, n2, func(c *rebalance.AgentConfig) {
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
		require.NoError(t, w.cluster.AddNode(w.ctx, n2))
		require.NoError(t, w.rebalance(rebalance.Request{Keep: []string{"n0", "n1", "n2"}}).Err)
	})
}

func TestTheManagerShowsTheTreesOfItsAgents(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 3, 3, orders, noFault, a.beside(t))
		require.NoError(t, a["n1"].Close(w.ctx))
		trees := w.cluster.AgentTrees(w.ctx)
		require.Len(t, trees, 3)
		assert.Equal(t, "agent of n0", trees[0].ID)
		assert.Contains(t, fmt.Sprint(trees[0]), "replicator")
		assert.Equal(t, "agent of n1", trees[1].ID)
		assert.Error(t, trees[1].Err)
		assert.NoError(t, trees[2].Err)
	})
}

// incarnations tells replications from those that have taken their places.
func incarnations(ctx context.Context, t *testing.T, c *rebalance.Cluster) map[string]string {
	found := map[string]string{}
	for _, r := range c.Replications(ctx) {
		require.NoError(t, r.Err)
		found[fmt.Sprintf("%s %s→%s", r.Bucket, r.Status.Producer, r.Consumer)] = fmt.Sprint(r.Status.Incarnation)
	}
	return found
}

// A manager that ends leaves its agents running, and the next one finds them.
func TestReplicationGoesOnWithoutAManager(t *testing.T) {
	long.Only(t)
	a := agents{}
	var config rebalance.Config
	w := newWorld(t, 3, 3, orders, noFault, a.beside(t), func(c *rebalance.Config) { config = *c })
	w.write(100, "first ")
	before := incarnations(w.ctx, t, w.cluster)
	require.NotEmpty(t, before)
	m := w.activeMap()
	require.NoError(t, w.cluster.Close(w.ctx))

	for i := range 100 { // the map does not change without a manager
		key := fmt.Sprintf("key-%d", i)
		_, err := w.client(m[w.vb(key)].Active()).Set(w.ctx, w.vb(key), key, []byte("second "+key), 0, 0, 0)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return len(w.unequalReplicas(m)) == 0 }, 10*time.Second, 10*time.Millisecond)

	next, err := rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	defer func() { assert.NoError(t, next.Close(w.ctx)) }()
	report, err := next.Janitor(w.ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	assert.Equal(t, before, incarnations(w.ctx, t, next))
}

// Nodes get agents one by one, get others, and lose them, while a client writes. Nothing that was written is lost, and no two replicate
// into the same node.
func TestNodesMoveToAgentsAndBack(t *testing.T) {
	long.Only(t)
	a := agents{}
	w := newWorld(t, 2, 2, orders, noFault, func(c *rebalance.Config) { c.Store = store.NewMemory() })
	writing, stop := context.WithCancel(w.ctx)
	written := map[string]string{}
	var writer sync.WaitGroup
	writer.Go(func() {
		pause := time.NewTicker(5 * time.Millisecond) // the processor is for the others
		defer pause.Stop()
		for i := 0; writing.Err() == nil; i++ {
			key, value := fmt.Sprintf("key-%d", i%50), fmt.Sprint(i)
			if !assert.NoError(t, w.set(key, value)) {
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
		require.NoError(t, w.cluster.EditNode(w.ctx, node, rebalance.NodeEdit{Agent: &agent}))
		report, err := w.cluster.Janitor(w.ctx)
		require.NoError(t, err)
		require.NoError(t, report.Problem())
	}
	edit("n0", a.start(t, w.node("n0")))
	edit("n1", a.start(t, w.node("n1")))
	edit("n1", a.start(t, w.node("n1")))
	edit("n0", "")
	edit("n1", "")
	stop()
	writer.Wait()
	w.requireAll(written)
	w.requireClean()
	for _, r := range w.cluster.Replications(w.ctx) {
		assert.Equal(t, "up", r.Status.State)
		assert.NoError(t, r.Status.LastError)
	}
	for node, agent := range a {
		assert.Empty(t, agent.Status().Cluster, "another cluster may have the agent of %s", node)
	}
}

// Two managers work on copies of one store. The one that was started first is told by the agents, and ends.
func TestAManagerThatWasReplacedEnds(t *testing.T) {
	long.Only(t)
	a := agents{}
	var config rebalance.Config
	w := newWorld(t, 2, 2, orders, noFault, a.beside(t), func(c *rebalance.Config) { config = *c })
	written := w.write(50, "")
	var backup bytes.Buffer
	require.NoError(t, w.cluster.Backup(w.ctx, &backup))
	config.Store = store.NewMemory()
	require.NoError(t, store.Restore(w.ctx, &backup, config.Store))
	next, err := rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	defer func() { assert.NoError(t, next.Close(w.ctx)) }()
	select {
	case <-w.cluster.Done():
	case <-w.ctx.Done():
		require.Fail(t, "the first manager goes on")
	}
	var replaced *rebalance.ReplacedError
	require.ErrorAs(t, w.cluster.Err(), &replaced)
	w.cluster = next
	require.NoError(t, next.Adopt(w.ctx, "orders"))
	report, err := next.Janitor(w.ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	w.requireAll(written)
}

// Somebody puts an old copy of the store in the place of the present one. Agents refuse the manager on it, until an operator says that it
// is to lead.
func TestAnOldCopyOfTheStoreLeadsOnlyOnDemand(t *testing.T) {
	long.Only(t)
	a := agents{}
	var config rebalance.Config
	w := newWorld(t, 2, 2, orders, noFault, a.beside(t), func(c *rebalance.Config) { config = *c })
	written := w.write(50, "")
	old := store.NewMemory()
	entries, err := config.Store.List(w.ctx, "")
	require.NoError(t, err)
	for _, entry := range entries {
		_, err := old.CompareAndSet(w.ctx, entry.Key, entry.Value, 0)
		require.NoError(t, err)
	}
	require.NoError(t, w.cluster.Close(w.ctx))
	next, err := rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	_, err = next.Janitor(w.ctx) // by then the agents follow it
	require.NoError(t, err)
	require.NoError(t, next.Close(w.ctx))

	config.Store = old
	stale, err := rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	select {
	case <-stale.Done():
	case <-w.ctx.Done():
		require.Fail(t, "it leads")
	}
	require.ErrorAs(t, stale.Err(), new(*rebalance.ReplacedError))
	require.NoError(t, stale.Close(w.ctx))

	config.Supersede = true
	w.cluster, err = rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	defer func() { assert.NoError(t, w.cluster.Close(w.ctx)) }()
	require.NoError(t, w.cluster.Adopt(w.ctx, "orders"))
	report, err := w.cluster.Janitor(w.ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	w.requireAll(written)
}

// Clients and the other nodes go to a node's address, the manager only to its agent.
func TestAnAddressLeadsToTheEngineOfTheAgent(t *testing.T) {
	long.Only(t)
	a := agents{}
	w := newWorld(t, 4, 2, orders, noFault, a.beside(t))
	n1, n2 := w.cluster.Nodes()[1], w.node("n2")
	n2.Agent = a.start(t, n2)
	n2.Addr = w.node("n3").Addr
	var another *rebalance.AnotherEngineError
	require.ErrorAs(t, w.cluster.AddNode(w.ctx, n2), &another)
	require.ErrorAs(t, w.cluster.EditNode(w.ctx, "n1", rebalance.NodeEdit{Addr: n2.Addr}), &another)
	assert.Equal(t, "its agent is connected to a different KV engine", another.Why)
	require.Error(t, w.cluster.EditNode(w.ctx, "n1", rebalance.NodeEdit{Addr: "127.0.0.1:1"}), "nobody is there")
	assert.Equal(t, n1, w.cluster.Nodes()[1])
	n2.Addr = w.node("n2").Addr
	require.NoError(t, w.cluster.AddNode(w.ctx, n2))
}

// The next manager's configuration has no agents any more: it replicates itself, and those that still run let go.
func TestAManagerTakesAllNodesBackFromTheirAgents(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		var config rebalance.Config
		w := newWorld(t, 2, 2, orders, noFault, a.beside(t), func(c *rebalance.Config) { config = *c })
		written := w.write(50, "")
		require.NoError(t, w.cluster.Close(w.ctx))
		config.Nodes = slices.Clone(config.Nodes)
		for i := range config.Nodes {
			config.Nodes[i].Agent = ""
		}
		config.Credentials = admin
		next, err := rebalance.Open(w.ctx, config)
		require.NoError(t, err)
		defer func() { assert.NoError(t, next.Close(w.ctx)) }()
		w.cluster = next
		report, err := next.Janitor(w.ctx)
		require.NoError(t, err)
		require.NoError(t, report.Problem())
		w.requireAll(written)
		w.requireClean()
		for node, agent := range a {
			require.Eventually(t, func() bool { return agent.Status().Cluster == "" }, 10*time.Second, 10*time.Millisecond, node)
		}
	})
}

// A node whose agent has ended goes back to the manager.
func TestANodeLeavesADeadAgent(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 2, 2, orders, noFault, a.beside(t), func(c *rebalance.Config) { c.Credentials = admin })
		written := w.write(50, "")
		require.NoError(t, a["n0"].Close(w.ctx))
		require.NoError(t, w.cluster.EditNode(w.ctx, "n0", rebalance.NodeEdit{Agent: new("")}))
		report, err := w.cluster.Janitor(w.ctx)
		require.NoError(t, err)
		require.NoError(t, report.Problem())
		w.requireAll(written)
	})
}
