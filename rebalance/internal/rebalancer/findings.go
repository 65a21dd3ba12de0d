package rebalancer

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A finding records that the copies of a vbucket differ, or that one is unreadable. Package
// findings decides which moves are still safe for such a vbucket. This file applies that decision
// to every kind of rebalance except [KeepCopy], in which an operator has chosen the copy to keep.

// restrict removes the unsafe moves from a target map. A move can be unsafe if the vbucket's copies
// are known to differ or to be unreadable.
//
// An automatic rebalance or a rebuild just skips such moves. A [KeepCopy] makes them anyway,
// because its job is to repair these vbuckets. Any other rebalance fails.
func (w *bucketWork) restrict(ctx context.Context, doc store.BucketDoc, target vbmap.Map) (vbmap.Map, error) {
	if w.order.Kind == KeepCopy {
		return w.fillChosen(ctx, doc, target)
	}
	found, err := w.Findings.Of(ctx, doc)
	if err != nil || len(found.Restricted()) == 0 {
		return target, err
	}
	kept := settings.NamesOf(w.kept)
	allowed, skipped := found.Restrict(doc.Map, target, kept)
	if !w.order.Kind.Automatic() && !w.order.Kind.Rebuilds() {
		leaving := lists.Union(w.order.Graceful, w.order.Remove, lists.Exclude(doc.Servers, kept...))
		w.refusal = w.Planner.CheckFindings(ctx, doc, target, leaving)
		addsReplica := func(c vbmap.Change) bool { return len(c.New.Members()) > len(c.Old.Members()) }
		// The rebalance must fail if w.refusal is set. But delay the failure if the allowed moves
		// would restore missing replicas, unless the rebalance follows a precomputed plan.
		if w.refusal != nil && (w.order.Plan != nil || !slices.ContainsFunc(vbmap.Diff(doc.Map, allowed), addsReplica)) {
			return nil, w.refusal
		}
	}
	for _, vb := range found.Restricted() {
		w.staying = lists.Union(w.staying, allowed[vb].Members(), lists.Intersect(found[vb].Outside(allowed[vb]), doc.Servers))
	}
	if w.inDoubt = skipped; skipped != nil {
		w.Log.With("part", "rebalancer", "bucket", w.name).Warn("moves_skipped", "err", found.Refusal(doc, skipped))
	}
	return allowed, nil
}

// recheckFindings returns an error if a planned move is no longer safe, because the vbucket's
// copies have turned out to differ or to be unreadable in the meantime.
func (w *bucketWork) recheckFindings(plan move.Plan) error {
	if w.order.Kind == KeepCopy || w.Findings.Known(w.name, plan.VB, plan.Old).Allows(plan.Old, plan.New) {
		return nil
	}
	return cluster.ErrCopiesInDoubt
}
