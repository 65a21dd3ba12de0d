package rebalancer

import (
	"context"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// A rebalance handles one bucket at a time, and each can take hours. Meanwhile, a later bucket may
// have too few replicas for durable writes, although a returning node already has copies that could
// fill the empty slots. So before the first move, the old copies on returning nodes are put back
// into their chains, in all buckets of the rebalance.

// readmits reports whether this rebalance may put a returning node's old copies straight into empty
// replica slots, without a move. A rebuild may not. Nor may a rebalance that was started from a
// plan, because filling the slots changes the map, and a plan has to start from the map for which
// it was computed.
func (o *Order) readmits() bool { return o.Plan == nil && !o.Kind.Rebuilds() }

// rejoinAll lets returning nodes rejoin this bucket, and also the buckets named in the argument
// later. It handles the buckets in parallel, so that a small bucket doesn't wait for the warm-up of
// a large one. It returns the copies that it has discarded in the later buckets. Only this bucket's
// error is returned, because the other buckets are prepared when the rebalance reaches them.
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
