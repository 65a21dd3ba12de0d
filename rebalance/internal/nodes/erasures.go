package nodes

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A flush or deletion of a bucket takes effect once it is recorded in the store. From then on,
// every node that may have copies of the bucket must delete them before they are used for anything
// else.

// DropBucket removes a deleted bucket from the store, if it is still there.
func (c *Creator) DropBucket(ctx context.Context, bucket, uuid string) error {
	for {
		doc, err := c.buckets.Get(ctx, bucket)
		if errors.Is(err, store.ErrNotFound) || (err == nil && doc.UUID != uuid) {
			break
		}
		if err == nil {
			err = c.markDeleted(ctx, bucket, uuid)
		}
		if err == nil {
			err = c.buckets.Confirm(ctx, bucket)
		}
		if err == nil {
			err = c.buckets.Delete(ctx, doc)
		}
		if err != nil && !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
	c.deleted(bucket)
	return nil
}

// stopTimeout is how long [Nodes.stopDropped] waits for an agent to stop a worker.
const stopTimeout = time.Second

// stopDropped ends the workers and the publishing of a bucket that the store no longer has.
func (n *Nodes) stopDropped(ctx context.Context, doc store.BucketDoc) {
	_, _ = engineconn.Each(doc.Servers, func(node string) (any, error) { // an agent that fails gets the request when it returns
		ctx, cancel := context.WithTimeout(ctx, stopTimeout)
		defer cancel()
		return nil, n.Workers.StopOn(ctx, doc.Name, node)
	})
	n.Changed(doc.Name)
}

// bucketRecords are the records that are deleted with a bucket.
//
// The key of the bucket's settings is not deleted. It keeps the deleted bucket's UUID, from which
// [Configs.NewDirectory] derives a fresh directory for the next bucket with the same name.
var bucketRecords = []record.Family{record.Balanced, record.Diverged, record.Gaps}

// Sweep deletes the records of buckets that no longer exist. A failure is only logged, because the
// next deletion or start tries again.
func (c *Creator) Sweep(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	if err := c.sweep(ctx); err != nil {
		c.log.With("part", "nodes").Warn("records_left", "err", err)
	}
}

func (c *Creator) sweep(ctx context.Context) error {
	var records []store.Entry
	for _, family := range bucketRecords {
		some, err := c.store.List(ctx, family.Prefix())
		records = append(records, some...)
		if err != nil {
			return err
		}
	}
	docs, err := c.buckets.List(ctx) // after the records, so that a new bucket keeps its records
	if err != nil {
		return err
	}
	configs, err := c.all(ctx) // a bucket that has yet to be adopted keeps its records too
	if err != nil {
		return err
	}
	for _, entry := range records {
		if bucket := strings.Split(entry.Key, "/")[1]; configs[bucket].UUID != "" || slices.ContainsFunc(docs,
			func(doc store.BucketDoc) bool { return doc.Name == bucket }) {
			continue
		}
		if err := c.store.Delete(ctx, entry.Key, entry.Revision); err != nil && !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
	return c.members.ForgetBackups(ctx, docs)
}

// ResumeErasures loads the erasures that an earlier manager has not completed. If that manager was
// deleting buckets, ResumeErasures also removes those buckets from the store. The janitor erases
// the copies on the nodes.
func (n *Nodes) ResumeErasures(ctx context.Context) error {
	if err := n.dateErasures(ctx); err != nil {
		return err
	}
	if err := n.Eraser.Load(ctx); err != nil {
		return err
	}
	for _, left := range n.Eraser.Left() {
		n.Log.With("part", "orchestrator", "bucket", left.Bucket).Info("erasure_resumed", "deleted", left.Deleted, "nodes", left.Nodes)
		if left.Deleted {
			if err := n.Creator.DropBucket(ctx, left.Bucket, left.UUID); err != nil {
				return err
			}
		}
	}
	if _, err := n.dropDeleted(ctx); err != nil { // the last manager may have stopped in the middle of [Nodes.FollowRecords]
		return err
	}
	n.Creator.Sweep(ctx)
	return nil
}

// dateErasures fills in [store.Erasure].Generation where an old record lacks it. Such an erasure is
// from the current generation, unless the store has just been restored.
func (n *Nodes) dateErasures(ctx context.Context) error {
	isUndated := func(x store.Erasure) bool { return x.Generation == 0 }
	left, err := n.Buckets.Erasures(ctx)
	if err != nil || !slices.ContainsFunc(left, isUndated) {
		return err
	}
	generation, err := n.Buckets.Generation(ctx)
	if err != nil {
		return err
	}
	restored, err := n.Buckets.Copied(ctx)
	if err != nil {
		return err
	}
	for _, version := range restored {
		generation = min(generation, version.Generation)
	}
	_, err = n.Buckets.ChangeErasures(ctx, func(left []store.Erasure) []store.Erasure {
		for i := range left {
			left[i].Generation = cmp.Or(left[i].Generation, generation)
		}
		return left
	})
	return err
}

// openToErase implements [erase.Options].Open. A flushed bucket may turn out to have only new
// documents, and then stays loaded. So it is loaded as for clients, if the store has its settings.
func (n *Nodes) openToErase(ctx context.Context, erasure store.Erasure, node string) (created enginecmd.Created, err error) {
	if err := n.Guard.Pass(ctx, lookForOld, erasure.Bucket, node); err != nil {
		return created, err
	}
	doc, err := n.Buckets.Look(ctx, erasure.Bucket)
	if catalog.IgnoreNotFound(err) != nil {
		return created, err
	}
	if err == nil && erasure.Deleted && doc.UUID == erasure.UUID {
		// The deletion failed before it removed the bucket from the store. Once the nodes have
		// erased their copies, nothing would remind us to do that.
		if err := n.Creator.DropBucket(ctx, doc.Name, doc.UUID); err != nil {
			return created, err
		}
		n.stopDropped(ctx, doc)
	}
	if erasure.Deleted || doc.UUID != erasure.UUID {
		return enginecmd.CreateBucket(ctx, n.send, node, enginecmd.Create{Bucket: erasure.Bucket, Config: erasure.Config})
	}
	config, err := n.Creator.Config(ctx, erasure.Bucket)
	if err != nil {
		return created, err
	}
	return n.Creator.Open(ctx, n.send, node, config)
}
