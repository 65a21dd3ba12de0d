// Package nodeadmin adds, edits, fails over, adds back and removes nodes. It checks each request,
// and asks the orchestrator for a turn to carry it out.
package nodeadmin

import (
	"context"
	"log/slog"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
)

// Admin handles the requests that change the cluster's members. All its exported fields must be
// set.
type Admin struct {
	Orchestrator *orchestrator.Control
	System       *actors.System
	Log          *slog.Logger
	Members      *catalog.Members
	Buckets      *catalog.Buckets

	Workers      *nodes.Workers
	Creator      *nodes.Creator
	Demoter      *nodes.Demoter
	Warmups      *nodes.Warmups
	Engines      *nodes.Engines
	Unknown      *nodes.UnknownBuckets
	Router       *nodes.Router
	Agents       *remote.Agents
	Health       *health.Monitor
	Retirer      *nodes.Retirer
	Guard        *nodes.Guard
	Leadership   *nodes.Leadership
	NodeStatuses func() []cluster.NodeStatus

	Rebalances *rebalancer.Parts
	Planner    *planner.Planner
	Janitor    *janitor.Janitor
	Standalone *janitor.Standalone
	Repairer   *repair.Repairer
	Failovers  *failover.Failovers
	Publisher  *publish.Publisher

	// additions has a lock for each node that is being added.
	additions enginecmd.KeyedLock
}

// inTurn calls work in the given sort of turn, and returns its result.
func inTurn[T any](
	ctx context.Context, turn func(context.Context, func(context.Context) error) error, work func(context.Context) (T, error),
) (T, error) {
	var result T
	err := turn(ctx, func(ctx context.Context) (err error) {
		result, err = work(ctx)
		return err
	})
	if err != nil { // the work may still be running, so its result must not be read
		return *new(T), err
	}
	return result, nil
}
