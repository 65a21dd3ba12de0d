//go:build long

package sim

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// startAgent starts a node's agent, again at the same address.
func (w *world) startAgent(n *simNode) {
	n.agentAddr, n.metrics = n.name+":11299", prometheus.NewRegistry()
	agent, err := rebalance.OpenAgent(context.Background(), rebalance.AgentConfig{
		Node: n.name, Engine: n.addr(), Listener: w.net.Listen(n.agentAddr), Dial: w.net.Dialer(n.agentName()),
		State: filepath.Join(w.state, n.name+".state"), Log: w.log.With("agent", n.name), Metrics: n.metrics,
	})
	require.NoError(w.t, err)
	n.agent = agent
}

// agentName is the name under which a node's agent connects.
func (n *simNode) agentName() string { return "agent-" + n.name }

// killAgent ends an agent that has lost all of its connections.
func (w *world) killAgent(n *simNode) {
	for _, way := range w.waysOfAgent(n) {
		w.net.Forbid(way[0], way[1], true)
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), bound)
	defer cancel()
	require.NoError(w.t, n.agent.Close(ctx), "an agent does not end")
	for _, way := range w.waysOfAgent(n) {
		w.net.Forbid(way[0], way[1], false)
	}
}

func (w *world) waysOfAgent(n *simNode) [][2]string {
	ways := [][2]string{{w.manager(), n.agentAddr}}
	for _, other := range w.nodes {
		ways = append(ways, [2]string{n.agentName(), other.addr()})
	}
	return ways
}

// waysTo returns the routes that carry a node's commands and its outgoing data.
func (w *world) waysTo(n *simNode) [][2]string {
	if n.agent == nil {
		return [][2]string{{w.manager(), n.addr()}}
	}
	ways := [][2]string{{w.manager(), n.agentAddr}}
	for _, other := range w.nodes {
		ways = append(ways, [2]string{other.agentName(), n.addr()})
	}
	return ways
}

// member is how the manager knows a node.
func (n *simNode) member() rebalance.Node {
	return rebalance.Node{Name: n.name, Addr: n.addr(), Agent: n.agentAddr}
}

func TestSimulationsWithAgents(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	if *only != 0 {
		simulate(t, *only, true)
		return
	}
	for seed := range uint64(max(1, *sims/4)) {
		simulate(t, seeds.First()+seed, true)
	}
}

// metric adds up the values of a metric over all agents, and says how many there are.
func (w *world) metric(name string) (sum float64, count int) {
	for _, n := range w.nodes {
		families, err := n.metrics.Gather()
		require.NoError(w.t, err)
		for _, family := range families {
			if family.GetName() != name {
				continue
			}
			for _, one := range family.GetMetric() {
				sum += one.GetGauge().GetValue() + one.GetCounter().GetValue()
				count++
			}
		}
	}
	return sum, count
}

// down counts the replications that are not up.
func (w *world) down() int {
	up, all := w.metric("shearpin_replication_link_up")
	require.NotZero(w.t, all)
	return all - int(up)
}

func (w *world) restarts() int {
	restarts, _ := w.metric("shearpin_replication_restarts_total")
	return int(restarts)
}

// The agents have no manager for a long time. Replication continues anyway, and broken streams are
// restored.
func TestAgentsKeepReplicatingWithoutManager(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, true)
		const away = 10 * time.Minute
		w.rest = 5 * time.Second
		w.startWriters()
		w.elapse(10 * time.Second)
		require.Zero(t, w.down())
		before := w.restarts()

		w.stopLostManager()
		actortest.Elapse(away)
		assert.Equal(t, before, w.restarts())
		silence, agents := w.metric("shearpin_agent_manager_silence_seconds")
		assert.InDelta(t, away.Seconds(), silence/float64(agents), 10)

		from, to := w.nodes[0], w.nodes[1]
		w.net.Reset(to.agentName(), from.addr())
		actortest.Elapse(10 * time.Second)
		assert.Zero(t, w.down(), "a connection that broke is back")
		broken := w.restarts()
		assert.Greater(t, broken, before)
		w.net.Lose(to.agentName(), from.addr())
		actortest.Elapse(10 * time.Second)
		assert.Zero(t, w.down(), "so is one over which nothing arrives any more")
		assert.Greater(t, w.restarts(), broken)

		before = w.restarts()
		w.open()
		w.settle()
		assert.Equal(t, before, w.restarts(), "the next manager finds what is there")
		w.end()
	})
}
