package remote

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// directory is the process that keeps one [connection] process running for every node that has an
// agent. It starts and stops them as agents are added and removed.
type directory struct {
	actors.Base
	agents *Agents
	// connected has the agents with a connection, by node.
	connected map[string]*peer
	// While a goroutine is starting and stopping connection processes, d.working is true. A change
	// to the agents during that time sets d.again, which repeats the work afterwards.
	working, again bool
}

// The messages of a directory.
type (
	peersChanged  struct{}
	peersFollowed struct{ connected map[string]*peer }
)

// connect tells the [directory] process that the set of agents, or their addresses, may have
// changed. That process then starts and ends connections as needed.
func (ag *Agents) connect() {
	ag.System.Whereis(supervisorName + "/" + directoryName).Send(peersChanged{})
}

func (d *directory) Init(c *actors.Context) error {
	c.Continue(peersChanged{})
	return nil
}

func (d *directory) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case peersChanged:
		d.again = d.working
		if d.working {
			return nil
		}
		d.working = true
		before := d.connected
		c.Go(func(ctx context.Context) any { return peersFollowed{d.agents.follow(ctx, before)} })
	case peersFollowed:
		d.connected, d.working = m.connected, false
		if d.again {
			c.Continue(peersChanged{})
		}
	default:
		return d.Base.HandleInfo(c, msg)
	}
	return nil
}

// connectionName returns the name of the [connection] process for a node's agent.
func connectionName(node string) string { return "agent of " + node }

// follow starts a [connection] process for each new agent, and stops those of the nodes that no
// longer have an agent. It is given the agents that had such a process before, and returns those
// that have one now.
func (ag *Agents) follow(ctx context.Context, before map[string]*peer) map[string]*peer {
	now := map[string]*peer{}
	for _, p := range ag.all() {
		addr, ok := ag.Options.Peer(p.node)
		if !ok {
			ag.forget(ctx, p)
			continue
		}
		now[p.node] = p
		if before[p.node] == p {
			p.redial(addr)
			continue
		}
		_, err := supervisor.StartChild(ctx, ag.System.Whereis(supervisorName), supervisor.Worker(connectionName(p.node),
			func() actors.Process { return &connection{peer: p} }, actors.WithKind("connection")))
		var running *supervisor.AlreadyStartedError
		if err != nil && !errors.As(err, &running) {
			delete(now, p.node)
			ag.Log.Warn("agent_not_followed", "part", "agents", "node", p.node, "err", err)
		}
	}
	return now
}

// forget ends all processes and requests for a node's agent. The agent itself keeps running.
func (ag *Agents) forget(ctx context.Context, p *peer) {
	if ag.endChild(ctx, connectionName(p.node)) != nil {
		return // the client is shutting down
	}
	p.detach()
	for _, bucket := range p.wantedBuckets() {
		if ag.endChild(ctx, processName(bucket, p.node)) != nil {
			return
		}
	}
	ag.mu.Lock()
	defer ag.mu.Unlock()
	delete(ag.peers, p.node)
}
