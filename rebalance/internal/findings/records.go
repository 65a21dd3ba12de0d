package findings

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const (
	// maxFindings is how many vbuckets of one bucket may have a finding. It keeps the bucket's
	// record below the size limit of common stores.
	maxFindings = 4096
	// storeTimeout bounds the loading, saving or deletion of a record.
	storeTimeout = 5 * time.Second
)

// Records keeps the findings of all buckets, in the store and in memory. It is safe for concurrent
// use, and reads don't wait for writes. On a nil *Records, [Records.Of] returns no findings and
// [Records.Update] does nothing.
type Records struct {
	Store store.Store
	Log   *slog.Logger
	// Lose is called to report a possible loss when documents may have expired too early on an
	// active.
	Lose func(context.Context, store.BucketDoc, cluster.PossibleLoss) error

	buckets sync.Map // from a bucket's name to its *entry
}

// entry is the state of one bucket.
type entry struct {
	// latest is the bucket's newest record, or nil until the record has been loaded from the store.
	// It may be newer than the stored record.
	latest atomic.Pointer[document]
	// writing is held during an update, so that a bucket's updates run one at a time. It also
	// guards isUnsaved, which means that the store may not have the latest record yet.
	writing   sync.Mutex
	isUnsaved bool
}

// document is the stored form of a bucket's findings. An update replaces it and never
// modifies it, so readers need no lock.
//
// If the store is replaced with an older copy of itself, the older record is used as it is. That is
// the safe choice, because findings protect copies, and package scrub checks each finding again
// until it ends. It has two costs:
//
//   - A finding that has been resolved since may block moves until it is checked again. A copy that
//     was deleted on purpose may also be reported as a possible loss.
//   - Findings that were made since are lost. The next comparison finds the same faults again, but
//     only among the copies that are in a chain.
type document struct {
	// UUID is the bucket's UUID. A record with another UUID belongs to an earlier bucket of the
	// same name, and is ignored.
	UUID     string `json:"uuid"`
	VBuckets Bucket `json:"vbuckets,omitempty"`
}

func (r *Records) entry(bucket string) *entry {
	found, _ := r.buckets.LoadOrStore(bucket, &entry{})
	return found.(*entry)
}

// Of returns a bucket's findings, adjusted to the chains in doc. The findings are cached, so only
// the first successful call for a bucket reads the store.
func (r *Records) Of(ctx context.Context, doc store.BucketDoc) (Bucket, error) {
	if r == nil {
		return nil, nil
	}
	return r.findingsIn(ctx, doc, r.entry(doc.Name))
}

// findingsIn returns the [Finding] values in a bucket's cache entry, and loads them from the store
// if necessary. The caller passes the entry, because a second lookup could return a different one
// if the bucket has been deleted meanwhile.
func (r *Records) findingsIn(ctx context.Context, doc store.BucketDoc, e *entry) (Bucket, error) {
	if e.latest.Load() == nil {
		stored, err := r.load(ctx, doc)
		if err != nil {
			return nil, fmt.Errorf("reading the findings of %q: %w", doc.Name, err)
		}
		e.latest.CompareAndSwap(nil, stored)
	}
	b := Bucket{}
	if latest := e.latest.Load(); latest.UUID == doc.UUID {
		for vb, f := range latest.VBuckets {
			if int(vb) < len(doc.Map) {
				b[vb] = f.in(doc.Map[vb])
			}
		}
	}
	return b, nil
}

// Known returns the finding of one vbucket as it applies to the given chain. It only looks in
// memory, so it never waits. It knows no findings until the bucket's record has been loaded by
// [Records.Of] or [Records.Update]. Every repair of a bucket calls Update.
func (r *Records) Known(bucket string, vb uint16, chain vbmap.Chain) Finding {
	if latest := r.entry(bucket).latest.Load(); latest != nil {
		return latest.VBuckets[vb].in(chain)
	}
	return Finding{}
}

// IsEmpty reports whether no bucket has a finding. Like [Records.Known], it only sees the records
// that have already been loaded.
func (r *Records) IsEmpty() bool {
	for _, e := range r.buckets.Range {
		if latest := e.(*entry).latest.Load(); latest != nil && len(latest.VBuckets) > 0 {
			return false
		}
	}
	return true
}

func (r *Records) load(ctx context.Context, doc store.BucketDoc) (*document, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	stored, _, err := r.record(doc.Name).Read(ctx)
	if corrupt, ok := errors.AsType[*store.CorruptError](err); ok {
		r.Log.Error("findings_unreadable", "key", corrupt.Key, "err", corrupt.Err)
		return unknownRecord(doc), nil
	}
	return &stored, err
}

func (r *Records) record(bucket string) record.Record[document] {
	return record.At[document](r.Store, record.Findings.Of(bucket))
}

// unknownRecord stands in for a record that can't be decoded. An error would stop all repairs of
// the bucket for good, whereas a comparison finds the same differences again.
func unknownRecord(doc store.BucketDoc) *document {
	r := &document{UUID: doc.UUID, VBuckets: Bucket{}}
	for vb := range doc.Map {
		r.VBuckets[uint16(vb)] = Finding{Recheck: true, Unknown: true}
	}
	return r
}

// ErrNotStored means that changed findings could not be written to the store. They still apply in
// this manager, but the next manager wouldn't know of them.
var ErrNotStored = errors.New("the findings could not be stored")

// Update edits the [Finding] values of a bucket, and stores them if they have changed. Each call
// also checks the clock, and reports a possible loss of documents if the time in a [Finding].Due
// has been reached.
//
// If the write to the store fails, the error wraps [ErrNotStored]. The edit still takes effect in
// memory, and the next call of Update tries to store it again.
func (r *Records) Update(ctx context.Context, doc store.BucketDoc, edit func(Bucket) error) error {
	if r == nil {
		return nil
	}
	e := r.entry(doc.Name)
	e.writing.Lock()
	defer e.writing.Unlock()
	b, err := r.findingsIn(ctx, doc, e)
	if err != nil {
		return err
	}
	if err := edit(b); err != nil {
		return err
	}
	r.reportExpiries(ctx, doc, b)
	maps.DeleteFunc(b, func(_ uint16, f Finding) bool { return f.hasOnlySlowClocks() && len(f.SlowClocks) == 0 })
	if b.countLimited() > maxFindings {
		return fmt.Errorf("%q has findings in more than %d vbuckets", doc.Name, maxFindings)
	}
	next, latest := &document{doc.UUID, b}, e.latest.Load()
	if len(b)+len(latest.VBuckets) > 0 && !reflect.DeepEqual(next, latest) {
		e.latest.Store(next)
		e.isUnsaved = true
	}
	if !e.isUnsaved {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	if err := r.record(doc.Name).Save(ctx, *next); err != nil {
		return fmt.Errorf("%w: %w", ErrNotStored, err)
	}
	e.isUnsaved = false
	return nil
}

// reportExpiries reports a possible loss for each vbucket whose active may by now have deleted
// documents because of wrong expiry times. It records in b that it has done so. If the report
// fails, b stays as it is, so that the next update tries again.
func (r *Records) reportExpiries(ctx context.Context, doc store.BucketDoc, b Bucket) {
	loss := cluster.PossibleLoss{Since: cluster.Unwatched, Reason: "documents may have expired earlier on the active than in another copy"}
	next := Bucket{}
	for _, vb := range slices.Sorted(maps.Keys(b)) {
		var isLoss bool
		if next[vb], isLoss = b[vb].at(time.Now(), doc.Map[vb]); isLoss {
			loss.VBuckets = append(loss.VBuckets, vb)
		}
	}
	if loss.VBuckets != nil {
		if err := r.Lose(ctx, doc, loss); err != nil {
			r.Log.Warn("findings_not_stored", "bucket", doc.Name, "err", err)
			return
		}
	}
	maps.Copy(b, next)
}

// Forget drops the findings of a bucket that has been flushed or deleted.
func (r *Records) Forget(ctx context.Context, doc store.BucketDoc, isDeleted bool) error {
	if !isDeleted {
		return r.Update(ctx, doc, func(b Bucket) error { clear(b); return nil })
	}
	defer r.buckets.Delete(doc.Name)
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return r.record(doc.Name).Delete(ctx)
}
