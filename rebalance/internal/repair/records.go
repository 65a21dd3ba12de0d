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

// Each bucket has an [insync.Tracker]. This file loads that tracker from the store, stores its
// facts when they change, and lets other packages use it.

// record is a bucket's tracker, together with what is needed to share it between goroutines.
type record struct {
	// mu guards uuid, tracker and version. It is held during reads from the store and writes to it,
	// so that records are stored in order.
	mu sync.Mutex
	// uuid is the UUID of the bucket that the tracker belongs to. If the bucket is deleted and
	// created again, it gets another tracker.
	uuid string
	// tracker is nil until it has been read from the store.
	tracker *insync.Tracker
	// version counts the attempts to store the tracker's facts. [Repairer.Watch] compares it before
	// and after a poll. If it has changed, another operation has updated the tracker meanwhile, and
	// the poll's answers may be older than what the tracker knows.
	version uint64
	// matched is the last poll in which the copies and topologies matched the map. It saves
	// comparing them again while the bucket is idle.
	matched atomic.Pointer[insync.Poll]
	// interrupted has the interruptions of streams that have yet to be passed to the tracker. It
	// maps a node to the time of its interruption. It isn't guarded by mu, so that
	// [Repairer.StreamsInterrupted] never has to wait for the store.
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

// track calls f with the tracker of a bucket, and then stores the facts if they have changed. If it
// returns no error, the caller may act on those facts.
func (r *Repairer) track(ctx context.Context, doc store.BucketDoc, f func(*insync.Tracker)) error {
	return r.withRecord(ctx, doc, func(record *record) error {
		f(record.tracker)
		return r.store(ctx, doc.Name, record)
	})
}

// peek calls f with the tracker of a bucket, but stores nothing. So it still works while the store
// refuses writes, which keeps the status accurate. The facts that f sees may not be in the store
// yet, so no change to a node or to the map may rely on them.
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

// Forget drops the tracker and the stored record of a bucket that has been flushed or deleted.
func (r *Repairer) Forget(ctx context.Context, bucket string) error {
	defer r.records.Delete(bucket)
	return errors.Join(r.Maps.KeepGaps(ctx, bucket, nil), r.Maps.KeepGaps(ctx, bucket+unreadableSuffix, nil))
}

// Emptied records that a flush has emptied the copies of a node that refuses clients: see
// [insync.Tracker.Emptied].
func (r *Repairer) Emptied(ctx context.Context, doc store.BucketDoc, node string) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.Emptied(node) })
}

// Refused records that a node was found not to admit clients to a bucket at the given time, so that
// the status shows that before the next poll: see [insync.Tracker.Refused]. It does nothing if the
// bucket's tracker hasn't been loaded yet.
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

// StreamsInterrupted records that the streams into a node may just have ended, in all buckets: see
// [insync.Tracker.StreamsInterrupted]. It never blocks.
func (r *Repairer) StreamsInterrupted(node string) {
	for _, found := range r.records.Range {
		found.(*record).interrupted.Store(node, r.now())
	}
}

// Claim claims a bucket for an epoch on behalf of another package that sets topologies itself, as a
// rebalance does.
//
// A repair may have taken some replicas out of their topologies, and the tracker then assumes that
// they confirm no durable writes. But the other package may put any member of a chain into a
// topology. So Claim first records that all those replicas may confirm durable writes again.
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

// Planned must be called once a rebalance has stored its target map, before the first move. It does
// two things:
//
//   - It records the loss of the vbuckets that have no copy left, because the moves will recreate
//     them empty.
//   - It stores the purge seqnos of all the moves' sources in one write. [Repairer.RecordSources]
//     then only has to write again if one of them has changed.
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

// AfterRestore drops the facts that may be false because they come from an older copy of the store:
// see [insync.Tracker.AfterRestore].
func (r *Repairer) AfterRestore(ctx context.Context, doc store.BucketDoc) error {
	return r.track(ctx, doc, (*insync.Tracker).AfterRestore)
}

// Distrust is for a cluster that has lost the nodes that held a majority of its store, so that the
// remaining store may be out of date. It makes the bucket's tracker drop what it knows about which
// replicas are in sync, and records a possible loss: see [insync.Tracker.Distrust].
func (r *Repairer) Distrust(ctx context.Context, doc store.BucketDoc) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.Distrust(r.now(), doc) })
}

// RecordSources stores the purge seqnos of the actives from which the given moves have built new
// copies. A new copy lacks the tombstones that its source had purged, but its own purge seqno
// doesn't show that: see insync/purges.go.
//
// It must be called before the new chains are in the map. If the manager died in between, the next
// manager might otherwise use the new copies while the stored purge seqnos are still too low.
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

// sourcesOf returns the vbuckets whose moves build a new copy. They are grouped by the node that
// has the vbucket's active before the move, which is the source of that copy.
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

// Moved tells the bucket's tracker that the given moves have finished, and that their new chains
// are in the map. It records all of them with one write to the store.
func (r *Repairer) Moved(ctx context.Context, bucket string, changes ...store.ChainChange) error {
	record := r.record(bucket)
	record.mu.Lock()
	defer record.mu.Unlock()
	if record.tracker == nil {
		// The tracker isn't loaded, so the moves aren't recorded. At worst, some copies still count
		// as out of sync, and a failover is refused until the janitor's next run.
		return nil
	}
	for _, change := range changes {
		record.tracker.Moved(uint16(change.VB), change.New)
	}
	return r.store(ctx, bucket, record)
}

// The following methods answer from what the bucket's tracker has learnt in earlier polls. They
// send no request to any node.

// Safety returns the known state of the copies on the nodes that are up.
func (r *Repairer) Safety(ctx context.Context, doc store.BucketDoc, up func(node string) bool) (s insync.Safety, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { s = t.Safety(r.now(), doc.Map, up) })
	return s, err
}

// KnownLosses returns the losses that are possible if the given nodes are failed over. They are the
// losses that [Repairer.DryRun] would report if its poll found nothing new.
func (r *Repairer) KnownLosses(
	ctx context.Context, doc store.BucketDoc, nodes []string, up func(node string) bool,
) (losses []cluster.PossibleLoss, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) {
		serves := func(key insync.Key) bool { return up(key.Node) && t.Served(key) }
		losses = append(t.WithoutNodes(nodes, doc.Map, up), insync.TakenOver(doc, nodes, serves)...)
	})
	return losses, err
}

// Seqnos returns the last known high seqno of each copy in a vbucket's chain: see
// [insync.Tracker.Seqnos].
func (r *Repairer) Seqnos(ctx context.Context, doc store.BucketDoc, vb uint16) (seqnos map[string]uint64, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { seqnos = t.Seqnos(vb, doc.Map[vb]) })
	return seqnos, err
}

// AcknowledgeLosses stops reporting the possible losses of a bucket, and returns those losses. It
// doesn't change what the tracker knows about the bucket's copies.
func (r *Repairer) AcknowledgeLosses(ctx context.Context, doc store.BucketDoc) (losses []cluster.PossibleLoss, err error) {
	err = r.withRecord(ctx, doc, func(record *record) error {
		before := record.tracker.Clone()
		losses = record.tracker.AcknowledgeLosses()
		err := r.store(ctx, doc.Name, record)
		if err != nil {
			// The call fails, so the operator won't be shown the losses. Restore the tracker, so
			// that it keeps reporting them.
			before.NotStored()
			record.tracker, losses = before, nil
		}
		return err
	})
	return losses, err
}

// Sample returns one failover log entry that is known to be in a node's files of a bucket. The
// caller can look for that entry in an engine, to find out whether the engine has this node's data.
// The entry's UUID is 0 if none is known: see [insync.Tracker.Sample].
func (r *Repairer) Sample(ctx context.Context, doc store.BucketDoc, node string) (sample insync.Branch, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { sample = t.Sample(node) })
	return sample, err
}
