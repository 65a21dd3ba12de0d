// Package erase deletes the documents of flushed and deleted buckets from the nodes, and continues
// after any failure or restart.
package erase

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options configure an [Eraser].
type Options struct {
	Buckets *store.Buckets
	Send    enginecmd.Send
	// Locks has the lock that must be held while a bucket is created or deleted on a node.
	Locks *enginecmd.KeyedLock
	// Open loads the bucket of an erasure on a node, unless the node has loaded a bucket of that
	// name. It fails if the node must not be used.
	Open func(ctx context.Context, erasure store.Erasure, node string) (enginecmd.Created, error)
	// Allowed is called before a node's copies of a bucket are erased. If it returns an error,
	// nothing is deleted, and the erasure stays pending.
	Allowed func(ctx context.Context, bucket, node string) error
	// Recall brings the stored erasures up to date with what a node's agent remembers of them.
	// Remembers reports whether that agent had anything to contribute. Share gives the stored
	// erasures to the agents that answer.
	Recall    func(ctx context.Context, node string) error
	Remembers func(node string) bool
	Share     func(ctx context.Context)
	// EndReplications ends the replications into a node. They would fill its emptied copies again,
	// from nodes that still have the old documents.
	EndReplications func(ctx context.Context, bucket, node string) error
	// Emptied is called after a flush has emptied a node whose traffic was disabled, as it is after
	// a restart. It must record this, so that the missing documents aren't later blamed on a crash.
	Emptied func(ctx context.Context, doc store.BucketDoc, node string) error
	// Save and Losing are called before a flush empties copies that may have received writes since
	// the flush. Save writes copies to files, and Losing stores the report that clients will no
	// longer see those writes.
	Save   func(ctx context.Context, node string, what workercmd.Save) error
	Losing func(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error
	// Changed is called to have a bucket's map published to the nodes again.
	Changed func(bucket string)
	Log     *slog.Logger
}

// Eraser executes the erasures in [store.Buckets.Erasures]. Until a node has erased its copies,
// they must not be used. Its methods may be called from any goroutine.
type Eraser struct {
	Options
	// writing serialises updates of the stored list of pending erasures. mu guards left, which is
	// the copy of that list in memory.
	writing sync.Mutex
	mu      sync.Mutex
	left    []store.Erasure
}

// New returns an eraser without erasures. Call [Eraser.Load] first.
func New(o Options) *Eraser { return &Eraser{Options: o} }

// Load reads the pending erasures from the store. These are the flushes and deletions of buckets
// that an earlier manager hasn't completed on all nodes.
func (e *Eraser) Load(ctx context.Context) error {
	e.writing.Lock()
	defer e.writing.Unlock()
	left, err := e.Buckets.Erasures(ctx)
	if err == nil {
		e.cache(left)
	}
	return err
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
func (e *Eraser) Begin(ctx context.Context, erasure store.Erasure) (err error) {
	if erasure.Generation, err = e.Buckets.Generation(ctx); err != nil {
		return err
	}
	erasure.Flushed = time.Now()
	return e.change(ctx, func(left []store.Erasure) []store.Erasure { return withErasure(left, erasure) })
}

// Protect records that nodes may go on serving clients although they have yet to carry out a
// bucket's flush. Their active copies are then saved before they are erased.
func (e *Eraser) Protect(ctx context.Context, bucket string, nodes []string) error {
	return e.change(ctx, func(left []store.Erasure) []store.Erasure {
		for i, x := range left {
			if x.Bucket == bucket && !x.Deleted {
				left[i].Serving = lists.Union(x.Serving, lists.Intersect(nodes, x.Nodes))
			}
		}
		return left
	})
}

// withErasure adds a flush or deletion of a bucket to the list of pending ones. It takes over the
// nodes of an earlier flush, so that no node has to erase the bucket twice.
func withErasure(left []store.Erasure, added store.Erasure) []store.Erasure {
	left = slices.DeleteFunc(left, func(earlier store.Erasure) bool {
		if earlier.Bucket != added.Bucket || earlier.UUID != added.UUID {
			return false
		}
		added.Nodes = slices.Sorted(slices.Values(lists.Union(added.Nodes, earlier.Nodes)))
		added.Outside = lists.Union(added.Outside, lists.Intersect(earlier.Outside, earlier.Nodes))
		// Those nodes' copies are from before the earlier flush, so the branches that the other
		// nodes have now say nothing about them.
		added.Unrelated = lists.Union(added.Unrelated, earlier.Nodes)
		return true
	})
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
	if erasure := e.next(bucket, node); erasure != nil {
		if err := e.Recall(ctx, node); err != nil {
			return &Error{Deleted: erasure.Deleted, Err: err}
		}
	}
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

// savingTimeout is the timeout of an attempt that saves copies first, because the next attempt
// would have to save them again. A save that makes no progress, or a node that goes down, ends the
// attempt sooner.
const savingTimeout = time.Hour

// Try makes one attempt to complete the pending bucket flushes and deletions on each node.
func (e *Eraser) Try(ctx context.Context) {
	type place struct{ bucket, node string }
	timeouts := map[place]time.Duration{}
	for _, erasure := range e.Left() {
		for _, node := range erasure.Nodes {
			timeouts[place{erasure.Bucket, node}] = attemptTimeout
		}
		for _, node := range erasure.Serving {
			timeouts[place{erasure.Bucket, node}] = savingTimeout
		}
	}
	var group task.Group
	for at, timeout := range timeouts {
		group.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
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
	erased, err := e.erase(ctx, erasure, node)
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
	e.Share(ctx)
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

// erase deletes a node's copies, if they are from before the erasure.
func (e *Eraser) erase(ctx context.Context, erasure store.Erasure, node string) (result enginecmd.Erased, err error) {
	// A restarted engine has no buckets, but still has their files. It must open the bucket to
	// delete them.
	opened, err := e.Open(ctx, erasure, node)
	if err != nil {
		return result, err
	}
	if uuid := publish.Parse(opened.Map, erasure.Bucket).UUID; opened.Found && uuid != "" && uuid != erasure.UUID {
		return result, nil // this is a new bucket with the same name: keep it
	}
	if opened.State != "" {
		return result, fmt.Errorf("the bucket is %s", opened.State)
	}
	has, err := e.readHoldings(ctx, erasure.Bucket, node)
	if err != nil {
		return result, err
	}
	switch isDue, err := e.isDue(ctx, has, erasure, node); {
	case err != nil:
		return result, err
	case !isDue && erasure.Deleted && !opened.Found: // a new bucket of that name must not find these files loaded
		return result, enginecmd.Exec(ctx, e.Send, 0, node, erasure.Bucket, enginecmd.Unload{Bucket: erasure.Bucket, Load: has.Load})
	case !isDue:
		return result, nil
	}
	if err := e.Allowed(ctx, erasure.Bucket, node); err != nil {
		return result, err
	}
	if err := e.EndReplications(ctx, erasure.Bucket, node); err != nil {
		return result, err
	}
	if erasure.Deleted {
		order := enginecmd.Erase{Bucket: erasure.Bucket, Delete: true, Deleted: true}
		result, err = enginecmd.Ask(ctx, e.Send, 0, node, erasure.Bucket, order)
	} else {
		result, err = e.flush(ctx, erasure, node, has, !opened.Found)
	}
	if err == nil {
		e.log(erasure.Bucket, node).Info("documents_erased", "copies", result.Copies, "deleted", erasure.Deleted)
	}
	return result, err
}

// flush empties a node's copies. If unloads is set, the engine closes the bucket afterwards.
func (e *Eraser) flush(
	ctx context.Context, erasure store.Erasure, node string, has holdings, unloads bool,
) (result enginecmd.Erased, err error) {
	doc, err := e.Buckets.Get(ctx, erasure.Bucket)
	isStored := err == nil && doc.UUID == erasure.UUID // otherwise the bucket has yet to be adopted
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return result, err
	}
	if has.Admits && slices.Contains(erasure.Exited, node) { // a firewall may have refused the connections
		erasure.Serving = lists.Union(erasure.Serving, []string{node})
		if err := e.Protect(ctx, erasure.Bucket, []string{node}); err != nil {
			return result, err
		}
	}
	if len(erasure.Serving) > 0 {
		if !isStored {
			return result, errNotStored
		}
		if err := e.saveLaterWrites(ctx, erasure, doc, node); err != nil {
			return result, err
		}
	}
	order := enginecmd.Erase{Bucket: erasure.Bucket, Delete: unloads}
	for _, vb := range slices.Sorted(maps.Keys(has.copies)) {
		isReplaced := isStored && (int(vb) >= len(doc.Map) || doc.Map[vb].Active() != node)
		// The stored map may be from before the node's failover, which the erasure knows of.
		if !isReplaced && !slices.Contains(erasure.Outside, node) {
			order.Actives = append(order.Actives, vb)
		}
	}
	result, err = enginecmd.Ask(ctx, e.Send, 0, node, erasure.Bucket, order)
	if err == nil && isStored && !result.Admitted && result.Copies > 0 {
		err = e.Emptied(ctx, doc, node)
	}
	return result, err
}

var errNotStored = errors.New("clients may have written to it since, and those writes can't be saved until the bucket is adopted")

// saveLaterWrites prepares the flush of a node in a bucket whose actives may have gone on serving
// clients. It reports a possible loss, and writes the node's own actives to files. Nothing records
// where the later writes begin, so the files have the whole copies.
func (e *Eraser) saveLaterWrites(ctx context.Context, erasure store.Erasure, doc store.BucketDoc, node string) error {
	if slices.Contains(erasure.Serving, node) {
		if err := e.saveActives(ctx, doc, node); err != nil {
			return fmt.Errorf("clients may have written to it since, and those writes can't be saved: %w", err)
		}
	}
	loss := cluster.PossibleLoss{Since: erasure.Flushed, Reason: "the active was unreachable during the flush, and was only erased later"}
	for vb, chain := range doc.Map {
		// The active has also sent the later writes to its replicas, which may have the last trace
		// of them.
		if chain.Contains(node) && slices.Contains(erasure.Serving, chain.Active()) {
			loss.VBuckets = append(loss.VBuckets, uint16(vb))
		}
	}
	if len(loss.VBuckets) == 0 {
		return nil
	}
	return e.Losing(ctx, doc, loss)
}

func (e *Eraser) saveActives(ctx context.Context, doc store.BucketDoc, node string) error {
	what := workercmd.Save{Bucket: doc.Name, UUID: doc.UUID, VBuckets: doc.VBuckets}
	if _, err := enginecmd.Ask(ctx, e.Send, 0, node, doc.Name, enginecmd.Shut{}); err != nil { // the janitor admits clients again
		return err
	}
	copies, err := enginecmd.Ask(ctx, e.Send, 0, node, doc.Name, enginecmd.ReadCopies{Items: true})
	if err != nil {
		return err
	}
	for _, vb := range slices.Sorted(maps.Keys(copies)) {
		if c := copies[vb]; c.State == mcbp.VBucketActive && c.HighSeqno > 0 {
			what.Tails = append(what.Tails, workercmd.Tail{VB: vb, UUID: c.UUID, To: c.HighSeqno, Open: true, Whole: true})
		}
	}
	if len(what.Tails) == 0 {
		return nil
	}
	return e.Save(ctx, node, what)
}
