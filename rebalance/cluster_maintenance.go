package rebalance

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// maxMaintenance is longer than any real maintenance takes, and short enough for a forgotten one to be noticed.
const maxMaintenance = 7 * 24 * time.Hour

// StartMaintenance opens a maintenance window, which suspends all automatic work for the given time: automatic runs of the
// janitor, retries of failed rebalances, compactions, and recreating buckets on nodes that have lost them. Work that has begun is
// finished, and replication continues. Afterwards, the suspended work resumes. A second call changes when the window ends.
//
// Operations that you request explicitly work as usual. A rebalance or failover still makes the repairs that it needs before it starts and after it
// ends.
//
// A KV engine that is restarted during maintenance serves no clients until the maintenance is over, or until [Cluster.Janitor] is
// called.
//
// Maintenance survives a restart of the manager. The reason can also be passed in ctx: see [WithOrigin].
func (c *Cluster) StartMaintenance(ctx context.Context, length time.Duration, reason string) (Maintenance, error) {
	if length <= 0 || length > maxMaintenance {
		return Maintenance{}, fmt.Errorf("rebalance: the maintenance window is %v, must be more than 0 and at most %v", length, maxMaintenance)
	}
	origin, now := cluster.OriginOf(ctx, "", reason), time.Now().UTC().Round(0)
	next := Maintenance{Since: now, Until: now.Add(length), Who: origin.Who, Reason: origin.Reason}
	if running := c.maintenance.Now(); running != nil {
		next.Since = running.Since
	}
	return next, c.do(ctx, func(ctx context.Context) error { return c.setMaintenance(ctx, next) })
}

// EndMaintenance ends the maintenance window early. It is not an error if no window is open.
func (c *Cluster) EndMaintenance(ctx context.Context) error {
	return c.do(ctx, func(ctx context.Context) error {
		if !c.maintenance.On() {
			return nil
		}
		return c.setMaintenance(ctx, Maintenance{})
	})
}

func (c *Cluster) setMaintenance(ctx context.Context, next Maintenance) error {
	if err := c.maintenance.Save(ctx, next); err != nil {
		return err
	}
	return c.control.MaintenanceChanged(ctx)
}

// Maintenance returns the current maintenance window, or nil if there is none.
func (c *Cluster) Maintenance() *Maintenance { return deep.Copy(c.maintenance.Now()) }
