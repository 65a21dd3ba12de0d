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

// rejoinAll calls [bucketWork.rejoin] for this bucket, and for the given buckets that the rebalance
// will reach later. It handles the buckets in parallel, so that a small bucket doesn't wait for the
// warm-up of a large one. It returns the diverged copies that it has deleted in the later buckets.
//
// It only returns this bucket's error. Errors in the later buckets are just logged, because those
// buckets are prepared in full when the rebalance reaches them.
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

// rejoin puts the old copies on returning nodes back into the bucket's empty replica slots. A
// returning node is one that once held the bucket, and is to hold it again after this rebalance.
// rejoin does nothing unless there is such a node, and the bucket has an empty slot.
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
