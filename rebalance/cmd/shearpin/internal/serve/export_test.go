package serve

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// Cluster is the managed cluster.
func (m *Manager) Cluster() *rebalance.Cluster { return m.cluster }

// LoadAccess reads tokens and certificate again.
func (m *Manager) LoadAccess(c *config.Config) error { return m.loadAccess(c) }

// MaxRequests bounds concurrent requests.
const MaxRequests = maxRequests

// Routes are the patterns of all paths.
func Routes() (patterns []string) {
	for _, route := range (&Manager{registry: prometheus.NewRegistry()}).routes() {
		patterns = append(patterns, route.pattern)
	}
	return patterns
}

// Ready is closed when all configured buckets exist.
func (m *Manager) Ready() <-chan struct{} { return m.ready }
