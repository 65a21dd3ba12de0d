package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file checks an operator's request for a rebalance, before the request gets its turn.

// Rebalance implements Cluster.Rebalance.
func (c *Control) Rebalance(ctx context.Context, request cluster.Request) (*Run, error) {
	return c.CheckAndStart(ctx, rebalancer.Order{Kind: rebalancer.Rebalance, Request: request})
}

// CheckAndStart starts a rebalance, after the checks for an operator's request.
func (c *Control) CheckAndStart(ctx context.Context, order rebalancer.Order) (*Run, error) {
	request, err := c.checkRequest(order.Request)
	if err != nil {
		return nil, err
	}
	if request.Plan != nil {
		if err := c.Planner.Check(ctx, request.Plan); err != nil {
			return nil, err
		}
	}
	if _, err := c.Members.TargetNodes(request.Keep); err != nil {
		return nil, err
	}
	if len(request.Buckets) > 0 {
		if _, err := c.Buckets.Choose(ctx, request.Buckets); err != nil {
			return nil, err
		}
	}
	if err := c.RefuseWaiting(ctx, request); err != nil {
		return nil, err
	}
	if err := c.Unknown.CheckRemoval(ctx, request.Remove...); err != nil {
		return nil, err
	}
	if err := c.CheckYielding(ctx); err != nil {
		return nil, err
	}
	if request.RebuildOnly {
		return c.rebuild(ctx, request)
	}
	// Ignore other errors, such as a store that can't be read just now. The rebalancer repeats this
	// check for each bucket, and reports any error then.
	if err := c.checkExpiry(ctx, request); errors.Is(err, cluster.ErrExpiryNotConfirmed) {
		return nil, err
	}
	order.RefusesExpiry = !request.AllowExpiry
	if err := c.Planner.CheckRoom(ctx, request); err != nil {
		return nil, err
	}
	order.Request = request
	order.Warning = c.Planner.RebalanceWarning(ctx, request)
	return c.Begin(ctx, order)
}

// checkRequest refuses a request that contradicts itself, and fills in Keep if the request only
// says which nodes to remove.
func (c *Control) checkRequest(request cluster.Request) (cluster.Request, error) {
	if err := planner.CheckRequest(request); err != nil || len(request.Remove) == 0 || len(request.Keep) > 0 {
		return request, err
	}
	if _, err := c.Members.Named(request.Remove); err != nil {
		return request, err
	}
	if request.Keep = lists.Exclude(settings.NamesOf(c.Members.Active()), request.Remove...); len(request.Keep) == 0 {
		return request, fmt.Errorf("rebalance: Request.Remove: %w", cluster.ErrNoNodesLeft)
	}
	return request, nil
}

// Plan implements Cluster.Plan.
func (c *Control) Plan(ctx context.Context, request cluster.Request) (*cluster.Plan, error) {
	request, err := c.checkRequest(request)
	if err != nil {
		return nil, err
	}
	if request.RebuildOnly {
		return nil, errors.New("rebalance: a request with RebuildOnly can't be planned")
	}
	if request.Plan != nil {
		return request.Plan, c.Planner.Check(ctx, request.Plan)
	}
	if err := c.CheckIdle(ctx); err != nil {
		return nil, err
	}
	return c.Planner.Make(ctx, request)
}

// RefuseWaiting refuses to rebalance a bucket that is waiting for a failed-over node to return, for
// example because the failover skipped that bucket. A rebalance would either fail, or remove the
// bucket's data from the node.
func (c *Control) RefuseWaiting(ctx context.Context, request cluster.Request) error {
	if len(c.Members.FailedOver()) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.Limits.Apply)
	defer cancel()
	if request.Plan != nil {
		request.Buckets = planner.BucketNames(request.Plan)
	}
	docs, err := c.Buckets.List(ctx)
	for _, doc := range docs {
		awaited := c.Members.AwaitedBy(doc)
		if len(request.Buckets) > 0 && !slices.Contains(request.Buckets, doc.Name) {
			awaited = lists.Intersect(awaited, request.Remove)
		}
		if len(awaited) > 0 {
			return fmt.Errorf("bucket %q still has copies on %s: %w",
				doc.Name, awaited[0], &cluster.NotActiveError{Node: awaited[0], Membership: cluster.FailedOver})
		}
	}
	return err
}

// expiryCheckTimeout is the timeout of [Control.checkExpiry], which reads the store. It is short,
// so that a store that hangs doesn't delay the start of a rebalance for long.
const expiryCheckTimeout = time.Second

// checkExpiry refuses a rebalance if the new copies that it builds would expire documents too
// early. The operator can accept that risk by setting AllowExpiry in the request.
func (c *Control) checkExpiry(ctx context.Context, request cluster.Request) error {
	if request.AllowExpiry {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, expiryCheckTimeout)
	defer cancel()
	chosen := request.Buckets
	if request.Plan != nil {
		for _, b := range request.Plan.Buckets {
			chosen = append(chosen, b.Name)
		}
	}
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		if len(chosen) > 0 && !slices.Contains(chosen, doc.Name) {
			continue
		}
		switch shortens, err := c.Creator.ShortensNewCopies(ctx, doc); {
		case err != nil:
			return err
		case shortens:
			return fmt.Errorf("rebalance of %q: %w", doc.Name, rebalancer.ExpiryRefusal(doc.Name))
		}
	}
	return nil
}
