package nodes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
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

// bucketRecords are the prefixes of the store keys that are deleted with a bucket. In a key, the
// bucket's name follows the prefix.
//
// The key of the bucket's settings is not deleted. It keeps the deleted bucket's UUID, from which
// [Configs.NewDirectory] derives a fresh directory for the next bucket with the same name.
var bucketRecords = []string{"balanced/", "diverged/", "gaps/"}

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
	for _, prefix := range bucketRecords {
		some, err := c.store.List(ctx, prefix)
		records = append(records, some...)
		if err != nil {
			return err
		}
	}
	docs, err := c.buckets.List(ctx) // after the records, so that a new bucket keeps its records
	if err != nil {
		return err
	}
	for _, record := range records {
		if bucket := strings.Split(record.Key, "/")[1]; slices.ContainsFunc(docs,
			func(doc store.BucketDoc) bool { return doc.Name == bucket }) {
			continue
		}
		if err := c.store.Delete(ctx, record.Key, record.Revision); err != nil && !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
	return c.members.ForgetBackups(ctx, docs)
}

// ResumeErasures loads the erasures that an earlier manager has not completed. If that manager was
// deleting buckets, ResumeErasures also removes those buckets from the store. The janitor erases
// the copies on the nodes.
func (n *Nodes) ResumeErasures(ctx context.Context) error {
	if err := n.Eraser.Load(ctx); err != nil {
		return err
	}
	for _, left := range n.Eraser.Left() {
		if _, isDoubted := n.Staleness.doubted.Load(left.Bucket); !isDoubted {
			logResumed(n.Log, left)
		}
		if left.Deleted {
			if err := n.Creator.DropBucket(ctx, left.Bucket, left.UUID); err != nil {
				return err
			}
		}
	}
	n.Creator.Sweep(ctx)
	return nil
}

func logResumed(log *slog.Logger, erasure store.Erasure) {
	log.With("part", "orchestrator", "bucket", erasure.Bucket).Info("erasure_resumed", "deleted", erasure.Deleted, "nodes", erasure.Nodes)
}

// An erasure is a flush or deletion of a bucket that some nodes have yet to carry out. A store that
// was restored from a backup may list an erasure that has since been completed. Repeating that
// erasure would delete new documents.
//
// Whenever a node completes an erasure, the bucket's map gets a new revision. So the manager asks
// the witnesses, the servers that have nothing to erase. It proceeds if each of them has a map, and
// none is newer than the store's. Otherwise it cancels the erasure, preferring the return of old
// documents to the loss of new ones.

// errErasureInDoubt is the reason for postponing a flush or deletion on a node while the store may
// be outdated. The node's copies are left alone until [Staleness.checkErasures] has found out
// whether they still have to be erased.
var errErasureInDoubt = errors.New("the bucket's other nodes have not yet confirmed that the store is current")

// mayErase returns an error if a node's copies of a bucket must not be erased now.
func (n *Nodes) mayErase(ctx context.Context, bucket, node string) error {
	if err := n.Guard.Pass(ctx, Erase, bucket, node); err != nil {
		return err
	}
	if _, isDoubted := n.Staleness.doubted.Load(bucket); isDoubted {
		return errErasureInDoubt
	}
	return nil
}

// DoubtErasures suspends a bucket's pending flushes and deletions until the bucket's servers
// confirm that the store is up to date. An outdated store may list a flush that is already
// complete, and repeating it would delete new documents.
//
// Only servers with nothing to erase can confirm the store. If there are none, DoubtErasures
// cancels the flushes and deletions.
//
// It must be called before [Nodes.ResumeErasures].
func (s *Staleness) DoubtErasures(ctx context.Context, bucket string) error {
	pending, witnesses, err := s.pendingErasures(ctx, bucket)
	if err != nil || len(pending) == 0 {
		return err
	}
	if len(witnesses) == 0 {
		return s.eraser.Forget(ctx, bucket)
	}
	s.doubted.Store(bucket, true)
	return nil
}

// CancelErasures drops a bucket's pending flushes and deletions when the manager rebuilds the
// bucket's stored state from its nodes. They may already be complete, and repeating them would
// delete new documents.
//
// [Staleness.checkErasures] won't do here. It trusts the store if no server has a higher map
// revision, but even an outdated store's revision grows with each write.
func (s *Staleness) CancelErasures(ctx context.Context, bucket string) error {
	if err := s.eraser.Forget(ctx, bucket); err != nil {
		return err
	}
	s.doubted.Delete(bucket)
	return nil
}

// checkErasures asks a bucket's servers whether the store is up to date. If so, it resumes the
// bucket's pending flushes and deletions. Otherwise it drops them, because they may already be
// complete.
//
// It only asks the servers that have nothing to erase, and fails without deciding if one of them
// doesn't answer.
func (s *Staleness) checkErasures(ctx context.Context, bucket string) error {
	pending, witnesses, err := s.pendingErasures(ctx, bucket)
	if err != nil {
		return err
	}
	if len(pending) == 0 {
		s.doubted.Delete(bucket)
		return nil
	}
	areDue, err := s.confirmedBy(ctx, bucket, witnesses)
	if err == nil && !areDue {
		err = s.eraser.Forget(ctx, bucket)
	}
	if err != nil {
		return err
	}
	if _, wasDoubted := s.doubted.LoadAndDelete(bucket); wasDoubted && areDue {
		for _, erasure := range pending {
			logResumed(s.log, erasure)
		}
	}
	return nil
}

// pendingErasures returns the flushes and deletions of a bucket that some nodes have yet to carry
// out. It also returns the witnesses: the bucket's servers that have nothing to erase. A bucket
// that isn't in the store has no witnesses.
func (s *Staleness) pendingErasures(ctx context.Context, bucket string) (pending []store.Erasure, witnesses []string, err error) {
	all, err := s.buckets.Erasures(ctx)
	if err != nil {
		return nil, nil, err
	}
	doc, err := s.buckets.Get(ctx, bucket)
	witnesses = doc.Servers
	for _, erasure := range all {
		if erasure.Bucket == bucket {
			pending, witnesses = append(pending, erasure), lists.Exclude(witnesses, erasure.Nodes...)
		}
	}
	return pending, witnesses, catalog.IgnoreNotFound(err)
}

// confirmedBy reports whether the given servers of a bucket confirm that the store is up to date.
// They do if each of them has a map of the bucket, and that map is no newer than the store's. An
// empty list of servers confirms nothing.
func (s *Staleness) confirmedBy(ctx context.Context, bucket string, witnesses []string) (bool, error) {
	if len(witnesses) == 0 {
		return false, nil
	}
	answers, err := engineconn.OnNodes(witnesses, "asking for the map", func(node string) (publish.Published, error) {
		return s.PublishedOn(ctx, node, bucket)
	})
	if err != nil {
		return false, err
	}
	stored, err := s.readStored(ctx, bucket) // after the answers, so that a map published meanwhile does not look newer
	return !slices.ContainsFunc(witnesses, func(node string) bool { return !stored.covers(answers[node]) }), err
}
