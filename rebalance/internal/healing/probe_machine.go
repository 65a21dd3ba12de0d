package healing

import (
	"cmp"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// probes has a [probe] for each node whose agent is unresponsive, unless enough nodes replicate
// from it to confirm an outage. A probe asks other agents whether they can reach the node's engine.
type probes map[string]*probe

// probe tracks the attempts of other agents to reach a node's engine.
type probe struct {
	running   bool
	witnesses []string
}

// probeOrder asks agents to contact a node's engine. Pass the result to [probe.recordWitnesses].
type probeOrder struct {
	probe  *probe
	node   string
	agents []string
}

// findWitnesses handles the nodes whose agents are unresponsive. Such a node only counts as down if
// other nodes, its witnesses, confirm that they can't reach its engine either. findWitnesses sets
// the witnesses in f, and returns the probes to start, which ask other agents to try the engine.
// Probes take time, so they begin before the node has been silent for long enough to count as down.
func (p *probes) findWitnesses(f *facts) (start []probeOrder) {
	next := probes{}
	for i, n := range f.Nodes {
		if (n.Connected && n.Problem != cluster.NodeNoAgent) || !n.HasAgent {
			continue
		}
		f.Nodes[i].Witnesses = f.replicaWitnesses(n.Name)
		// The nodes that replicate from this node would notice if its engine were alive, so no
		// probe is needed if there are at least two of them. One isn't enough, because the fault
		// may be in that node's own network.
		hasEnoughWitnesses := len(f.Nodes[i].Witnesses) > 1
		if hasEnoughWitnesses || f.Buckets == nil {
			continue
		}
		probe := cmp.Or((*p)[n.Name], new(probe))
		next[n.Name] = probe
		f.Nodes[i].Witnesses = probe.witnesses
		if !probe.running {
			probe.running = true
			start = append(start, probeOrder{probe, n.Name, f.probers(n.Name)})
		}
	}
	*p = next
	return start
}

// probers returns the nodes whose agents can be asked about a node.
func (f *facts) probers(name string) []string {
	return f.names(func(other node) bool { return other.Connected && other.Name != name })
}

// witnessesAmong returns the agents that couldn't reach an engine, if they are more than half of
// those that have answered. That is also when the engine's own agent fences it.
func witnessesAmong(answers map[string]wire.Probed) []string {
	witnesses := lists.Keep(slices.Sorted(maps.Keys(answers)), func(agent string) bool { return answers[agent].Gone })
	if 2*len(witnesses) <= len(answers) {
		return nil
	}
	return witnesses
}

func isSeenServing(answers map[string]wire.Probed) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(answers)), func(a wire.Probed) bool { return a.Serves })
}

// recordWitnesses records the agents that could not reach the engine, and reports whether they
// differ from last time.
func (p *probe) recordWitnesses(witnesses []string) (changed bool) {
	changed = !slices.Equal(p.witnesses, witnesses)
	*p = probe{witnesses: witnesses}
	return changed
}
