package nodes

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/store"
)

// A flush or deletion of a bucket takes effect once it is in the store. Whatever happens after that, every node that may have copies
// deletes them before they are used for anything else.

// DropBucket removes a deleted bucket from the store, if it is still there.
func (n *Creator) DropBucket(ctx context.Context, bucket, uuid string) error {
	for {
		doc, err := n.nodes.Buckets.Get(ctx, bucket)
		if errors.Is(err, store.ErrNotFound) || err == nil && doc.UUID != uuid {
			break
		}
		if err == nil {
			err = n.forget(ctx, bucket, uuid)
		}
		if err == nil {
			err = n.nodes.Buckets.Confirm(ctx, bucket)
		}
		if err == nil {
			err = n.nodes.Buckets.Delete(ctx, doc)
		}
		if err != nil && !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
	n.nodes.Age.forget(bucket)
	return nil
}

// ResumeErasures loads the erasures that an earlier manager has not completed, and removes the buckets that it was deleting from the store.
// The janitor erases the copies on the nodes.
func (n *Nodes) ResumeErasures(ctx context.Context) error {
	if err := n.Eraser.Load(ctx); err != nil {
		return err
	}
	for _, left := range n.Eraser.Left() {
		n.Logs.Part("orchestrator", "bucket", left.Bucket).Info("erasure_resumed", "deleted", left.Deleted, "nodes", left.Nodes)
		if left.Deleted {
			if err := n.Creator.DropBucket(ctx, left.Bucket, left.UUID); err != nil {
				return err
			}
		}
	}
	return nil
}
