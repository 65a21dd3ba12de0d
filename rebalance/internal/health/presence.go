package health

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Silent reports whether a node can't be expected to answer, although connections to it may still be open. Requests to nodes that are down for other
// reasons fail immediately.
func (n Node) Silent() bool {
	return n.State == cluster.NodeDown && Trouble{Problem: n.Problem}.silent()
}

// Gone reports whether the node serves no connections at all. Nodes that are down for other reasons may still serve existing connections.
func (n Node) Gone() bool {
	return n.Silent() || n.State == cluster.NodeDown && n.Problem == cluster.NodeRefused
}

// Starting reports whether the node is about to serve its buckets.
func (n Node) Starting() bool {
	return n.State == cluster.NodeDown && (n.Problem == cluster.NodeWarmingUp || n.Problem == cluster.NodeNoBucket)
}

// patience is a context that ends when its node stops responding.
type patience struct {
	context.Context
	end context.CancelCauseFunc
}

// While returns a context for a request to a node. It ends, with the error from [Options].Silent, as soon as the node counts as silent,
// which may be immediately.
func (m *Monitor) While(ctx context.Context, node string) (context.Context, context.CancelFunc) {
	answering := m.patienceWith(node)
	ctx, cancel := context.WithCancelCause(ctx)
	giveUp := func() { cancel(context.Cause(answering)) }
	if answering.Err() != nil {
		giveUp()
	}
	stop := context.AfterFunc(answering, giveUp)
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

func (m *Monitor) patienceWith(node string) patience {
	m.mu.Lock()
	defer m.mu.Unlock()
	p, known := m.patience[node]
	if !known {
		p.Context, p.end = context.WithCancelCause(context.Background())
		m.patience[node] = p
		if is := m.known[node]; is.Silent() { // it became silent before the first request
			p.end(m.Silent(is))
		}
	}
	return p
}

// noteSilence ends the requests to a node that has become silent. Requests after its return get a new context. m.mu must be held.
func (m *Monitor) noteSilence(n Node) {
	p, waited := m.patience[n.Name]
	switch {
	case !waited:
	case n.Silent():
		p.end(m.Silent(n))
	case p.Err() != nil:
		delete(m.patience, n.Name)
	}
}
