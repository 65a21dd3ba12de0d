package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/move"
)

// checkCollections makes sure that no active moves while the servers' collections are in conflict.
// A copy that becomes active drops every collection that its new node's manifest lacks. So during a
// conflict, an automatic rebalance or a [RequestedRebuild] only moves replicas, and any other
// rebalance is refused.
func (w *bucketWork) checkCollections(ctx context.Context) error {
	if err := w.Buckets.Publisher.SettleSoon(ctx, w.name); err != nil { // the stored record of conflicts may be 30 s old
		w.Log.With("part", "rebalancer", "bucket", w.name).Warn("collections_not_shared", "err", err)
	}
	doc, err := w.Buckets.Look(ctx, w.name)
	if err != nil {
		return err
	}
	record, _ := collections.ParseRecord(doc.Collections) // package publish replaces an unreadable record
	if record.Conflict == nil {
		return nil
	}
	if !w.order.Kind.Automatic() && w.order.Kind != RequestedRebuild {
		return conflictRefusal(record.Conflict)
	}
	w.keepActives()
	return nil
}

// recheckCollections refuses a move because of a conflict that was found after it was planned.
func (w *bucketWork) recheckCollections(plan move.Plan) error {
	if conflict := w.Buckets.Publisher.NewConflict(w.name); conflict != nil && plan.Old.Active() != plan.New.Active() {
		return conflictRefusal(conflict)
	}
	return nil
}

func conflictRefusal(c *collections.Conflict) error {
	return fmt.Errorf("a move could drop a collection; first resolve this conflict as the status says: %w", c)
}
