package nodeagent

import (
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
)

// newWatch returns a health monitor that detects when a node that this node replicates from stops
// responding. Without it, the connections to such a node would look alive for minutes. The monitor
// is idle while the agent has a manager, because a manager reports unresponsive nodes itself.
func (h *Host) newWatch() *health.Monitor {
	return health.New(health.Options{
		Nodes: func() []string {
			if current := h.server.Load(); current == nil || current.HasLeader() {
				return nil
			}
			return append(slices.Sorted(maps.Keys(h.pool.Heard())), h.Node)
		},
		Buckets: func(string) []string { return nil },
		Heard:   h.pool.Heard,
		Connect: health.Connector(h.nodes.find, frozen, nil), Frozen: frozen, Silent: silent, Changed: h.handleNodeChanged, Log: h.Log,
	})
}

func silent(n health.Node) error {
	return fmt.Errorf("node %s is unresponsive (%s)", n.Name, n.Problem)
}

func (h *Host) handleNodeChanged(change health.Change) {
	switch {
	case change.After.Gone():
		h.pool.Silent(change.After.Name, silent(change.After))
	case change.Before.State == cluster.NodeDown:
		h.connections.Returned(change.After.Name)
		h.pool.Returned(change.After.Name)
	}
}
