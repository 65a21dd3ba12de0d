package serve

import (
	"context"
	"net/http"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/page"
)

// newLive returns the source of live updates for the manager's web page. It may only be called once
// m.cluster is set.
func (m *Manager) newLive() *page.Live {
	return page.NewLive(page.Source{
		Status:       func(ctx context.Context) (client.Status, error) { return m.status(ctx, nil) },
		Tree:         func(ctx context.Context) (client.Process, error) { return m.tree(ctx, nil) },
		Map:          m.cluster.Map,
		Replications: m.cluster.ReplicationStates,
		EventLog:     m.cluster.EventLog,
	})
}

// streamLive streams live updates to the web page in a browser. A stream over TCP ends when the
// manager reloads its tokens, so that the browser has to authenticate again.
func (m *Manager) streamLive(w http.ResponseWriter, r *http.Request) {
	c := callerOf(r.Context())
	m.live.Stream(w, r, page.Viewer{
		Name: c.who, Admin: c.role == admin, Allowed: func() bool { return c.tokens == nil || c.tokens == m.access.Load() },
	})
}
