package healing

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file asks other nodes about a node whose agent doesn't answer. Such a node may still be
// serving, and its agent only fences it if most of the others can't reach it.

const (
	// probeTimeout is how long the other nodes' agents have to answer.
	probeTimeout = 3 * time.Second
	// lastProbeTimeout is how long the engine has to answer the probe just before its failover.
	// It adds to the outage if the machine is off.
	lastProbeTimeout = time.Second
)

// probe asks agents to contact a node's engine, and returns the answers by agent.
func (s *Service) probe(ctx context.Context, question wire.Probe, agents []string) map[string]wire.Probed {
	answers, failed := engineconn.Each(agents, func(agent string) (wire.Probed, error) {
		return workercmd.WithTimeout(ctx, probeTimeout, func(ctx context.Context) (wire.Probed, error) {
			return s.Agents.Probe(ctx, agent, question)
		})
	})
	if len(answers) == 0 {
		s.Log.With("part", Name).Debug("no_witness", "node", question.Node, "err", failed)
	}
	return answers
}

// probeAgain is the last check before a failover. The nodes' health may be seconds old, and a node
// that is back by now has writes that its replicas lack.
func (s *Service) probeAgain(ctx context.Context, f *facts, p plan) error {
	unreachable := slices.DeleteFunc(f.names(node.isUnreachable), func(name string) bool {
		return !slices.Contains(p.nodes, name) || slices.Contains(f.Unfinished, name)
	})
	_, refused := engineconn.Each(unreachable, func(name string) (any, error) {
		answers := s.probe(ctx, wire.Probe{Node: name, Timeout: lastProbeTimeout, Buckets: p.buckets()}, f.probers(name))
		switch {
		case len(answers) == 0:
			return nil, refuse(cluster.RefusedOther, "no other node's agent has confirmed that %s can't be reached", name)
		case witnessesAmong(answers) != nil:
			return nil, nil
		case isSeenServing(answers):
			return nil, refuse(cluster.RefusedOther, "the other nodes can reach %s, and clients may be using it", name)
		}
		// The engine is back, but is fenced or has restarted. It only serves again if its agent is
		// back too. So give the agent time, before the caller looks at the node's health once more.
		for end := time.Now().Add(f.Frozen); s.Health.Node(name).Silent() && time.Now().Before(end); {
			if !timing.Sleep(ctx, 100*time.Millisecond) {
				return nil, context.Cause(ctx)
			}
		}
		return nil, nil
	})
	for _, name := range unreachable {
		if refused[name] != nil {
			return refused[name]
		}
	}
	return nil
}
