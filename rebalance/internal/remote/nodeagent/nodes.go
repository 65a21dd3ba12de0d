package nodeagent

import (
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// nodes has the addresses of all nodes' engines: our own node's from the configuration, the others from the manager.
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
