package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const (
	// A worker sends its batch of writes once the batch reaches batchWrites writes or
	// batchBytes bytes.
	batchWrites = 512
	batchBytes  = 1 << 20
	// maxChain is the number of copies of a vbucket with three replicas.
	maxChain = 4
)

// Restored counts the keys of a restore by outcome.
type Restored struct {
	// Backup is the number of the backup that is restored. It is 0 if the restore has not begun.
	Backup int `json:"backup"`
	// Since is the number of the previously restored backup that an incremental restore
	// ([Policy].CatchUp) started from. It is 0 for other restores.
	Since    int   `json:"since,omitempty"`
	Restored int64 `json:"restored"`
	// Removed counts the documents that the restore has deleted from the bucket because of
	// [Policy].Delete.
	Removed int64 `json:"removed"`
	// Tombstones counts the restored tombstones. A tombstone is only restored if it has extended
	// attributes, in which SDKs stage the inserts of a transaction.
	Tombstones int64   `json:"tombstones,omitempty"`
	Skipped    Skipped `json:"skipped"`
	// Evicted means that the bucket is a cache, and has deleted documents to make room.
	Evicted bool `json:"evicted,omitempty"`
	// Collections are those that the restore has created.
	Collections []string `json:"created_collections,omitempty"`
	// Dropped lists the collections and scopes that an incremental restore ([Policy].CatchUp) has
	// dropped from the bucket.
	Dropped []string `json:"dropped_collections,omitempty"`
	// DryRun means that nothing was changed: the other fields describe what a restore would do.
	DryRun   bool     `json:"dry_run,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

// Skipped counts the keys that a restore has not written, by reason.
type Skipped struct {
	Exists  int64 `json:"exists"`
	Expired int64 `json:"expired"`
	// Deleted counts the keys that the backup records as deleted. Dropped counts the keys whose
	// collection had been dropped by the time of the backup.
	Deleted    int64 `json:"deleted"`
	Dropped    int64 `json:"dropped"`
	Unselected int64 `json:"not_selected"`
	// TooBig counts the documents that exceed the bucket's size limit. LeftOut counts the documents
	// whose collection can't be created. If there are any of either, the restore writes the other
	// documents, and then fails.
	TooBig  int64 `json:"too_big"`
	LeftOut int64 `json:"left_out,omitempty"`
}

// Restore writes the final version of each document as of a backup into a bucket. It succeeds only
// once all copies in the map have these documents on disk. It can be repeated after an error; the
// counts then say how far it got.
func Restore(ctx context.Context, from Source, to Access, policy Policy, progress Progress) (done Restored, err error) {
	b, err := connect(ctx, to, false)
	if err != nil {
		return done, err
	}
	defer b.routes.Close()
	r := &restoration{bucket: b, policy: policy, receipts: map[uint16]*receipt{}, vbuckets: map[uint16]bool{}}
	if policy.CatchUp {
		return r.catchUp(ctx, from, progress)
	}
	for _, vb := range policy.VBuckets {
		r.vbuckets[vb] = true
		if int(vb) >= b.identity.vbuckets {
			return done, fmt.Errorf("%q has %d vbuckets, so there is no vbucket %d", b.name, b.identity.vbuckets, vb)
		}
	}
	var s *source
	if policy.BeforeLoss {
		s, err = from.openBeforeLoss(ctx, b, policy.VBuckets, progress)
	} else {
		s, err = from.open(ctx, progress)
	}
	if err != nil {
		return done, err
	}
	r.source = s
	if (policy.Overwrite || policy.Delete) && s.index.Bucket != b.name {
		s.warnf("the backup is of the bucket %q, but replaces or deletes documents in %q", s.index.Bucket, b.name)
	}
	if err := r.prepare(ctx, progress); err != nil {
		return Restored{Collections: r.created}, err
	}
	return r.writeAll(ctx, progress)
}

// prepare makes the bucket ready for the documents.
func (r *restoration) prepare(ctx context.Context, progress Progress) error {
	if err := r.readSettings(ctx); err != nil {
		return err
	}
	if err := r.checkExpiries(ctx, progress); err != nil {
		return err
	}
	return r.prepareCollections(ctx)
}

// writeAll writes the documents, and waits until all copies have them.
func (r *restoration) writeAll(ctx context.Context, progress Progress) (done Restored, err error) {
	s := r.source
	cache, err := r.bucket.readCache(ctx, r.wants)
	if err != nil {
		return done, err
	}
	err = r.writeDocuments(ctx, progress, "restoring vbuckets")
	if err == nil {
		err = r.confirm(ctx, progress)
	}
	if err == nil {
		err = r.checkCollections(ctx)
	}
	if err == nil {
		err = r.imposeLimits(ctx, progress)
	}
	if err == nil {
		err = r.checkEvictions(ctx, cache)
	}
	err = errors.Join(err, r.reportShortened())
	if err == nil && !r.policy.CatchUp {
		s.suggestEarlier(ctx, func(c change) bool { return r.wants(r.vbucketOf(c)) }, r.counts.foundAny())
		err = errors.Join(s.missingKeys(), r.reportLeftOut())
	}
	done = r.counts.result(s, r.policy.DryRun)
	done.Collections = r.created
	done.Evicted = r.hasEvicted
	if key := r.tooBig.Load(); key != nil && err == nil {
		err = fmt.Errorf("some documents, such as %q, are too big for the bucket", *key)
	}
	return done, errors.Join(err, s.skippedError())
}

// writeDocuments sends the documents to the actives, and shows its progress under the name task.
func (r *restoration) writeDocuments(ctx context.Context, progress Progress, task string) error {
	var all []writeConnections
	err := inParallel(ctx, progress, task, r.source.vbuckets, func() func(context.Context, sourceVBucket) error {
		worker := &restoreWorker{nodes: writeConnections{}}
		all = append(all, worker.nodes)
		return func(ctx context.Context, v sourceVBucket) error { return r.restore(ctx, worker, v.files) }
	})
	for _, nodes := range all {
		nodes.close()
	}
	return err
}

// tally counts keys by outcome.
type tally [outcomes]atomic.Int64

func (t *tally) result(s *source, dryRun bool) Restored {
	count := func(o outcome) int64 { return t[o].Load() }
	return Restored{
		Backup: s.number, Restored: count(restored), Removed: count(removed),
		Tombstones: count(tombstone), DryRun: dryRun, Warnings: s.warnings,
		Skipped: Skipped{
			Exists: count(exists), Expired: count(expired), Deleted: count(deleted), Dropped: count(dropped), Unselected: count(unselected),
			TooBig: count(tooBig), LeftOut: count(leftOut),
		},
	}
}

// foundAny reports whether the backup contained any of the selected keys, even as a deletion.
func (t *tally) foundAny() bool {
	for o := range outcomes {
		if o != undecided && o != dropped && o != unselected && t[o].Load() > 0 {
			return true
		}
	}
	return false
}

// restoration is a restore in progress.
type restoration struct {
	source *source
	bucket *bucket
	policy Policy
	// vbuckets is the policy's list of vbuckets as a set. collections has an entry for each
	// selected collection, keyed by its id in the backup.
	vbuckets    map[uint16]bool
	collections map[uint32]*destination
	counts      tally
	tooBig      atomic.Pointer[[]byte]
	// diskless, lww and maxTTL describe the target bucket: whether it has no disk, whether it
	// resolves conflicts by last write wins, and its maximum TTL in seconds.
	diskless, lww bool
	maxTTL        int64
	// onlyShortened skips the documents whose expiry no maximum TTL shortens.
	onlyShortened bool
	// created lists the collections that the restore has created. hasEvicted is set if the bucket
	// is a cache, and has deleted documents to make room. Both are reported in [Restored].
	created    []string
	hasEvicted bool

	mu sync.Mutex
	// receipts has an entry for each vbucket that requests were sent to.
	receipts map[uint16]*receipt
}

// restoreWorker is what a goroutine of a restore keeps from one vbucket to the next.
type restoreWorker struct {
	reader changeReader
	nodes  writeConnections
	// batch has the writes that are yet to be sent, and data has their keys and values. Every batch
	// reuses this memory, because fresh pages would cost more than all the copying.
	batch []*write
	data  []byte
}

// add adds a write to the batch. It copies the write's value, and its key with the given collection
// in front.
func (w *restoreWorker) add(next *write, collection uint32) {
	start := len(w.data)
	w.data = append(mcbp.AppendCollectionID(w.data, collection), next.key...)
	middle := len(w.data)
	w.data = append(w.data, next.value...)
	next.key, next.value = slices.Clip(w.data[start:middle]), slices.Clip(w.data[middle:])
	w.batch = append(w.batch, next)
}

// restore writes the documents from one vbucket of the backup to the bucket. Each key is hashed
// anew, so the documents may end up in any of the bucket's vbuckets.
func (r *restoration) restore(ctx context.Context, w *restoreWorker, files []locatedFile) error {
	now := time.Now()
	flush := func() error {
		err := r.bucket.throttle(ctx, len(w.data))
		if err == nil {
			err = r.send(ctx, w.nodes, w.batch)
		}
		clear(w.batch)
		w.batch, w.data = w.batch[:0], w.data[:0]
		now = time.Now()
		return err
	}
	err := w.reader.finalVersions(files, func(c change) error {
		c = r.policy.adjust(c, now)
		vb := r.vbucketOf(c)
		step, result := r.firstStep(c, vb, now)
		if result == undecided && r.onlyShortened && !r.isShortened(c, now) {
			result = unselected
		}
		if result != undecided {
			r.count(c, result)
			return context.Cause(ctx)
		}
		w.add(&write{change: c, step: step, vb: vb, lww: r.lww}, r.collections[c.collection].id)
		if len(w.batch) < batchWrites && len(w.data) < batchBytes {
			return nil
		}
		return flush()
	})
	if err != nil || len(w.batch) == 0 {
		return err
	}
	return flush()
}

func (r *restoration) vbucketOf(c change) uint16 {
	return vbmap.VBucketOf(string(c.key), r.bucket.identity.vbuckets)
}

func (r *restoration) wants(vb uint16) bool { return len(r.vbuckets) == 0 || r.vbuckets[vb] }

// firstStep returns the opcode of the first request to send for a change. If no request is needed,
// it returns the change's outcome instead. It extends [Policy.firstStep] by also skipping changes
// that aren't selected, or whose collection doesn't exist in the bucket.
func (r *restoration) firstStep(c change, vb uint16, now time.Time) (mcbp.Opcode, outcome) {
	step, skipped := r.policy.firstStep(c, now)
	if !r.wants(vb) {
		skipped = unselected
	}
	if skipped = cmp.Or(r.source.skipReason(c), skipped); skipped != undecided {
		return 0, skipped
	}
	switch to, ifAbsent := r.collections[c.collection], r.policy.outcomeOf(c, false); {
	case to.refused != nil && ifAbsent != deleted && ifAbsent != expired:
		to.leftOut.Add(1)
		return 0, leftOut
	case to.refused != nil, to.planned:
		return 0, ifAbsent
	}
	return step, undecided
}

// send carries out a batch of writes. A write may take several requests, so send works in rounds
// until every write has an outcome. Requests that get no reply are sent again.
func (r *restoration) send(ctx context.Context, nodes writeConnections, open []*write) error {
	return r.bucket.retry(ctx, len(open), func(limited context.Context, m *route.Map) (int, error) {
		if err := r.openReceipts(limited, m, open); err != nil {
			return len(open), err
		}
		var reason error
		for _, step := range steps {
			var sent []*write
			var requests []mcbp.Packet
			open = slices.DeleteFunc(open, func(w *write) bool {
				if w.step == step {
					sent, requests = append(sent, w), append(requests, w.request())
				}
				return w.step == step
			})
			answers, silent := nodes.send(ctx, r.bucket, m, requests)
			for at, w := range sent {
				result, err := undecided, silent
				if answers[at] != nil {
					result, err = w.handleAnswer(answers[at], r.policy)
				} else if step != mcbp.OpGetMeta && w.unanswered != opSetWithMeta {
					w.unanswered = step
				}
				if result == undecided {
					open = append(open, w)
				}
				if err = r.note(w, result, err); errors.As(err, new(permanentError)) {
					return len(open), err
				}
				reason = cmp.Or(err, reason)
			}
		}
		if len(open) == 0 {
			return 0, nil
		}
		return len(open), reason
	})
}

func (r *restoration) count(c change, result outcome) {
	r.counts[result].Add(1)
	if result == restored && r.isShortened(c, time.Now()) {
		r.collections[c.collection].shortened.Add(1)
	}
}

// note adds the outcome of a write to the restore's counts. If the write had an error, note returns
// it with the document's key added.
func (r *restoration) note(w *write, result outcome, err error) error {
	r.count(w.change, result)
	if err == nil && result != tooBig {
		return nil
	}
	_, key, _ := mcbp.SplitCollection(w.key) // can't fail: restore added the collection id
	if err != nil {
		return fmt.Errorf("document %q: %w", key, err)
	}
	r.tooBig.Store(new(bytes.Clone(key)))
	return nil
}

// openReceipts creates a [receipt] for each vbucket that is about to get its first write. The
// receipt records the vbucket's current UUID, from its failover log.
func (r *restoration) openReceipts(ctx context.Context, m *route.Map, writes []*write) error {
	unknown, logs := map[uint16]bool{}, map[uint16][]mcbp.FailoverEntry{}
	r.mu.Lock()
	for _, w := range writes {
		if r.receipts[w.vb] == nil && !r.policy.DryRun {
			unknown[w.vb] = true
		}
	}
	r.mu.Unlock()
	err := r.bucket.addHistories(ctx, m, slices.Collect(maps.Keys(unknown)), logs)
	r.mu.Lock()
	defer r.mu.Unlock()
	for vb, log := range logs {
		if r.receipts[vb] == nil {
			r.receipts[vb] = &receipt{vb: vb, uuid: log[0].UUID}
		}
	}
	return err
}

// confirm waits until every copy of the vbuckets that were written has stored the writes.
func (r *restoration) confirm(ctx context.Context, progress Progress) error {
	open, report := slices.Collect(maps.Values(r.receipts)), func(int) {}
	if len(open) == 0 {
		return nil
	}
	if progress != nil {
		task := progress("confirming writes", len(open))
		defer task.End()
		report = task.Set
	}
	err := r.bucket.retry(ctx, len(open), func(ctx context.Context, m *route.Map) (_ int, err error) {
		open, err = r.observe(ctx, m, open)
		report(len(r.receipts) - len(open))
		return len(open), err
	})
	if err != nil {
		return fmt.Errorf("waiting for replicas and disks: %w", err)
	}
	return nil
}

// observe asks the copies of the given vbuckets, at most once each, whether they have stored the
// restore's writes. It returns the receipts of the vbuckets for which some copy hasn't confirmed
// that yet. The error describes one of those copies.
func (r *restoration) observe(ctx context.Context, m *route.Map, open []*receipt) (_ []*receipt, reason error) {
	behind := map[*receipt]bool{}
	for position := range maxChain {
		asked := slices.DeleteFunc(slices.Clone(open), func(v *receipt) bool {
			return behind[v] || (position > 0 && !m.Has(v.vb, position))
		})
		requests := make([]mcbp.Packet, len(asked))
		for at, v := range asked {
			requests[at] = v.request()
		}
		answers, silent := r.bucket.routes.Send(ctx, m, position, requests)
		for at, v := range asked {
			err := silent
			if answers[at] != nil {
				err = v.handleObservation(answers[at], position == 0, r.diskless)
			}
			if errors.As(err, new(permanentError)) {
				return open, err
			}
			behind[v], reason = err != nil, cmp.Or(err, reason)
		}
	}
	return slices.DeleteFunc(open, func(v *receipt) bool { return !behind[v] }), reason
}

// readSettings reads the settings that a restore depends on.
func (r *restoration) readSettings(ctx context.Context) error {
	stats, err := r.bucket.readConfig(ctx)
	r.diskless, r.lww = stats.IsDiskless(), stats[stat.ConflictResolution] == "lww"
	r.maxTTL = stats.Int(stat.MaxTTL)
	if planned := r.policy.PlannedMaxTTL; planned != nil {
		r.maxTTL = int64(*planned / time.Second)
	}
	return err
}
