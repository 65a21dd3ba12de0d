package healing

import (
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file carries out the failovers that [Service.Reconcile] needs. As in an automatic failover,
// each bucket is decided separately. A bucket in which the failover would lose data is skipped: it
// keeps the nodes in its map, and waits for them to come back. The failover goes ahead in the other
// buckets.

// failOverForGoal carries out a failover for [Service.Reconcile]. If the failover is refused as
// unsafe, it goes ahead in just those buckets that would lose no data. The refusal is still
// returned, so that the operator can decide to override it.
func (s *Service) failOverForGoal(ctx context.Context, next *step) error {
	report, refusal := s.NodeAdmin.Failover(ctx, cluster.FailoverRequest{Nodes: next.nodes})
	switch {
	case refusal == nil:
		return report.Err
	case consentFor(failoverStep, refusal) == "":
		return refusal
	}
	// Do a dry run first, because starting a failover stops a running rebuild. The rebuild
	// shouldn't be stopped if it then turns out that no bucket can be failed over.
	p, err := s.safePart(ctx, next.basis, next.nodes, true)
	if err == nil && len(p.scope) > 0 {
		_, err = s.Orchestrator.AsFailover(ctx, p.nodes, func(ctx context.Context) (any, error) {
			return nil, s.failOverSafePart(ctx, next)
		})
	}
	return errors.Join(refusal, err)
}

func (s *Service) failOverSafePart(ctx context.Context, next *step) error {
	f, err := s.recheck(ctx, next)
	if err != nil {
		return err
	}
	p, err := s.safePart(ctx, f, next.nodes, false)
	if err != nil || len(p.scope) == 0 {
		return err
	}
	if err := s.findDamage(ctx, f, s.Snapshot()); err != nil {
		return err
	}
	report, err := s.Failovers.Execute(ctx, f.Goal.partialFailover(p.nodes), p.scope, func(h *catalog.Healing) { recordWaiting(h, p, f) })
	if err != nil {
		return err
	}
	return report.Err
}

func (g *goal) partialFailover(nodes []string) catalog.Failover {
	request := cluster.FailoverRequest{Nodes: nodes, Who: g.Origin.Who, Reason: g.Origin.Reason}
	return catalog.Failover{Kind: catalog.PartialFailover, FailoverRequest: request}
}

// safePart plans a partial failover of the given nodes, which covers only the buckets that would
// lose no data.
//
// If forecast is true, this is a dry run. Otherwise safePart also records the state of the copies,
// as required before the failover is carried out: see [failover.Failovers.CheckEach].
func (s *Service) safePart(ctx context.Context, f *facts, nodes []string, forecast bool) (p plan, err error) {
	p.scope = failover.Scope{}
	leaving := map[string][]string{}
	for _, doc := range f.Buckets {
		if needed := lists.Keep(nodes, func(name string) bool { return catalog.Needs(doc, name) }); len(needed) > 0 {
			leaving[doc.Name] = needed
			p.scope[doc.Name] = failover.Part{Nodes: lists.Union(needed, lists.Exclude(f.FailedOver, f.AwaitedBy(doc, f.FailedOver)...))}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	p.waiting, err = s.Failovers.CheckEach(ctx, f.Goal.partialFailover(nodes), p.scope, forecast)
	for _, doc := range f.Buckets {
		if p.waiting[doc.Name] == nil {
			p.nodes = lists.Union(p.nodes, leaving[doc.Name])
		} else {
			delete(p.scope, doc.Name)
		}
	}
	return p, err
}

// recordWaiting records, for each node of a partial failover, which buckets were skipped. These
// buckets wait for the node to come back. The list is stored in [catalog.PendingReturn].Without.
func recordWaiting(h *catalog.Healing, p plan, f *facts) {
	for _, name := range p.nodes {
		switch next := f.nextReturn(name, p); {
		case !slices.Contains(f.FailedOver, name):
			h.SetReturn(next)
		case f.Expects(name):
			// An earlier attempt has already failed the node over in some buckets, so its copies
			// there may be outdated. Those buckets must not start waiting for the node, so never
			// add to next.Without.
			next.Without = lists.Intersect(next.Without, f.Return(name).Without)
			h.SetReturn(next)
		}
	}
}
