package clustertest

import (
	"testing"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// Agents are the agents of a [World], by node.
type Agents map[string]*rebalance.Agent

// OnMembers starts an agent for each initial member. The manager then gets no password, so it can
// only work through the agents.
func (a Agents) OnMembers(t *testing.T) Option {
	return func(c *rebalance.Config) {
		for i := range c.Nodes {
			c.Nodes[i].Agent = a.Start(t, c.Nodes[i])
		}
		c.Credentials, c.Store = kv.Credentials{}, store.NewMemory()
	}
}

// Start starts an agent for a node, and returns the agent's address.
func (a Agents) Start(t *testing.T, node rebalance.Node, options ...func(*rebalance.AgentConfig)) string {
	t.Helper()
	agent := testbed.For(t).StartAgent(node, node.Name, func(c *rebalance.AgentConfig) {
		c.Credentials = Admin
		c.Log = Log().With("agent", node.Name)
		c.Dial = Dialer(t, "agent-"+node.Name)
		if Network(t) == nil {
			c.Listen, c.Listener = "127.0.0.1:0", nil
		}
		for _, option := range options {
			option(c)
		}
	})
	a[node.Name] = agent
	return agent.Addr()
}
