package nodeagent

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// stoppingTimeout leaves time for a standby to take over from a manager on the same machine.
const stoppingTimeout = 10 * time.Second

// reportStopping does nothing unless the engine was shut down. In that case it waits until a manager knows, because otherwise a reboot would look like a
// crash, and the node would be failed over early.
func (h *Host) reportStopping(ctx context.Context) {
	if !hoststat.New(h.EngineFolder).Stopping() || h.Status().Cluster == "" { //nolint:contextcheck // Status has its own timeout
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stoppingTimeout)
	defer cancel()
	for range 2 { // a manager that asks again has received the first answer
		select {
		case <-h.reportedStopping:
		case <-ctx.Done():
		}
	}
}
