package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
)

// A collection's maxTTL caps the expiry of every write, including that of a restored document, and
// replicas apply the cap again. But a backup can contain documents that expire later than the cap
// allows, because they were written before the maxTTL was set. To preserve their expiry, a restore
// only sets the collection's maxTTL once all copies have received them.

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
	whole := r.policy.WholeManifest || r.policy.CatchUp
	lifted := map[uint32]int64{}
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		switch to, saved := r.collections[old], r.source.limits[old]; {
		case r.source.maxTTL(old) == 0, to.refused != nil, to.planned:
		case saved == 0:
			if !to.hasOwnLimit || to.limit != 0 {
				r.source.warnf("%s is not exempt from maximum TTLs, but has a maxTTL of -1 in the backup", to.name)
			}
		case to.limit == 0 && (whole || slices.Contains(r.created, to.name)):
			to.postponed = saved
		case to.limit == saved && whole && exceeded[old] != 0:
			lifted[to.id] = 0
		// The default collection always exists, so the restore can't create it with its maxTTL.
		case old == 0 && to.id == 0 && !to.hasOwnLimit && r.mayLimitDefault(ctx, saved):
			to.postponed = saved
		case to.limit == 0:
			r.source.warnf("%s has no maxTTL, but the backup has one of %d seconds", to.name, saved)
		case to.limit != saved:
			r.source.warnf("%s has a maxTTL of %d seconds, but the backup has one of %d", to.name, to.limit, saved)
		}
	}
	if err := r.setLimits(ctx, lifted); errors.As(err, new(refusalError)) {
		return nil // the documents that this shortens are reported
	} else if err != nil {
		return err
	}
	for _, to := range r.collections {
		if _, ok := lifted[to.id]; ok && to.limit != 0 {
			to.limit, to.postponed = 0, to.limit
			if to.id != 0 && !r.policy.DryRun { // see the third case in package maxttl
				r.source.warnf("some documents in %s outlive its maxTTL of %d seconds. If the collection had that limit when it was "+
					"created or flushed, change it by a second, or new copies will apply it to them", to.name, to.postponed)
			}
		}
	}
	return nil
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
		stats := map[string]string{}
		err := r.bucket.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
			return node.Stats(ctx, "", func(key, value string) { stats[key] = value })
		})
		return err != nil || stats["curr_items"] != "0"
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
	if refused, isRefused := errors.AsType[refusalError](err); isRefused || (isForbidden(err) && !r.policy.CatchUp) {
		why := "this user may not change collections"
		if errors.Is(refused.error, mcbp.StatusManifestAhead) {
			why = "these engines can't change the maxTTL of a collection"
		} else if isRefused {
			why = refused.Error()
		}
		for _, old := range slices.Sorted(maps.Keys(r.collections)) {
			if to := r.collections[old]; to.postponed != 0 {
				r.source.warnf("%s is left without its maxTTL of %d seconds, because %v", to.name, to.postponed, why)
			}
		}
		return nil
	}
	if err != nil || len(limits) == 0 {
		return err
	}
	for _, v := range r.receipts {
		v.known = false
	}
	return r.confirm(ctx, progress)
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

// warnOfBucketLimit warns if the bucket's maximum TTL has shortened the expiry of restored
// documents. A restore can't prevent this, because the manager controls that setting.
func (s *source) warnOfBucketLimit(documents, seconds int64) {
	if documents > 0 {
		s.warnf("%d documents expire earlier than in the backup, because the bucket has a max_ttl of %d seconds; "+
			"to keep their expiry, remove that limit and restore the bucket's folder with --overwrite; %s",
			documents, seconds, advice.OnlyBeforeClients)
	}
}

// reportShortened warns of the documents whose expiry a collection or the bucket has shortened.
func (r *restoration) reportShortened() {
	r.source.warnOfBucketLimit(r.shortened.Load(), r.maxTTL)
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		if to := r.collections[old]; to.shortened.Load() > 0 {
			r.source.warnf("%d documents in %s expire earlier than in the backup, because the collection has a maxTTL of %d seconds; %s",
				to.shortened.Load(), to.name, to.limit, advice.Shortened(to.limit))
		}
	}
}
