package clustertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Agents are the agents of a [World], by node.
type Agents map[string]*rebalance.Agent

// OnMembers starts an agent for each initial member. The manager then gets no password, so it can only work through the agents.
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
	config := rebalance.AgentConfig{
		Node: node.Name, Engine: node.Addr, Listen: "127.0.0.1:0", Credentials: Admin, Log: Log().With("agent", node.Name),
	}
	if network := Network(t); network != nil {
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
