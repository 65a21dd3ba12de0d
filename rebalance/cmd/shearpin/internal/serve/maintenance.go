package serve

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

func (m *Manager) maintenance(context.Context, *http.Request) (client.Maintenance, error) {
	now := m.cluster.Maintenance()
	return client.Maintenance{On: now != nil, Maintenance: now}, nil
}

func (m *Manager) startMaintenance(ctx context.Context, r *http.Request, in client.MaintenanceRequest) (client.Maintenance, error) {
	if in.For <= 0 || in.For.Duration() > longestMaintenance {
		why := fmt.Sprintf("must be more than 0 and at most %.0f", longestMaintenance.Seconds())
		return client.Maintenance{}, &web.FieldError{Field: "for_s", Value: float64(in.For), Why: why}
	}
	if _, err := m.cluster.StartMaintenance(ctx, in.For.Duration(), ""); err != nil {
		return client.Maintenance{}, err
	}
	return m.maintenance(ctx, r)
}

// longestMaintenance is the longest maintenance window, the same limit that the cluster enforces.
const longestMaintenance = 7 * 24 * time.Hour

func (m *Manager) endMaintenance(ctx context.Context, r *http.Request) (client.Maintenance, error) {
	if err := m.cluster.EndMaintenance(ctx); err != nil {
		return client.Maintenance{}, err
	}
	return m.maintenance(ctx, r)
}
