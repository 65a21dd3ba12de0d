package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Each chain is committed with its own compare-and-set, but a rebalance commits many chains at
// about the same time, and every write rewrites the whole document. So commits that arrive during a
// write, or soon after it, are batched into the next write. Each commit still succeeds or fails on
// its own.

// ChainChange is a compare-and-set operation on one vbucket's chain.
type ChainChange struct {
	VB       int
	Old, New vbmap.Chain
}

// ChainConflictError means that the chain has changed since it was read; errors.Is finds
// [ErrConflict].
type ChainConflictError struct {
	Bucket          string
	VB              int
	Expected, Found vbmap.Chain
}

func (e *ChainConflictError) Error() string {
	return fmt.Sprintf("%v: bucket %q: vb %d has chain %v, not %v", ErrConflict, e.Bucket, e.VB, e.Found, e.Expected)
}

func (e *ChainConflictError) Unwrap() error { return ErrConflict }

// UpdateChain is UpdateChains for a single chain, without an epoch.
func (b *Buckets) UpdateChain(ctx context.Context, bucket string, vb int, old, updated vbmap.Chain) error {
	return b.UpdateChains(ctx, bucket, 0, ChainChange{VB: vb, Old: old, New: updated})
}

// UpdateChains changes chains of a bucket's map from Old to New, atomically. A chain that is
// already New counts as changed, so a call can be repeated if its answer was lost. If a chain is
// neither Old nor New, the error is a *[ChainConflictError].
//
// It also claims the bucket for epoch, as [Buckets.Claim] does; epoch 0 claims nothing
// and is never refused.
func (b *Buckets) UpdateChains(ctx context.Context, bucket string, epoch uint64, changes ...ChainChange) error {
	queue := b.queueOf(bucket)
	c := &commit{epoch: epoch, changes: changes, done: make(chan struct{})}
	b.enqueue(queue, c)
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
		b.leave(queue, c)
		return ctx.Err()
	case queue.writing <- struct{}{}:
	}
	defer func() { <-queue.writing }()
	queue.awaitNextWrite(ctx, c)
	batch := b.takeAll(queue)
	if len(batch) > 0 { // if empty, the previous writer has written ours too
		b.writeBatch(ctx, bucket, queue, batch)
	}
	select {
	case <-c.done:
		return c.err
	default:
		b.leave(queue, c)
		return ctx.Err()
	}
}

// commitQueue collects the calls of [Buckets.UpdateChains] for one bucket, so that several can be
// stored with a single write.
type commitQueue struct {
	// writing is a semaphore for the current writer.
	writing chan struct{}
	// nextWrite is when the next write may begin. Only the current writer may access it.
	nextWrite time.Time
	// Buckets.mu guards waiting.
	waiting []*commit
}

const (
	// pausePerVBucket sets the pause between two writes of a bucket's [BucketDoc] to the store. It
	// is per vbucket, because each write encodes the whole vbucket map. The pause is about ten
	// times the CPU time of a write, or 1 ms for a typical bucket.
	pausePerVBucket = time.Microsecond
	// maxSharedPause caps the pause between two writes to a store that several managers share. The
	// pause delays the commit of a vbucket's new chain, and the clients of that vbucket have to
	// wait for the commit.
	maxSharedPause = 100 * time.Millisecond
)

// pauseAfter returns how long to wait before writing a bucket's document again, given how long the
// last write took. The changes that arrive during the pause are batched into the next write.
//
// The pause grows with the number of vbuckets. If several managers share the store, each write
// loads several machines. The pause is then extended to four times the duration of the write, up to
// maxSharedPause, so that the store is normally busy for at most a fifth of the time.
func (b *Buckets) pauseAfter(write time.Duration, vbuckets int) time.Duration {
	rest := time.Duration(vbuckets) * pausePerVBucket
	if _, shared := b.store.(Leased); shared {
		return max(rest, min(4*write, maxSharedPause))
	}
	return rest
}

// awaitNextWrite sleeps until the bucket's document may be written again. It returns early if ctx
// ends, or if another caller's write has already stored c.
func (q *commitQueue) awaitNextWrite(ctx context.Context, c *commit) {
	pause := time.Until(q.nextWrite)
	if pause <= 0 {
		return
	}
	select {
	case <-time.After(pause):
	case <-c.done:
	case <-ctx.Done():
	}
}

// commit holds the arguments and the result of one call of UpdateChains. The result, err, may only
// be read once the done channel is closed.
type commit struct {
	epoch   uint64
	changes []ChainChange
	done    chan struct{}
	err     error
}

func (b *Buckets) queueOf(bucket string) *commitQueue {
	b.mu.Lock()
	defer b.mu.Unlock()
	queue := b.queues[bucket]
	if queue == nil {
		queue = &commitQueue{writing: make(chan struct{}, 1)}
		b.queues[bucket] = queue
	}
	return queue
}

func (b *Buckets) enqueue(queue *commitQueue, commits ...*commit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	queue.waiting = append(queue.waiting, commits...)
}

func (b *Buckets) leave(queue *commitQueue, c *commit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	queue.waiting = slices.DeleteFunc(queue.waiting, func(other *commit) bool { return other == c })
}

func (b *Buckets) takeAll(queue *commitQueue) []*commit {
	b.mu.Lock()
	defer b.mu.Unlock()
	batch := queue.waiting
	queue.waiting = nil
	return batch
}

// writeBatch stores all commits in batch with a single write. ctx is the context of the one caller
// that writes on behalf of all. If the write fails because ctx has ended, the other callers may
// still be waiting. So the commits are then put back in the queue, for one of those callers to
// write.
func (b *Buckets) writeBatch(ctx context.Context, bucket string, queue *commitQueue, batch []*commit) {
	began := time.Now()
	doc, err := b.update(ctx, bucket, func(doc *BucketDoc) error {
		doc.Map = slices.Clone(doc.Map)
		changed := false
		for _, c := range batch {
			c.err = c.apply(doc)
			changed = changed || c.err == nil
		}
		if !changed {
			return errNothingToWrite
		}
		return nil
	})
	if err != nil && ctx.Err() != nil {
		b.enqueue(queue, batch...)
		return
	}
	if err == nil {
		queue.nextWrite = time.Now().Add(b.pauseAfter(time.Since(began), doc.VBuckets))
		b.documents.keep(record.Buckets.Of(bucket).String(), doc)
	}
	for _, c := range batch {
		if err != nil && !errors.Is(err, errNothingToWrite) {
			c.err = err
		}
		close(c.done)
	}
}

// errNothingToWrite ends a batch if every commit in it was refused.
var errNothingToWrite = errors.New("store: nothing to write")

// apply applies the changes, or returns an error and leaves the document as it was.
func (c *commit) apply(doc *BucketDoc) error {
	if c.epoch != 0 && c.epoch < doc.Epoch {
		return &StaleEpochError{Bucket: doc.Name, Epoch: c.epoch, Current: doc.Epoch}
	}
	for _, change := range c.changes {
		if change.VB < 0 || change.VB >= len(doc.Map) {
			return fmt.Errorf("bucket %q: vb %d: %w", doc.Name, change.VB, ErrNotFound)
		}
		found := doc.Map[change.VB]
		if !found.Equal(change.Old) && !found.Equal(change.New) {
			return &ChainConflictError{Bucket: doc.Name, VB: change.VB, Expected: change.Old, Found: found}
		}
		if err := vbmap.ValidateChain(change.VB, change.New, vbmap.Rules{}); err != nil {
			return fmt.Errorf("bucket %q: %w", doc.Name, err)
		}
	}
	for _, change := range c.changes {
		doc.Map[change.VB] = change.New.Clone()
	}
	doc.Epoch = max(doc.Epoch, c.epoch)
	return nil
}
