package nodeagent

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// nodes has the addresses of all nodes' engines: our own node's from the configuration, the others
// from the manager.
type nodes struct {
	own      string
	engine   func() kv.Endpoint
	endpoint func(node, addr string) kv.Endpoint

	mu    sync.Mutex
	addrs map[string]string
}

// follow replaces the addresses with those from a manager.
func (n *nodes) follow(d wire.Directory) {
	addrs := make(map[string]string, len(d.Nodes))
	for _, node := range d.Nodes {
		addrs[node.Name] = node.Addr
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.addrs = addrs
}

func (n *nodes) all() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(maps.Values(n.addrs))
}

// find looks up a node's endpoint for [dcp.Options].
func (n *nodes) find(node string) (endpoint kv.Endpoint, ok bool) {
	if node == n.own {
		return n.engine(), true
	}
	n.mu.Lock()
	addr, ok := n.addrs[node]
	n.mu.Unlock()
	if !ok {
		return kv.Endpoint{}, false
	}
	return n.endpoint(node, addr), true
}

// loadGuard keeps an agent that has no manager from connecting to an engine that has restarted, or
// been replaced, since the agent last had a manager.
//
// The danger is that a manager has moved the node to a new engine with a new agent, and that the
// engine address which this old agent uses now leads to the new engine. The old agent would then
// interfere with the new agent's replications.
//
// An agent that has a manager needs no such guard, because managers only move a node once the old
// agent's session has expired.
type loadGuard struct {
	nodes     *nodes
	hasLeader func() bool

	mu sync.Mutex
	// The engine gives a bucket a new ID each time it loads the bucket. The field known is the ID
	// that the agent saw when it last connected to its own engine while it had a manager. The field
	// unknown means that the agent's latest connection to that engine has found a different ID.
	known   string
	unknown bool
}

var errUnknownLoad = fmt.Errorf("the engine has restarted or been replaced while this agent had no manager: %w",
	mcbp.StatusTemporaryFailure)

// find is [nodes.find] for the replications of one bucket.
func (g *loadGuard) find(node string) (kv.Endpoint, bool) {
	endpoint, ok := g.nodes.find(node)
	endpoint.BeforeDCP = func(load string) error {
		led := g.hasLeader()
		g.mu.Lock()
		defer g.mu.Unlock()
		if node == g.nodes.own {
			if led {
				g.known = load
			}
			g.unknown = load != g.known
		}
		// Refuse connections to the other nodes too, and not just those to our own engine. If a new
		// agent has replaced this one, a producer would drop that agent's connection in favour of
		// ours.
		if g.unknown && !led {
			return errUnknownLoad
		}
		return nil
	}
	return endpoint, ok
}
