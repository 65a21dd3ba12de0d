package erase

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
)

// If the store may have been restored from an older copy, its pending bucket flushes and deletions
// are dropped, that is, abandoned. The nodes may have completed them since, and repeating them
// would delete new documents.
//
// But a node that has really missed one keeps its old documents. So each dropped flush or
// deletion is logged, and listed in the cluster's status for the operator.

// droppedRetention is how long an abandoned flush or deletion of a bucket stays in the cluster's
// status.
const droppedRetention = 7 * 24 * time.Hour

// Forget drops a bucket's outstanding erasures. It may be called before [Eraser.Load].
func (e *Eraser) Forget(ctx context.Context, bucket string) error {
	stored, err := e.Buckets.Erasures(ctx)
	stored = slices.DeleteFunc(stored, func(x store.Erasure) bool { return x.Bucket != bucket })
	if err != nil || len(stored) == 0 {
		return err
	}
	// Add the entries to the dropped list before removing them from the pending list, so that a
	// crash in between can't lose them. They replace any that an interrupted call has added.
	add := func(dropped []store.Erasure) []store.Erasure {
		return append(withoutBucket(dropped, bucket), stored...)
	}
	if err := e.changeDropped(ctx, add); err != nil {
		return err
	}
	return e.change(ctx, func(left []store.Erasure) []store.Erasure { return withoutBucket(left, bucket) })
}

// Dropped returns the bucket flushes and deletions that were recently abandoned before they were
// complete, oldest first. It omits the buckets that have been flushed or deleted again since.
func (e *Eraser) Dropped() []store.Erasure {
	e.mu.Lock()
	defer e.mu.Unlock()
	return unexpired(slices.Clone(e.dropped))
}

// changeDropped edits the stored list of abandoned bucket flushes and deletions. It also logs and
// timestamps the entries that are new, and removes those that have expired.
//
// It logs before it writes, so a crash or a failed write can repeat a log line, but can't lose one.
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

// logDropped logs that a flush or deletion of a bucket was abandoned. It uses the error level,
// because the old documents may come back unless an operator acts, and because some commands show
// only errors.
func (e *Eraser) logDropped(erasure store.Erasure) {
	e.Log.With("part", "eraser", "bucket", erasure.Bucket).Error("erasure_not_resumed", "deleted", erasure.Deleted, "nodes", erasure.Nodes)
}

func unexpired(dropped []store.Erasure) []store.Erasure {
	return slices.DeleteFunc(dropped, func(x store.Erasure) bool { return time.Since(x.Dropped) > droppedRetention })
}

func withoutBucket(all []store.Erasure, bucket string) []store.Erasure {
	return slices.DeleteFunc(all, func(x store.Erasure) bool { return x.Bucket == bucket })
}
