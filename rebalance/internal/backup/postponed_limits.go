package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
)

// A collection's maxTTL caps the expiry of every write, including that of a restored document, and
// replicas apply the cap again. But a backup can contain documents that expire later than the cap
// allows, because they were written before the maxTTL was set. To preserve their expiry, a restore
// only sets the collection's maxTTL once all copies have received them.
//
// If the restore is interrupted meanwhile, the next one must know that the collection still waits
// for its maxTTL, and that no operator has removed it. So the bucket has an empty scope as a
// reminder for as long as the collection waits.

// reminderOf returns the name of the reminder for a collection. The collection's own name might be
// too long to be part of it.
func reminderOf(collection string) string {
	return fmt.Sprintf("unfinished-restore-%.8x", sha256.Sum256([]byte(collection)))
}

// needsReminders is false for a restore that gives the backup's maxTTL to every collection that has
// none, because repeating that restore completes it anyway.
func (r *restoration) needsReminders() bool { return !r.policy.WholeManifest && !r.policy.CatchUp }

// exceededLimits finds the backup's collections whose maxTTL would shorten the expiry of a selected
// document. It returns the maxTTL of each of them, by collection id.
func (s *source) exceededLimits(ctx context.Context) (map[uint32]int64, error) {
	open := maps.Clone(s.limits)
	found := map[uint32]int64{}
	now := time.Now()
	maps.DeleteFunc(open, func(id uint32, limit int64) bool { return s.selected[id] == "" || limit == 0 })
	var reader changeReader
	for _, v := range s.vbuckets {
		if len(open) == 0 {
			break
		}
		err := reader.replay(v.files, func(f mcbp.Frame) error {
			c, err := parseChange(f)
			if err != nil {
				return err
			}
			if c.exceeds(open[c.collection], now) && s.skipReason(c) == undecided {
				found[c.collection] = open[c.collection]
				delete(open, c.collection)
			}
			return context.Cause(ctx)
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// postponeLimits decides which collections get the backup's maxTTL only after their documents have
// been restored, so that the maxTTL doesn't shorten the documents' expiries.
//
// It warns if a collection has a maxTTL in the backup, but will keep a different setting in the
// bucket.
func (r *restoration) postponeLimits(ctx context.Context, exceeded map[uint32]int64) error {
	lifted := map[uint32]int64{}
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		to, saved := r.collections[old], r.source.limits[old]
		switch mayChange := !r.needsReminders() || to.hasReminder; {
		case r.source.maxTTL(old) == 0, to.refused != nil, to.planned:
		case saved == 0:
			if !to.hasOwnLimit || to.limit != 0 {
				r.source.warnf("%s is not exempt from maximum TTLs, but has a maxTTL of -1 in the backup", to.name)
			}
		case to.limit == 0 && mayChange:
			to.postponed = saved
		case to.limit == saved && mayChange && exceeded[old] != 0:
			lifted[to.id] = 0
		// The default collection always exists, so the restore can't create it with its maxTTL.
		case old == 0 && to.id == 0 && !to.hasOwnLimit && r.mayLimitDefault(ctx, saved):
			to.postponed = saved
			if err := r.remind(ctx, to); err != nil {
				return err
			}
		case to.limit == 0:
			r.source.warnf("%s has no maxTTL, but the backup has one of %d seconds", to.name, saved)
		case to.limit != saved:
			r.source.warnf("%s has a maxTTL of %d seconds, but the backup has one of %d", to.name, to.limit, saved)
		}
	}
	if err := r.setLimits(ctx, lifted); errors.As(err, new(refusalError)) && r.policy.ShortenExpiry {
		return nil
	} else if err != nil {
		return fmt.Errorf("some documents outlive their collection's maxTTL, which can't be lifted for the restore: %w", err)
	}
	for _, to := range r.collections {
		if _, ok := lifted[to.id]; ok && to.limit != 0 {
			to.limit, to.postponed = 0, to.limit
		}
	}
	return nil
}

// remind creates the reminder for an existing collection. A refusal is no error: setting the maxTTL
// will be refused too, and is reported then.
func (r *restoration) remind(ctx context.Context, to *destination) error {
	_, err := r.editManifest(ctx, collections.Restore{Add: []collections.Addition{{Name: reminderOf(to.name)}}})
	if to.hasReminder = err == nil; refusalIn(err) != nil {
		return nil //nolint:nilerr // see above
	}
	return err
}

// dropReminders ends a restore whose collections have their maxTTLs.
func (r *restoration) dropReminders(ctx context.Context) (err error) {
	var done collections.Restore
	for old, to := range r.collections {
		if to.hasReminder && r.source.limits[old] != 0 {
			done.Drop = append(done.Drop, reminderOf(to.name))
		}
	}
	if len(done.Drop) > 0 {
		_, err = r.editManifest(ctx, done)
	}
	return err
}

// mayLimitDefault reports whether the restore may set the default collection's maxTTL to the given
// number of seconds. It returns false if in doubt.
//
// The bucket must be empty, so that no other documents are affected. It must also not be the bucket
// that was backed up, so that the restore doesn't undo a later change to that setting.
func (r *restoration) mayLimitDefault(ctx context.Context, seconds int64) bool {
	limits := maxttl.Limits{Bucket: r.maxTTL, Collections: map[uint32]int64{0: seconds}}
	m, err := r.bucket.routes.Map(ctx)
	if err != nil || limits.ShortenNewCopies() || r.source.index.UUID == r.bucket.identity.uuid {
		return false
	}
	mayHaveDocuments := func(addr string) bool {
		stats, err := r.bucket.statsOf(ctx, m, addr, "")
		return err != nil || stats[stat.ActiveDocuments] != "0"
	}
	return !slices.ContainsFunc(actives(m), mayHaveDocuments)
}

// imposeLimits runs after the documents have been written, and sets the collections' maxTTLs that
// [restoration.postponeLimits] held back. It waits until the new settings are on disk.
func (r *restoration) imposeLimits(ctx context.Context, progress Progress) error {
	limits := map[uint32]int64{}
	for _, to := range r.collections {
		if to.postponed != 0 {
			limits[to.id] = to.postponed
		}
	}
	err := r.setLimits(ctx, limits)
	if refusalIn(err) != nil && !r.policy.CatchUp {
		err = r.imposeEach(ctx)
	}
	if err == nil && len(limits) > 0 {
		for _, v := range r.receipts {
			v.known = false
		}
		err = r.confirm(ctx, progress)
	}
	if err != nil {
		return err
	}
	return r.dropReminders(ctx)
}

// imposeEach sets the postponed maxTTLs one by one, and warns of those that are refused.
//
// The manager doesn't let a collection return to the maxTTL with which it was created or flushed:
// see the third rule in package maxttl. Such a collection gets one second more.
func (r *restoration) imposeEach(ctx context.Context) error {
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		to := r.collections[old]
		if to.postponed == 0 {
			continue
		}
		err := r.setLimits(ctx, map[uint32]int64{to.id: to.postponed})
		if refusalIn(err) != nil && r.setLimits(ctx, map[uint32]int64{to.id: to.postponed + 1}) == nil {
			r.source.warnf("%s gets a maxTTL of %d seconds instead of %d, because new copies would apply the old value to older documents",
				to.name, to.postponed+1, to.postponed)
			continue
		}
		switch why := refusalIn(err); {
		case errors.Is(why, mcbp.StatusManifestAhead):
			r.source.warnf("%s is left without its maxTTL of %d seconds, because these engines can't change it", to.name, to.postponed)
		case why != nil:
			r.source.warnf("%s is left without its maxTTL of %d seconds, because %v", to.name, to.postponed, why)
		case err != nil:
			return err
		}
	}
	return nil
}

// setLimits changes the maxTTL of collections, by their id in the bucket; 0 removes it.
func (r *restoration) setLimits(ctx context.Context, limits map[uint32]int64) error {
	if len(limits) == 0 || r.policy.DryRun {
		return nil
	}
	_, err := r.editManifest(ctx, collections.Restore{Limits: limits})
	if err != nil {
		return fmt.Errorf("changing the maxTTL of collections: %w", err)
	}
	return nil
}
