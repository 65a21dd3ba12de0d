package rebalancer

import (
	"context"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// A rebalance handles one bucket at a time, and each can take hours. A bucket that is waiting for
// its turn may have too few replicas for durable writes. If the rebalance brings back a former
// server, that node's old copies can fill the gaps right away. So before the first move, the code
// in this file puts those copies back into their chains, in all buckets of the rebalance.

// readmits reports whether this rebalance may restore missing replicas before its moves begin, by
// reusing the old copies on nodes that rejoin the bucket.
//
// Rebuilds may not, because they add no nodes to a bucket. Nor may a rebalance that was given a
// precomputed [cluster.Plan], because that plan is only valid for an unchanged map.
func (o *Order) readmits() bool { return o.Plan == nil && !o.Kind.Rebuilds() }

// rejoinAll restores missing replicas from the old copies on returning nodes, for this bucket and
// the given later ones. It handles the buckets in parallel, so that a small one doesn't wait for a
// large one to warm up. It does nothing if there are no later buckets, because this bucket's own
// preparation does the same work.
//
// The result describes the diverged copies that were deleted in each later bucket. Errors in those
// buckets are only logged, because the work is repeated before their moves.
func (w *bucketWork) rejoinAll(ctx context.Context, later []string) (map[string]cluster.Divergence, error) {
	discarded := map[string]cluster.Divergence{}
	if len(later) == 0 || !w.order.readmits() {
		return discarded, nil
	}
	var others []*bucketWork
	var rejoining task.Group
	for _, name := range later {
		other := &bucketWork{Parts: w.Parts, order: w.order, name: name}
		others = append(others, other)
		rejoining.Go(func() {
			if err := other.rejoin(ctx); err != nil {
				w.Log.With("part", "rebalancer", "bucket", name).Warn("copies_not_readmitted", "err", err)
			}
		})
	}
	err := w.rejoin(ctx)
	rejoining.Wait()
	for _, other := range others {
		discarded[other.name] = other.discarded
	}
	return discarded, err
}

// rejoin fills the bucket's empty replica slots with old copies. It applies when this rebalance
// brings back nodes that used to serve the bucket: rejoin makes them servers again, and has the
// janitor repair the bucket. It does nothing if there is no such node, or no empty slot.
func (w *bucketWork) rejoin(ctx context.Context) error {
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil || !planner.LacksReplicas(doc) {
		return err
	}
	if err := w.resolve(ctx); err != nil || !w.Planner.HasReturning(ctx, doc, settings.NamesOf(w.kept)) {
		return err
	}
	if err := w.join(ctx); err != nil {
		return err
	}
	_, err = w.repair(ctx) // the preparation repeats the repair, and judges its report
	return err
}
