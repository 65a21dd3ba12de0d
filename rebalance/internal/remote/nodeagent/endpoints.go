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

// nodes is the agent's address book of engines. The address of its own engine comes from its
// configuration, and the manager supplies all others.
type nodes struct {
	own      string
	engine   func() kv.Endpoint
	endpoint func(node, addr string) kv.Endpoint

	mu    sync.Mutex
	addrs map[string]string
}

// follow replaces the engines' addresses with the list that a manager has sent.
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

func (n *nodes) names() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(maps.Keys(n.addrs))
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

// loadGuard keeps an agent that may have been replaced from interfering with its successor.
//
// An operator can replace a node's engine and agent. If the new engine reuses the address, and the
// old agent keeps running, that agent would disrupt the new engine's replications. So after an
// agent has lost its manager, it opens no replications if its own engine has restarted or been
// replaced since.
//
// An agent that has a manager is safe, because a manager only replaces an agent after that agent's
// session has expired.
type loadGuard struct {
	nodes     *nodes
	hasLeader func() bool

	mu sync.Mutex
	// An engine gives a bucket a new ID each time it loads the bucket, so a new ID reveals a
	// restart or a different engine. The field known is the last ID that the agent saw on its own
	// engine while connected to a manager. The field unknown is true if the current ID differs.
	known   string
	unknown bool
}

var errUnknownLoad = fmt.Errorf("the engine has restarted or been replaced while this agent had no manager: %w",
	mcbp.StatusTemporaryFailure)

// find returns the endpoint of a node's engine, for the replications of one bucket. The endpoint
// refuses DCP connections whenever [loadGuard] suspects that another agent has replaced this one.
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
		// Refuse connections to other nodes' engines too. If a new agent has replaced this one, our
		// connection would make the producer drop the new agent's.
		if g.unknown && !led {
			return errUnknownLoad
		}
		return nil
	}
	return endpoint, ok
}
