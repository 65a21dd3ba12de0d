package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/move"
)

// checkCollections keeps the rebalance from moving any active copy while the bucket's servers have
// conflicting collections. When a copy becomes active, it drops every collection that is missing
// from the manifest on its node.
//
// So during a conflict, an automatic rebalance or a [RequestedRebuild] is limited to moving
// replicas, and any other rebalance is refused.
func (w *bucketWork) checkCollections(ctx context.Context) error {
	if err := w.Publisher.SettleSoon(ctx, w.name); err != nil { // the stored record of conflicts may be 30 s old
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

// recheckCollections refuses to move an active copy if the servers' collections have been found to
// conflict since the move was planned. See [bucketWork.checkCollections] for the danger.
func (w *bucketWork) recheckCollections(plan move.Plan) error {
	if conflict := w.Publisher.NewConflict(w.name); conflict != nil && plan.Old.Active() != plan.New.Active() {
		return conflictRefusal(conflict)
	}
	return nil
}

func conflictRefusal(c *collections.Conflict) error {
	return fmt.Errorf("a move could drop a collection; first resolve this conflict as the status says: %w", c)
}
