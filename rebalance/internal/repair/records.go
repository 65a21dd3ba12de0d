package repair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Each bucket has an [insync.Tracker]. This file keeps it in step with the store, and lets other
// packages use it.

type record struct {
	mu      sync.Mutex
	uuid    string          // of the bucket
	tracker *insync.Tracker // nil until it has been read
	// version counts the attempts to store the tracker's facts.
	version uint64
	// matched is the last poll in which the copies and topologies matched the map. It saves
	// comparing them again while the bucket is idle.
	matched atomic.Pointer[insync.Poll]
	// interrupted maps nodes to the times of interruptions that the tracker has yet to be told of.
	// It doesn't need mu, which is held during writes to the store.
	interrupted sync.Map
}

func (r *Repairer) record(bucket string) *record {
	found, _ := r.records.LoadOrStore(bucket, &record{})
	return found.(*record)
}

// unreadableSuffix is the suffix of the key under which an unreadable record is kept for diagnosis.
// The key can't collide with another, because bucket names contain no slash.
const unreadableSuffix = "/unreadable"

// withRecord calls f with the locked record of a bucket, after reading its tracker from the store
// if necessary.
func (r *Repairer) withRecord(ctx context.Context, doc store.BucketDoc, f func(*record) error) error {
	record := r.record(doc.Name)
	record.mu.Lock()
	defer record.mu.Unlock()
	if record.tracker == nil || record.uuid != doc.UUID {
		value, err := r.Maps.Gaps(ctx, doc.Name)
		if err != nil {
			return err
		}
		tracker, err := insync.Load(doc, value)
		if err != nil {
			r.Log.Error("gaps_unreadable", "part", "janitor", "bucket", doc.Name, "err", err)
			if err := r.Maps.KeepGaps(ctx, doc.Name+unreadableSuffix, value); err != nil {
				return err
			}
		}
		tracker.SetClock(r.now())
		record.uuid, record.tracker = doc.UUID, tracker
	}
	record.tracker.CheckEpoch(doc)
	for node, at := range record.interrupted.Range {
		record.interrupted.CompareAndDelete(node, at)
		record.tracker.StreamsInterrupted(node.(string), at.(time.Time))
	}
	return f(record)
}

// track calls f with the tracker of a bucket. On success, all its facts are in the store.
func (r *Repairer) track(ctx context.Context, doc store.BucketDoc, f func(*insync.Tracker)) error {
	return r.withRecord(ctx, doc, func(record *record) error {
		f(record.tracker)
		return r.store(ctx, doc.Name, record)
	})
}

// peek calls f with the tracker of a bucket, but stores nothing, so that the status stays accurate
// while the store refuses writes. No change to a node or the map may rely on the facts that f sees.
func (r *Repairer) peek(ctx context.Context, doc store.BucketDoc, f func(*insync.Tracker)) error {
	return r.withRecord(ctx, doc, func(record *record) error { f(record.tracker); return nil })
}

func (r *Repairer) store(ctx context.Context, bucket string, record *record) error {
	value, err := record.tracker.TakeRecord(record.uuid)
	if value != nil {
		record.version++
		err = r.Maps.KeepGaps(ctx, bucket, value)
	}
	if err != nil {
		record.tracker.NotStored()
	}
	return err
}

// Forget drops the record of a bucket whose documents have been deleted.
func (r *Repairer) Forget(ctx context.Context, bucket string) error {
	defer r.records.Delete(bucket)
	return errors.Join(r.Maps.KeepGaps(ctx, bucket, nil), r.Maps.KeepGaps(ctx, bucket+unreadableSuffix, nil))
}

// Emptied is [insync.Tracker.Emptied].
func (r *Repairer) Emptied(ctx context.Context, doc store.BucketDoc, node string) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.Emptied(node) })
}

// Refused is [insync.Tracker.Refused]. It does nothing until the bucket's copies have been polled.
func (r *Repairer) Refused(bucket, node string, at time.Time) {
	if found, ok := r.records.Load(bucket); ok {
		record := found.(*record)
		record.mu.Lock()
		defer record.mu.Unlock()
		if record.tracker != nil {
			record.tracker.Refused(node, at)
		}
	}
}

// StreamsInterrupted is [insync.Tracker.StreamsInterrupted] for all buckets. It never waits.
func (r *Repairer) StreamsInterrupted(node string) {
	for _, found := range r.records.Range {
		found.(*record).interrupted.Store(node, r.now())
	}
}

// Claim claims a bucket for an epoch in which other packages set topologies, such as that of a
// rebalance.
func (r *Repairer) Claim(ctx context.Context, bucket string, epoch uint64) error {
	doc, err := r.Maps.Get(ctx, bucket)
	if err != nil {
		return err
	}
	if err := r.track(ctx, doc, func(t *insync.Tracker) { t.BeforeMoves(epoch) }); err != nil {
		return err
	}
	return r.Maps.Claim(ctx, bucket, epoch)
}

// Planned must be called before the moves to a bucket's target. It records the loss of the vbuckets
// that have no chain in the map, but get one. It also stores the purge seqnos of all sources at
// once, which saves [Repairer.RecordSources] a write for each move.
func (r *Repairer) Planned(ctx context.Context, doc store.BucketDoc) error {
	var changes []store.ChainChange
	for vb, chain := range doc.Target {
		changes = append(changes, store.ChainChange{VB: vb, Old: doc.Map[vb], New: chain})
	}
	_, purged := r.readPurges(ctx, doc.Name, r.record(doc.Name).sourcesOf(changes))
	return r.track(ctx, doc, func(t *insync.Tracker) {
		t.Purged(slices.Collect(maps.Keys(purged)), purged)
		t.Recreating(r.now(), doc.Map, doc.Target)
	})
}

// Lose records a possible loss that was caused by something other than a repair.
func (r *Repairer) Lose(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error {
	loss.Found = r.now()
	return r.track(ctx, doc, func(t *insync.Tracker) {
		for _, vb := range loss.VBuckets {
			t.Lose(loss, vb)
		}
	})
}

// AfterRestore is [insync.Tracker.AfterRestore].
func (r *Repairer) AfterRestore(ctx context.Context, doc store.BucketDoc) error {
	return r.track(ctx, doc, (*insync.Tracker).AfterRestore)
}

// Distrust is [insync.Tracker.Distrust].
func (r *Repairer) Distrust(ctx context.Context, doc store.BucketDoc) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.Distrust(r.now(), doc) })
}

// RecordSources stores the purge seqnos of the old actives of moves that have built a copy. It must
// be called before their chains are in the map, or the next manager might trust older purge seqnos.
func (r *Repairer) RecordSources(ctx context.Context, bucket string, changes ...store.ChainChange) error {
	record := r.record(bucket)
	vbs, purged := r.readPurges(ctx, bucket, record.sourcesOf(changes))
	record.mu.Lock()
	defer record.mu.Unlock()
	if record.tracker == nil { // the bucket has just been flushed or deleted
		return nil
	}
	record.tracker.Purged(vbs, purged)
	return r.store(ctx, bucket, record)
}

// sourcesOf returns, by old active, the vbuckets whose moves build a copy.
func (r *record) sourcesOf(changes []store.ChainChange) map[string][]uint16 {
	r.mu.Lock()
	defer r.mu.Unlock()
	sources := map[string][]uint16{}
	for _, change := range changes {
		if r.tracker == nil || r.tracker.Builds(uint16(change.VB), change.Old, change.New) {
			addSource(sources, change.VB, change.Old)
		}
	}
	return sources
}

// Moved records in one write that moves have put their chains into the map.
func (r *Repairer) Moved(ctx context.Context, bucket string, changes ...store.ChainChange) error {
	record := r.record(bucket)
	record.mu.Lock()
	defer record.mu.Unlock()
	if record.tracker == nil { // at worst, a failover is refused until the next janitor run
		return nil
	}
	for _, change := range changes {
		record.tracker.Moved(uint16(change.VB), change.New)
	}
	return r.store(ctx, bucket, record)
}

// The following methods use the results of the last polls, and query no node.

// Safety returns the known state of the copies on the nodes that are up.
func (r *Repairer) Safety(ctx context.Context, doc store.BucketDoc, up func(node string) bool) (s insync.Safety, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { s = t.Safety(r.now(), doc.Map, up) })
	return s, err
}

// KnownLosses returns the losses that [Repairer.DryRun] would report.
func (r *Repairer) KnownLosses(
	ctx context.Context, doc store.BucketDoc, nodes []string, up func(node string) bool,
) (losses []cluster.PossibleLoss, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) {
		serves := func(key insync.Key) bool { return up(key.Node) && t.Served(key) }
		losses = append(t.WithoutNodes(nodes, doc.Map, up), insync.TakenOver(doc, nodes, serves)...)
	})
	return losses, err
}

// Seqnos is [insync.Tracker.Seqnos].
func (r *Repairer) Seqnos(ctx context.Context, doc store.BucketDoc, vb uint16) (seqnos map[string]uint64, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { seqnos = t.Seqnos(vb, doc.Map[vb]) })
	return seqnos, err
}

// AcknowledgeLosses stops reporting the possible losses of a bucket, and returns them. What is
// known about its copies doesn't change.
func (r *Repairer) AcknowledgeLosses(ctx context.Context, doc store.BucketDoc) (losses []cluster.PossibleLoss, err error) {
	err = r.withRecord(ctx, doc, func(record *record) error {
		before := record.tracker.Clone()
		losses = record.tracker.AcknowledgeLosses()
		err := r.store(ctx, doc.Name, record)
		if err != nil { // the operator hasn't seen them yet
			before.NotStored()
			record.tracker, losses = before, nil
		}
		return err
	})
	return losses, err
}

// Sample is [insync.Tracker.Sample] for a bucket.
func (r *Repairer) Sample(ctx context.Context, doc store.BucketDoc, node string) (sample insync.Branch, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { sample = t.Sample(node) })
	return sample, err
}
