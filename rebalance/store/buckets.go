package store

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Buckets gives typed access to a [Store]: bucket documents and epochs. Safe for concurrent use,
// also by several managers on the same store.
type Buckets struct {
	store     Store
	documents documentCache
	epochs    epochQueue

	mu     sync.Mutex
	queues map[string]*commitQueue // by bucket
}

// NewBuckets opens a store. It migrates the records that earlier releases have written, and returns
// a *[SchemaError] if the store has an unsupported schema version.
func NewBuckets(ctx context.Context, s Store) (*Buckets, error) {
	if err := checkSchema(ctx, s); err != nil {
		return nil, err
	}
	if err := migrate(ctx, s); err != nil {
		return nil, err
	}
	return &Buckets{store: s, epochs: epochQueue{writing: make(chan struct{}, 1)}, queues: map[string]*commitQueue{}}, nil
}

// Untouched reports whether a store still has to be populated from a configuration. That is the
// case if no manager has ever managed a bucket in the store, or if [SetFilling] has recorded that
// some of the initial buckets may be missing.
func Untouched(ctx context.Context, s Store) (bool, error) {
	_, filling, err := counter(s, record.Filling).Read(ctx)
	if err != nil || filling > 0 {
		return err == nil, err
	}
	_, revision, err := counter(s, record.Epoch).Read(ctx)
	return err == nil && revision == 0, err
}

// SetFilling records whether the initial buckets from a configuration are still being created.
// While that is so, [Untouched] returns true.
func SetFilling(ctx context.Context, s Store, filling bool) error {
	if err := checkSchema(ctx, s); err != nil {
		return err
	}
	if filling {
		return raiseCounter(ctx, s, record.Filling, 1)
	}
	return counter(s, record.Filling).Delete(ctx)
}

// Create stores a new bucket and returns it with its revision. If the bucket already exists, the
// error is [ErrConflict].
func (b *Buckets) Create(ctx context.Context, doc BucketDoc) (BucketDoc, error) {
	doc = doc.Clone()
	value, err := doc.stored()
	if err == nil {
		doc.Revision, err = b.record(doc.Name).Write(ctx, value, 0)
	}
	if err != nil {
		return BucketDoc{}, fmt.Errorf("bucket %q: %w", doc.Name, err)
	}
	return doc, nil
}

// record returns a bucket's document in its stored form, because [documentCache] does the decoding.
func (b *Buckets) record(bucket string) record.Record[[]byte] {
	return record.At[[]byte](b.store, record.Buckets.Of(bucket))
}

// Get returns a bucket, or [ErrNotFound].
func (b *Buckets) Get(ctx context.Context, bucket string) (BucketDoc, error) {
	doc, err := b.Look(ctx, bucket)
	return doc.Clone(), err
}

// Look is like [Buckets.Get], but cheaper because it does not copy the maps. The caller must not
// modify the document.
func (b *Buckets) Look(ctx context.Context, bucket string) (BucketDoc, error) {
	value, revision, err := b.record(bucket).Read(ctx)
	if err != nil {
		return BucketDoc{}, fmt.Errorf("bucket %q: %w", bucket, err)
	}
	return b.decode(bucket, value, revision)
}

// decode returns the document in a bucket's record, or [ErrNotFound].
func (b *Buckets) decode(bucket string, value []byte, revision uint64) (BucketDoc, error) {
	key := record.Buckets.Of(bucket).String()
	if revision == 0 {
		b.documents.forget(key)
		return BucketDoc{}, fmt.Errorf("bucket %q: %w", bucket, ErrNotFound)
	}
	return b.documents.decode(key, value, revision)
}

// List returns all buckets, sorted by name.
func (b *Buckets) List(ctx context.Context) ([]BucketDoc, error) {
	entries, err := b.store.List(ctx, record.Buckets.Prefix())
	if err != nil {
		return nil, err
	}
	docs := make([]BucketDoc, len(entries))
	for i, entry := range entries {
		doc, err := b.documents.decode(entry.Key, entry.Value, entry.Revision)
		if err != nil {
			return nil, err
		}
		docs[i] = doc.Clone()
	}
	return docs, nil
}

// Delete deletes a bucket if it has not changed since doc was read; otherwise the error is
// [ErrConflict].
func (b *Buckets) Delete(ctx context.Context, doc BucketDoc) error {
	return b.store.Delete(ctx, record.Buckets.Of(doc.Name).String(), doc.Revision)
}

// Watch reports changes of a bucket. Call Get after each change; a slow receiver may miss
// intermediate changes, as described at [Store.Watch].
func (b *Buckets) Watch(ctx context.Context, bucket string) (<-chan Change, error) {
	return b.store.Watch(ctx, record.Buckets.Of(bucket).String())
}

// Update changes a bucket: edit gets the current document and modifies it. If the bucket is changed
// concurrently, edit is called again with the new document. An error from edit is returned, and
// nothing changes. Name and Revision cannot be modified.
func (b *Buckets) Update(ctx context.Context, bucket string, edit func(doc *BucketDoc) error) (BucketDoc, error) {
	return b.update(ctx, bucket, func(doc *BucketDoc) error {
		*doc = doc.Clone()
		return edit(doc)
	})
}

// update is like Update, but doesn't copy the document's maps. They are shared with other callers,
// so edit must replace them instead of modifying them.
func (b *Buckets) update(ctx context.Context, bucket string, edit func(doc *BucketDoc) error) (BucketDoc, error) {
	var doc BucketDoc
	var refusal error // it is returned as it is
	_, revision, err := b.record(bucket).Update(ctx, func(value *[]byte, revision uint64) (_ record.Outcome, err error) {
		if doc, refusal = b.decode(bucket, *value, revision); refusal == nil {
			refusal = edit(&doc)
		}
		if refusal != nil {
			return record.Leave, refusal
		}
		doc.Name = bucket
		*value, err = doc.stored()
		return record.Put, err
	})
	if refusal != nil {
		return BucketDoc{}, refusal
	}
	if err != nil {
		return BucketDoc{}, fmt.Errorf("bucket %q: %w", bucket, err)
	}
	doc.Revision = revision
	return doc, nil
}

// SetTarget sets a bucket's fast-forward map, which is the map that a rebalance is working towards.
// A nil target removes it.
func (b *Buckets) SetTarget(ctx context.Context, bucket string, target vbmap.Map) error {
	_, err := b.Update(ctx, bucket, func(doc *BucketDoc) error {
		doc.Target = target
		return nil
	})
	return err
}

// SetServers sets the nodes that hold the bucket.
func (b *Buckets) SetServers(ctx context.Context, bucket string, servers []string) error {
	_, err := b.Update(ctx, bucket, func(doc *BucketDoc) error {
		doc.Servers = servers
		return nil
	})
	return err
}

// Claim records that the operation with the given epoch now owns the bucket. From then on, writes
// to the bucket with a lower epoch are refused, including writes that are already in progress. If a
// higher epoch has already claimed the bucket, the error is a *[StaleEpochError].
func (b *Buckets) Claim(ctx context.Context, bucket string, epoch uint64) error {
	_, err := b.Update(ctx, bucket, func(doc *BucketDoc) error { return doc.claim(epoch) })
	return err
}

// StaleEpochError means that a write was refused, because a higher epoch has claimed the bucket.
type StaleEpochError struct {
	Bucket         string
	Epoch, Current uint64
}

func (e *StaleEpochError) Error() string {
	return fmt.Sprintf("store: bucket %q: epoch %d was superseded by %d", e.Bucket, e.Epoch, e.Current)
}

func (d *BucketDoc) claim(epoch uint64) error {
	if epoch < d.Epoch {
		return &StaleEpochError{Bucket: d.Name, Epoch: epoch, Current: d.Epoch}
	}
	d.Epoch = epoch
	return nil
}

// stored checks the document, and returns its stored form.
func (d *BucketDoc) stored() ([]byte, error) {
	if err := d.validate(); err != nil {
		return nil, err
	}
	if strings.Contains(d.Name, "/") {
		return nil, errors.New("the name must not contain a slash")
	}
	return encode(*d)
}
