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

// loadGuard keeps an agent that has no manager from connecting to an engine that it doesn't know.
// The agent's node may have been moved to another engine and agent, and the engine address that
// this agent uses may now lead to the new engine. An agent that has a manager needs no such guard,
// because managers only move a node once the old agent's session has expired.
type loadGuard struct {
	nodes     *nodes
	hasLeader func() bool

	mu sync.Mutex
	// The field known is the incarnation of the bucket that the agent last connected to while it
	// had a manager. The field unknown means that the agent has since found a different
	// incarnation.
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
		// This also refuses connections to producers, because a producer would drop the new agent's
		// connection in favour of ours.
		if g.unknown && !led {
			return errUnknownLoad
		}
		return nil
	}
	return endpoint, ok
}
