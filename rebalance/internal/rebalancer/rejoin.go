package rebalancer

import (
	"context"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// Balancing a bucket can take hours, and durable writes to the later buckets may depend on copies
// that a returning node already has. So those copies rejoin their chains before the first move.

// readmits reports whether old copies may fill empty replica slots without a move. They may not if
// the order has a plan, because a plan has to start from the map for which it was computed.
func (o *Order) readmits() bool { return o.Plan == nil && !o.Kind.Rebuilds() }

// rejoinAll lets returning nodes rejoin this bucket and the buckets in later. It handles them in
// parallel, so that a small bucket doesn't wait for the warm-up of a large one. It returns the
// copies that it has discarded in the later buckets. Only this bucket's error is returned, because
// the other buckets are prepared when the rebalance reaches them.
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

// rejoin lets returning nodes rejoin the bucket. It does nothing unless the bucket has an empty
// replica slot, and a node that once held the bucket is returning.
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
