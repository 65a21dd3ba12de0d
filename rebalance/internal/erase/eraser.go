// Package erase deletes the documents of flushed and deleted buckets from the nodes, and continues
// after any failure or restart.
package erase

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options configure an [Eraser].
type Options struct {
	Buckets *store.Buckets
	Send    enginecmd.Send
	// Locks has the lock that must be held while a bucket is created or deleted on a node.
	Locks *enginecmd.KeyedLock
	// Allowed is called before a node's copies of a bucket are erased. If it returns an error,
	// nothing is deleted, and the erasure stays pending.
	Allowed func(ctx context.Context, bucket, node string) error
	// EndReplications ends the replications into a node. They would fill its emptied copies again,
	// from nodes that still have the old documents.
	EndReplications func(ctx context.Context, bucket, node string) error
	// Emptied is called after a flush has emptied a node whose traffic was disabled, as it is after
	// a restart. It must record this, so that the missing documents aren't later blamed on a crash.
	Emptied func(ctx context.Context, doc store.BucketDoc, node string) error
	// Losing is called before a flush empties copies that may have received new writes since the
	// flush was reported as done. It must store the given report that those writes may be lost.
	Losing func(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error
	// Changed is called to have a bucket's map published to the nodes again.
	Changed func(bucket string)
	Log     *slog.Logger
}

// Eraser executes the erasures in [store.Buckets.Erasures]. Until a node has erased its copies,
// they must not be used. Its methods may be called from any goroutine.
type Eraser struct {
	Options
	// writing serialises updates of the stored lists of pending and dropped erasures. mu guards the
	// in-memory copies of those lists, which are the fields below it.
	writing sync.Mutex
	mu      sync.Mutex
	left    []store.Erasure
	dropped []store.Erasure
}

// New returns an eraser without erasures. Call [Eraser.Load] first.
func New(o Options) *Eraser { return &Eraser{Options: o} }

// Load reads the pending erasures from the store. These are the flushes and deletions of buckets
// that an earlier manager hasn't completed on all nodes. If the store was restored from a backup,
// and pending erasures were dropped in the process, Load logs them.
func (e *Eraser) Load(ctx context.Context) error {
	left, err := e.Buckets.Erasures(ctx)
	if err != nil {
		return err
	}
	e.cache(left)
	return e.changeDropped(ctx, slices.Clone)
}

func (e *Eraser) cache(left []store.Erasure) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.left = left
}

// Left returns the outstanding erasures, oldest first.
func (e *Eraser) Left() []store.Erasure {
	e.mu.Lock()
	defer e.mu.Unlock()
	left := slices.Clone(e.left)
	for i := range left {
		left[i].Nodes = slices.Clone(left[i].Nodes)
	}
	return left
}

// Begin stores an erasure. After that it will be completed, by this manager or the next.
func (e *Eraser) Begin(ctx context.Context, erasure store.Erasure) error {
	if err := e.change(ctx, func(left []store.Erasure) []store.Erasure { return withErasure(left, erasure) }); err != nil {
		return err
	}
	if !slices.ContainsFunc(e.Dropped(), func(x store.Erasure) bool { return x.Bucket == erasure.Bucket }) {
		return nil
	}
	// The new flush or deletion also removes the documents that an abandoned one has left behind,
	// so stop reporting the abandoned one.
	return e.changeDropped(ctx, func(dropped []store.Erasure) []store.Erasure { return withoutBucket(dropped, erasure.Bucket) })
}

// Flushed must be called before a flush is reported as done, with all the nodes that may be serving
// clients.
//
// If the flush couldn't reach one of those nodes, that node is flushed later, which also deletes
// any writes that it has accepted meanwhile. Flushed records such nodes, so that this can be
// reported as a possible loss.
func (e *Eraser) Flushed(ctx context.Context, bucket string, mayServe []string) error {
	missed := func(x store.Erasure) bool { return x.Bucket == bucket && !x.Deleted }
	if !slices.ContainsFunc(e.Left(), missed) {
		return nil
	}
	return e.change(ctx, func(left []store.Erasure) []store.Erasure {
		for i, x := range left {
			if missed(x) {
				left[i].Serving, left[i].Flushed = lists.Intersect(mayServe, x.Nodes), time.Now()
			}
		}
		return left
	})
}

// withErasure adds a flush or deletion of a bucket to the list of pending ones. It merges
// overlapping entries, so that no node has to erase the bucket twice.
func withErasure(left []store.Erasure, added store.Erasure) []store.Erasure {
	// A deletion replaces the bucket's pending flushes, and takes over their lists of nodes.
	if added.Deleted {
		left = slices.DeleteFunc(left, func(other store.Erasure) bool {
			includes := other.Bucket == added.Bucket && other.UUID == added.UUID
			if includes {
				added.Nodes = slices.Sorted(slices.Values(lists.Union(added.Nodes, other.Nodes)))
			}
			return includes
		})
	}
	// If a node is already due to erase a bucket of this name, that pending entry covers the new
	// request too. Remove the node from the new entry.
	for i, other := range left {
		if other.Bucket == added.Bucket {
			left[i].Serving = nil // their writes up to now are meant to be erased
			added.Nodes = slices.DeleteFunc(slices.Clone(added.Nodes), func(node string) bool { return slices.Contains(other.Nodes, node) })
		}
	}
	return append(left, added)
}

func (e *Eraser) change(ctx context.Context, edit func([]store.Erasure) []store.Erasure) error {
	e.writing.Lock() // so that an older list never replaces a newer one in memory
	defer e.writing.Unlock()
	left, err := e.Buckets.ChangeErasures(ctx, edit)
	if err == nil {
		e.cache(left)
	}
	return err
}

// Error means that a node's copies of a bucket must not be used, because the node has yet to carry
// out a flush or deletion of that bucket.
type Error struct {
	Deleted bool
	Err     error
}

func (e *Error) Error() string {
	text := "it still has the documents from before the bucket was flushed"
	if e.Deleted {
		text = "it still has a deleted bucket of that name"
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

func (e *Error) Unwrap() error { return e.Err }

// Check returns an *[Error] if a node has yet to carry out a flush or a deletion of the bucket.
func (e *Eraser) Check(bucket, node string) error {
	if erasure := e.next(bucket, node); erasure != nil {
		return &Error{Deleted: erasure.Deleted}
	}
	return nil
}

// next returns a node's oldest outstanding erasure, nil if there is none.
func (e *Eraser) next(bucket, node string) *store.Erasure {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.left, func(x store.Erasure) bool { return x.Bucket == bucket && slices.Contains(x.Nodes, node) })
	if i < 0 {
		return nil
	}
	return new(e.left[i])
}

// On carries out any flush or deletion of the given bucket that the given node has yet to complete.
// If it fails with an *[Error], the next call continues where this one has stopped.
func (e *Eraser) On(ctx context.Context, bucket, node string) error {
	if e.next(bucket, node) == nil {
		return nil
	}
	done, err := e.Locks.Take(ctx, bucket, node)
	if err != nil {
		return err
	}
	defer done()
	return e.OnLocked(ctx, bucket, node)
}

// OnLocked is like [Eraser.On], for callers that already hold the node's lock in Locks.
func (e *Eraser) OnLocked(ctx context.Context, bucket, node string) error {
	for {
		erasure := e.next(bucket, node)
		if erasure == nil {
			return nil
		}
		if err := e.complete(ctx, *erasure, node); err != nil {
			return &Error{Deleted: erasure.Deleted, Err: err}
		}
	}
}

// attemptTimeout is the timeout of one attempt on one node. The next attempt continues where the
// previous one stopped.
const attemptTimeout = 10 * time.Second

// Try makes one attempt to complete the pending bucket flushes and deletions on each node.
func (e *Eraser) Try(ctx context.Context) {
	type place struct{ bucket, node string }
	places := map[place]bool{}
	for _, erasure := range e.Left() {
		for _, node := range erasure.Nodes {
			places[place{erasure.Bucket, node}] = true
		}
	}
	var group task.Group
	for at := range places {
		group.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
			defer cancel()
			if err := e.On(ctx, at.bucket, at.node); err != nil {
				e.log(at.bucket, at.node).Debug("documents_not_erased", "err", err)
			}
		})
	}
	group.Wait()
}

func (e *Eraser) log(bucket, node string) *slog.Logger {
	return e.Log.With("part", "eraser", "bucket", bucket, "node", node)
}

func (e *Eraser) complete(ctx context.Context, erasure store.Erasure, node string) error {
	if err := e.Allowed(ctx, erasure.Bucket, node); err != nil {
		return err
	}
	if e.next(erasure.Bucket, node) == nil { // the checks in Allowed have dropped the erasure
		return nil
	}
	erased, err := e.erase(ctx, erasure, node)
	if err == nil && !erasure.Deleted && !erased.Admitted && erased.Copies > 0 {
		var doc store.BucketDoc
		if doc, err = e.Buckets.Get(ctx, erasure.Bucket); err == nil {
			err = e.Emptied(ctx, doc, node)
		}
	}
	if err != nil {
		return err
	}
	err = e.change(ctx, func(left []store.Erasure) []store.Erasure {
		for i, other := range left {
			if other.Bucket == erasure.Bucket && other.UUID == erasure.UUID && other.Deleted == erasure.Deleted {
				left[i].Nodes, left[i].Serving = lists.Exclude(other.Nodes, node), lists.Exclude(other.Serving, node)
			}
		}
		return left
	})
	if err != nil {
		return err
	}
	e.log(erasure.Bucket, node).Info("documents_erased", "copies", erased.Copies, "deleted", erasure.Deleted)
	e.reviseMap(ctx, erasure.Bucket, node)
	if erased.Admitted { // admit clients last, so that their new documents aren't erased
		return enginecmd.Exec(ctx, e.Send, 0, node, erasure.Bucket, enginecmd.Admit{Load: erased.Load})
	}
	return nil
}

// reviseMap gives a bucket's map a new revision once a node has completed an erasure. That protects
// the bucket if the store is later replaced with an older copy, in which the erasure is still
// pending. The nodes then have a newer map than the store, so the manager notices that the store is
// outdated, and doesn't erase the node again.
func (e *Eraser) reviseMap(ctx context.Context, bucket, node string) {
	_, err := e.Buckets.Update(ctx, bucket, func(*store.BucketDoc) error { return nil })
	if err == nil {
		e.Changed(bucket)
	} else if !errors.Is(err, store.ErrNotFound) {
		e.log(bucket, node).Info("map_not_published", "err", err)
	}
}

func (e *Eraser) erase(ctx context.Context, erasure store.Erasure, node string) (result enginecmd.Erased, err error) {
	// A restarted engine has no buckets, but still has their files. It must open the bucket to
	// delete them.
	opened, err := enginecmd.CreateBucket(ctx, e.Send, node, enginecmd.Create{Bucket: erasure.Bucket, Config: erasure.Config})
	if err != nil {
		return result, err
	}
	if uuid := publish.Parse(opened.Map, erasure.Bucket).UUID; opened.Found && uuid != "" && uuid != erasure.UUID {
		return result, nil // this is a new bucket with the same name: keep it
	}
	if opened.State != "" {
		return result, fmt.Errorf("the bucket is %s", opened.State)
	}
	if err := e.EndReplications(ctx, erasure.Bucket, node); err != nil {
		return result, err
	}
	// If the engine didn't have the bucket open until we opened it above, set Delete so that it
	// closes the bucket afterwards, even for a flush.
	order := enginecmd.Erase{Bucket: erasure.Bucket, Delete: erasure.Deleted || !opened.Found, Deleted: erasure.Deleted}
	if !erasure.Deleted {
		doc, err := e.Buckets.Get(ctx, erasure.Bucket)
		if err != nil {
			return result, err
		}
		loss := cluster.PossibleLoss{
			Since: erasure.Flushed, Reason: "the active was unreachable during the flush, and was only erased later",
		}
		for vb, chain := range doc.Map {
			if chain.Active() == node {
				order.Actives = append(order.Actives, uint16(vb))
			}
			// If the vbucket's active has missed the flush, it may have accepted new writes since,
			// and sent them to its replicas. Emptying any copy in the chain may delete the last
			// trace of those writes, so report a possible loss.
			if chain.Contains(node) && slices.Contains(erasure.Serving, chain.Active()) {
				loss.VBuckets = append(loss.VBuckets, uint16(vb))
			}
		}
		if len(loss.VBuckets) > 0 {
			if err := e.Losing(ctx, doc, loss); err != nil {
				return result, err
			}
		}
	}
	return enginecmd.Ask(ctx, e.Send, 0, node, erasure.Bucket, order)
}
