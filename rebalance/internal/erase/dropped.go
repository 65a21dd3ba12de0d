package erase

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
)

// A pending flush or deletion is dropped if the store may be an older copy of itself, because the
// nodes may have completed it since, and repeating it would delete new documents. But if a node has
// really missed it, the old documents come back. This file makes sure that the operator finds out:
// each dropped erasure is logged once, and is listed in the cluster's status.

// droppedRetention is how long a dropped erasure stays listed.
const droppedRetention = 7 * 24 * time.Hour

// Forget drops a bucket's outstanding erasures. It may be called before [Eraser.Load].
func (e *Eraser) Forget(ctx context.Context, bucket string) error {
	stored, err := e.Buckets.Erasures(ctx)
	stored = slices.DeleteFunc(stored, func(x store.Erasure) bool { return x.Bucket != bucket })
	if err != nil || len(stored) == 0 {
		return err
	}
	// List them as dropped first, so that a crash between the two writes can't hide them.
	if err := e.changeDropped(ctx, func(dropped []store.Erasure) []store.Erasure { return append(dropped, stored...) }); err != nil {
		return err
	}
	return e.change(ctx, func(left []store.Erasure) []store.Erasure { return withoutBucket(left, bucket) })
}

// Dropped returns the erasures that were dropped recently, oldest first. It omits the buckets that
// have been flushed or deleted again since.
func (e *Eraser) Dropped() []store.Erasure {
	e.mu.Lock()
	defer e.mu.Unlock()
	return unexpired(slices.Clone(e.dropped))
}

// changeDropped edits the stored list of dropped erasures. It also logs and timestamps the entries
// that are new, and removes those that have expired.
func (e *Eraser) changeDropped(ctx context.Context, edit func([]store.Erasure) []store.Erasure) error {
	e.writing.Lock()
	defer e.writing.Unlock()
	dropped, err := e.Buckets.ChangeDroppedErasures(ctx, func(dropped []store.Erasure) []store.Erasure {
		dropped = edit(dropped)
		for i, erasure := range dropped {
			if erasure.Dropped.IsZero() {
				dropped[i].Dropped = time.Now()
				e.logDropped(erasure)
			}
		}
		return unexpired(dropped)
	})
	if err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.dropped = dropped
	return nil
}

// logDropped uses the error level for two reasons. The documents that should have been erased may
// come back unless an operator acts. And if a bucket is adopted while no manager is running, only
// errors are shown.
func (e *Eraser) logDropped(erasure store.Erasure) {
	e.Log.With("part", "eraser", "bucket", erasure.Bucket).Error("erasure_not_resumed", "deleted", erasure.Deleted, "nodes", erasure.Nodes)
}

func unexpired(dropped []store.Erasure) []store.Erasure {
	return slices.DeleteFunc(dropped, func(x store.Erasure) bool { return time.Since(x.Dropped) > droppedRetention })
}

func withoutBucket(all []store.Erasure, bucket string) []store.Erasure {
	return slices.DeleteFunc(all, func(x store.Erasure) bool { return x.Bucket == bucket })
}
