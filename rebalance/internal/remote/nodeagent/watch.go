package nodeagent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// newWatch returns a monitor for the nodes that this one replicates from, which only works while no manager leads. If such a node freezes
// or loses its network, its connections would otherwise look alive for minutes.
func (h *Host) newWatch() *health.Monitor {
	return health.New(health.Options{
		Nodes: func() []string {
			if now := h.server.Load(); now == nil || now.Led() {
				return nil
			}
			return append(slices.Sorted(maps.Keys(h.pool.Heard())), h.Node)
		},
		Buckets: func(string) []string { return nil },
		Heard:   func() map[string]time.Time { return h.pool.Heard() },
		Connect: health.Connector(h.nodes.find, frozen, nil), Frozen: frozen, Silent: silent, Changed: h.nodeChanged, Log: h.Log,
	})
}

func silent(n health.Node) error { return fmt.Errorf("node %s is silent (%s)", n.Name, n.Problem) }

func (h *Host) nodeChanged(is health.Change) {
	switch {
	case is.After.Gone():
		h.pool.Silent(is.After.Name, silent(is.After))
	case is.Before.State == cluster.NodeDown:
		h.connections.Returned(is.After.Name)
		h.pool.Returned(is.After.Name)
	}
}

// probeTimeout is how long another node's engine may take to accept a login.
const probeTimeout = 2 * time.Second

// probe answers a [wire.ProbeRequest]. It only tries members of the cluster.
func (h *Host) probe(ctx context.Context, _ string, args json.RawMessage) (any, error) {
	var asked wire.Probe
	if err := unmarshal(args, &asked); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	connection, err := health.Connector(h.nodes.find, probeTimeout, nil)(ctx, asked.Node)
	if err == nil {
		return wire.Probed{}, connection.Close()
	} else if errors.Is(err, resolve.ErrUnresolved) { // without an address, this agent can't tell whether the engine is up
		return nil, err
	}
	return wire.Probed{Gone: health.Node{State: cluster.NodeDown, Problem: health.Diagnose(err).Problem}.Gone()}, nil
}
