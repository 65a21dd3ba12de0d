package orchestrator

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// rebuildRoomTimeout is how long the check for free memory and disk space may delay an
// operator's rebuild.
const rebuildRoomTimeout = 5 * time.Second

// rebuild starts a rebuild that an operator has asked for.
func (c *Control) rebuild(ctx context.Context, request cluster.Request) (*Run, error) {
	order := rebalancer.Order{Kind: rebalancer.RequestedRebuild, Request: request, Rebuild: planner.RebuildAll}
	order.Avoid.Leaving = c.Members.Latest().Healing.Leaving.Emptying()
	order.Warning = c.Planner.EngineWarning()
	if request.Force {
		return c.Begin(ctx, order)
	}
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	if len(request.Buckets) > 0 {
		docs = slices.DeleteFunc(docs, func(doc store.BucketDoc) bool { return !slices.Contains(request.Buckets, doc.Name) })
	}
	checking, cancel := context.WithTimeout(ctx, rebuildRoomTimeout)
	defer cancel()
	// As for any rebalance, only refuse the request if a node certainly lacks memory or disk space.
	// Ignore other errors, such as a timeout: the rebuild itself reports nodes that don't answer.
	if err := c.Planner.CheckRebuildRoom(checking, docs, order.Rebuild, order.Avoid); errors.As(err, new(*cluster.NoRoomError)) {
		return nil, err
	}
	return c.Begin(ctx, order)
}

// HasAddedBack reports whether an active member that isn't one of the bucket's servers may still
// have old copies of it, as when a node has been added back after a failover.
func (c *Control) HasAddedBack(ctx context.Context, doc store.BucketDoc) bool {
	return c.Planner.HasReturning(ctx, doc, settings.NamesOf(c.Members.Active()))
}
