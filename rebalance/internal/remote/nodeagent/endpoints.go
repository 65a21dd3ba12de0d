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
// A manager can move a node to a new engine with a new agent. If the old agent keeps running, the
// engine address that it knows may now lead to the new engine, whose replications it would disrupt.
// So an agent without a manager opens no replications if its engine has restarted or been replaced
// since it last had one.
//
// An agent that has a manager is safe, because a manager only moves a node after the old agent's
// session has expired.
type loadGuard struct {
	nodes     *nodes
	hasLeader func() bool

	mu sync.Mutex
	// An engine gives a bucket a new ID each time it loads the bucket, so a change of that ID
	// reveals a restart or a different engine. g.known is the last ID that the agent saw on its own
	// engine while it had a manager. g.unknown is true if the engine now reports a different one.
	known   string
	unknown bool
}

var errUnknownLoad = fmt.Errorf("the engine has restarted or been replaced while this agent had no manager: %w",
	mcbp.StatusTemporaryFailure)

// find returns the endpoint of a node's engine, for the replications of one bucket. It adds a hook
// that refuses DCP connections while this agent may have been replaced: see [loadGuard].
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
