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

// Each bucket has an [insync.Tracker]. This file loads the tracker from the store, saves it when it
// changes, and lets other packages use it.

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
	// version is incremented by each attempt to write the tracker to the store. If it changes while
	// [Repairer.Watch] is polling, another operation has updated the tracker. The poll's answers
	// may then be older than what the tracker already knows.
	version uint64
	// matched caches the last poll whose copies and topologies all matched the map. An idle bucket
	// keeps giving the same answers, which then needn't be compared with the map again.
	matched atomic.Pointer[insync.Poll]
	// interrupted has the interruptions of streams that have yet to be passed to the tracker. It
	// maps a node to the time of its interruption. It isn't guarded by mu, so that
	// [Repairer.StreamsInterrupted] never has to wait for the store.
	interrupted sync.Map
	// awaited is nil until [Repairer.AwaitPersisted] succeeds.
	awaited atomic.Pointer[awaitedDisks]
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

// track calls f with a bucket's [insync.Tracker], and then writes the tracker's record to the store
// if it has changed. If track succeeds, the stored record is up to date, so the caller may change
// nodes or the map based on what f has seen.
func (r *Repairer) track(ctx context.Context, doc store.BucketDoc, f func(*insync.Tracker)) error {
	return r.withRecord(ctx, doc, func(record *record) error {
		f(record.tracker)
		return r.store(ctx, doc.Name, record)
	})
}

// peek calls f with a bucket's [insync.Tracker], without saving the tracker afterwards. Status
// reports therefore keep working while the store refuses writes.
//
// The tracker may have unsaved changes, so don't change a node or the map based on what f sees.
func (r *Repairer) peek(ctx context.Context, doc store.BucketDoc, f func(*insync.Tracker)) error {
	return r.withRecord(ctx, doc, func(record *record) error { f(record.tracker); return nil })
}

func (r *Repairer) store(ctx context.Context, bucket string, record *record) error {
	if r.Health != nil {
		record.tracker.Calibrate(r.now(), r.Health.ClockLead())
	}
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

// Refused records that a node was rejecting the bucket's clients at the given time, so that the
// status can show this without waiting for the next poll: see [insync.Tracker.Refused]. It does
// nothing if the bucket's tracker hasn't been loaded from the store yet.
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

// StreamsInterrupted tells every bucket's [insync.Tracker] that the replication streams into a node
// may just have ended. It never blocks.
func (r *Repairer) StreamsInterrupted(node string) {
	for _, found := range r.records.Range {
		found.(*record).interrupted.Store(node, r.now())
	}
}

// Claim gives an epoch the right to change a bucket's map, and locks out earlier epochs. It is for
// operations that set the actives' topologies themselves, such as a rebalance.
//
// Such an operation may put any replica back into a topology. So Claim first tells the bucket's
// [insync.Tracker] that all replicas may confirm durable writes again.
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

// Planned must be called after a rebalance has stored its target map, and before its first move. It
// records a loss of data for each vbucket that has no copy left, because the rebalance will
// recreate it empty.
func (r *Repairer) Planned(ctx context.Context, doc store.BucketDoc) error {
	var changes []store.ChainChange
	for vb, chain := range doc.Target {
		changes = append(changes, store.ChainChange{VB: vb, Old: doc.Map[vb], New: chain})
	}
	// Store the purge seqnos for all moves at once, so that [Repairer.RecordSources] rarely has to
	// write to the store after a move.
	_, purged := r.readPurges(ctx, doc.Name, r.record(doc.Name).sourcesOf(changes))
	return r.track(ctx, doc, func(t *insync.Tracker) {
		t.Purged(slices.Collect(maps.Keys(purged)), purged)
		t.Recreating(r.now(), doc.Map, doc.Target)
	})
}

// Lose records that some vbuckets may have lost data. The loss is reported until it expires, or
// [Repairer.AcknowledgeLosses] is called.
func (r *Repairer) Lose(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error {
	loss.Found = r.now()
	return r.track(ctx, doc, func(t *insync.Tracker) {
		for _, vb := range loss.VBuckets {
			t.Lose(loss, vb)
		}
	})
}

// Promoting must be called before an operator's promotion makes a copy active. The copy may take
// writes from then on, so a later restart of its engine is no longer harmless.
func (r *Repairer) Promoting(ctx context.Context, doc store.BucketDoc, vb uint16, node string) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.Compared(insync.Key{VB: vb, Node: node}) })
}

// AfterRestore must be called if the store was restored from an older copy. It makes the bucket's
// tracker forget whatever may have become untrue since that copy was made: see
// [insync.Tracker.AfterRestore].
func (r *Repairer) AfterRestore(ctx context.Context, doc store.BucketDoc) error {
	return r.track(ctx, doc, (*insync.Tracker).AfterRestore)
}

// Distrust must be called after a majority of the machines with the manager's store have been lost.
// The surviving copy of the store may be out of date. So Distrust forgets which of the bucket's
// replicas were in sync, and records a possible loss of data: see [insync.Tracker.Distrust].
func (r *Repairer) Distrust(ctx context.Context, doc store.BucketDoc) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.Distrust(r.now(), doc) })
}

// RecordSources stores the purge seqnos of the actives that the given moves have copied from. A
// newly built copy lacks the tombstones that its source had already purged, but its own purge seqno
// doesn't show that: see insync/purges.go.
//
// Call it before the new chains are stored in the map. In the opposite order, a crash between the
// two steps would let the next manager use the new copies with purge seqnos that are too low.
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

// sourcesOf returns the vbuckets for which the given moves fill a copy that is new or out of sync.
// It groups them by the node that the data is copied from, which is the active before the move.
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
		// The bucket's [insync.Tracker] isn't loaded, so it can't be told that the new copies are
		// in sync. At worst, a failover is refused until the janitor has polled them.
		return nil
	}
	for _, change := range changes {
		record.tracker.Moved(uint16(change.VB), change.New)
	}
	return r.store(ctx, bucket, record)
}

// The following methods use what a bucket's [insync.Tracker] has learnt in earlier polls. They send
// no request to any node.

// Safety returns a bucket's [insync.Safety], given which nodes are up.
func (r *Repairer) Safety(ctx context.Context, doc store.BucketDoc, up func(node string) bool) (s insync.Safety, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { s = t.Safety(r.now(), doc.Map, up) })
	return s, err
}

// KnownLosses returns the data that might be lost if the given nodes were failed over now, except
// in vbuckets that would have no copy left. Unlike [Repairer.DryRun], it polls no node, and relies
// on what earlier polls have found.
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
			// The store may still list the losses as unacknowledged, so undo the change in memory.
			before.NotStored()
			record.tracker, losses = before, nil
		}
		return err
	})
	return losses, err
}

// Sample returns a failover log entry that a node's data files for the bucket are known to contain.
// It serves as a fingerprint: by looking for the entry in an engine, the caller can tell whether
// that engine has the node's data. The entry's UUID is 0 if none is known.
func (r *Repairer) Sample(ctx context.Context, doc store.BucketDoc, node string) (sample insync.Branch, err error) {
	err = r.peek(ctx, doc, func(t *insync.Tracker) { sample = t.Sample(node) })
	return sample, err
}
