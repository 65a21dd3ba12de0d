package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
)

// checkCollections moves no active while the servers' collections are in conflict: a copy that
// becomes active drops whatever its new node's manifest lacks.
func (w *bucketWork) checkCollections(ctx context.Context) error {
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil || len(doc.Collections) == 0 {
		return err
	}
	if err := w.Buckets.Publisher.SettleSoon(ctx, w.name); err != nil { // the record may be 30 s old
		w.Log.With("part", "rebalancer", "bucket", w.name).Warn("collections_not_shared", "err", err)
	}
	if doc, err = w.Buckets.Get(ctx, w.name); err != nil {
		return err
	}
	record, _ := collections.ParseRecord(doc.Collections) // the announcer replaces an unreadable one
	if record.Conflict == nil {
		return nil
	}
	if !w.order.Kind.Automatic() {
		return fmt.Errorf("a move could drop a collection; first resolve this conflict as the status says: %w", record.Conflict)
	}
	w.keepActives()
	return nil
}
