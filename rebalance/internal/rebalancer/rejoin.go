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

// readmits reports whether this rebalance may fill empty replica slots with the old copies on a
// former server, without moving anything. All rebalances may, except rebuilds and those that
// execute a plan. A plan is only valid for the map that it was computed from, and filling slots
// would change that map.
func (o *Order) readmits() bool { return o.Plan == nil && !o.Kind.Rebuilds() }

// rejoinAll restores replicas from the old copies on former servers, by calling [bucketWork.rejoin]
// for this bucket and for the given later buckets of the rebalance. The buckets are handled in
// parallel, so that a small one doesn't wait for a large one to warm up.
//
// It returns the diverged copies that were deleted in the later buckets, and any error for this
// bucket. Errors for the later buckets are only logged, because each is prepared in full when its
// turn comes.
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

// rejoin fills the bucket's empty replica slots with the old copies on former servers that this
// rebalance brings back. It makes those nodes servers again, and has the janitor repair the bucket.
// It does nothing if there is no such node, or no empty slot.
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
