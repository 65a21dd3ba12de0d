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

// An erasure is a flush or deletion of a bucket that some nodes have yet to carry out. It poses a
// dilemma if the store may be an older copy. If the store is indeed old, the erasure may have been
// completed since, and repeating it would delete new documents. If the store is current, dropping
// the erasure would bring the old documents back.
//
// To tell these cases apart, the manager asks the bucket's servers that have nothing to erase,
// which are called witnesses. Whenever a node completes an erasure, the bucket's map gets a new
// revision. So the erasure is still due if every witness has a map, and none of these maps is newer
// than the store's. In any other case the erasure is cancelled, and no documents are deleted.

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

// DoubtErasures suspends a bucket's pending erasures, that is, the flushes and deletions that some
// nodes have yet to carry out. It is for a bucket whose stored map the nodes haven't confirmed yet,
// so the store may be outdated, and the erasures may long be complete.
//
// The erasures stay suspended until all nodes have answered. Only a server without a pending
// erasure can show that they are still due. If the bucket has no such server, DoubtErasures cancels
// them at once.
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

// CancelErasures drops the pending flushes and deletions of a bucket that is being adopted.
//
// Normally [Staleness.checkErasures] decides whether they are still due, by checking that the
// bucket's other servers have no newer map than the store. That check can't be trusted during an
// adoption. Those servers may have missed the latest map, and writes to an outdated store can raise
// its revision above that of their maps.
func (s *Staleness) CancelErasures(ctx context.Context, bucket string) error {
	if err := s.eraser.Forget(ctx, bucket); err != nil {
		return err
	}
	s.doubted.Delete(bucket)
	return nil
}

// checkErasures decides whether a bucket's pending flushes and deletions are still due, and drops
// them if they may not be. It asks the witnesses, which are the bucket's servers that have nothing
// to erase: see [Staleness.confirmedBy]. If a witness doesn't answer, checkErasures fails and drops
// nothing.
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
