package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// destination is where the documents of one of the backup's collections go.
type destination struct {
	name string
	id   uint32
	// planned is only set in a dry run. It means that the collection doesn't exist, and that a real
	// restore would create it.
	planned bool
	// refused is the reason why the collection can't be created, if any. leftOut counts the
	// documents that are therefore not restored.
	refused error
	leftOut atomic.Int64
	// limit is the collection's current maxTTL, and shortened counts the restored documents whose
	// expiry it or the bucket's cuts short. If postponed isn't 0, the collection gets that maxTTL
	// once the documents have been written.
	limit, postponed int64
	shortened        atomic.Int64
	// hasOwnLimit means that the bucket's maximum TTL doesn't apply, even if limit is 0.
	hasOwnLimit bool
	// hasReminder means that the bucket has the scope that [reminderOf] names.
	hasReminder bool
}

// prepareCollections prepares the bucket's collections to receive the documents.
func (r *restoration) prepareCollections(ctx context.Context) (err error) {
	var exceeded map[uint32]int64
	// If a collection's maxTTL would shorten the expiry of restored documents, set it only after
	// the restore. That works only if the bucket has no maxTTL, which would apply in the meantime
	// and might be lower.
	if r.maxTTL == 0 {
		if exceeded, err = r.source.exceededLimits(ctx); err != nil {
			return err
		}
	}
	saved, _ := collections.Parse(r.source.index.Manifest) // the source has parsed it
	for k, settings := range saved.Entries {
		if exceeded[k.ID] != 0 {
			settings.MaxTTL = 0
			saved.Entries[k] = settings
		}
	}
	if err := r.mapCollections(ctx, saved); err != nil {
		return fmt.Errorf("collections: %w", err)
	}
	return r.postponeLimits(ctx, exceeded)
}

// mapCollections finds the target in the bucket for each selected collection of the backup, by
// name. It creates the collections that are missing, with their settings from the given manifest of
// the backup, and also the backup's empty scopes. It creates them all in a single change of the
// bucket's manifest.
func (r *restoration) mapCollections(ctx context.Context, saved collections.Manifest) error {
	r.collections = map[uint32]*destination{}
	for old, name := range r.source.selected {
		r.collections[old] = &destination{name: cmp.Or(r.policy.Into, name)}
	}
	if r.policy.WholeManifest && !r.policy.DryRun {
		// Try to set the backup's whole manifest. If that is refused, the code below adds the
		// missing collections instead.
		if _, err := r.editManifest(ctx, collections.Restore{Whole: saved.Text()}); err != nil && refusalIn(err) == nil {
			return err
		}
	}
	missing, has, err := r.findMissing(ctx)
	if err != nil {
		return err
	}
	var change collections.Restore
	for _, old := range missing {
		add := collections.Addition{Name: r.collections[old].name}
		if k, unknown := saved.Find(r.source.selected[old]); unknown == nil {
			add.MaxTTL, add.IsOriginal = saved.Entries[k].MaxTTL, k.Name == add.Name
		}
		change.Add = append(change.Add, add)
		if add.MaxTTL == 0 && r.source.limits[old] != 0 && r.needsReminders() {
			change.Add = append(change.Add, collections.Addition{Name: reminderOf(add.Name)})
		}
	}
	emptyScopes := r.missingEmptyScopes(has)
	for _, scope := range emptyScopes {
		change.Add = append(change.Add, collections.Addition{Name: scope, IsOriginal: true})
	}
	if len(change.Add) == 0 {
		return nil
	}
	refused, err := r.editManifest(ctx, change)
	refusedAll := refusalIn(err)
	if err != nil && refusedAll == nil {
		return err
	}
	for _, old := range missing {
		to := r.collections[old]
		if to.refused = cmp.Or(refused[to.name], refusedAll); to.refused == nil {
			to.planned = r.policy.DryRun
			r.created = append(r.created, to.name)
		}
	}
	for _, scope := range emptyScopes {
		if why := cmp.Or(refused[scope], refusedAll); why != nil && r.policy.CatchUp {
			return fmt.Errorf("create the scope %s in %q, and repeat: %w", scope, r.bucket.name, why)
		} else if why != nil {
			r.source.warnf("left out the empty scope %s, which can't be created: %v", scope, why)
		}
	}
	if missing, _, err = r.findMissing(ctx); err != nil || len(missing) == 0 {
		return err
	}
	return fmt.Errorf("%s was dropped during the restore; repeat the restore", r.collections[missing[0]].name)
}

// findMissing looks up the restore's target collections in the bucket's newest manifest, and
// records their ids (see [restoration.match]). It returns the backup's ids of the collections that
// the bucket lacks, along with that manifest.
func (r *restoration) findMissing(ctx context.Context) (missing []uint32, newest collections.Manifest, err error) {
	err = r.bucket.retry(ctx, 1, func(ctx context.Context, m *route.Map) (_ int, silent error) {
		if newest, silent = r.bucket.manifest(ctx, m); newest.Entries != nil {
			if missing = r.match(newest); len(missing) == 0 {
				return 0, nil
			}
		}
		return 1, silent // that node may have a newer manifest
	})
	return missing, newest, err
}

// systemScope is in every bucket of Couchbase Server.
const systemScope = "_system"

func scopeOf(collection string) string {
	scope, _, _ := strings.Cut(collection, ".")
	return scope
}

// missingEmptyScopes returns the scopes that have no collections in the backup, and don't exist in
// the given manifest of the bucket. It returns none if only selected collections are being
// restored.
func (r *restoration) missingEmptyScopes(has collections.Manifest) []string {
	used := map[string]bool{}
	for _, name := range r.source.names {
		used[scopeOf(name)] = true
	}
	return slices.DeleteFunc(slices.Clone(r.source.scopes), func(scope string) bool {
		_, missing := has.Find(scope)
		return missing == nil || used[scope] || len(r.source.Collections) > 0
	})
}

// match looks up each target collection of the restore in the bucket's manifest, and records its id
// and maxTTL. It returns the backup's ids of the collections that still have to be created.
func (r *restoration) match(manifest collections.Manifest) (missing []uint32) {
	names, limits, ids := manifest.Names(), manifest.Limits(), map[string]uint32{}
	for id, name := range names {
		ids[name] = id
	}
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		to := r.collections[old]
		if strings.HasPrefix(to.name, unknownScope) && r.source.index.UUID == r.bucket.identity.uuid { // a bucket never reuses an id
			to.name = cmp.Or(names[old], to.name)
		}
		id, found := ids[to.name]
		_, noReminder := manifest.Find(reminderOf(to.name))
		to.id, to.hasReminder = id, noReminder == nil
		if found {
			to.limit, to.hasOwnLimit = limits[id]
		} else if to.planned && r.maxTTL != 0 {
			to.limit, to.hasOwnLimit = r.source.limits[old]
		} else if to.refused == nil && !to.planned {
			missing = append(missing, old)
		}
	}
	return missing
}

// reportLeftOut reports the collections that could not be created. It returns an error unless those
// collections are empty.
func (r *restoration) reportLeftOut() (err error) {
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		to, name := r.collections[old], r.source.selected[old]
		if n := to.leftOut.Load(); n > 0 {
			err = errors.Join(err,
				fmt.Errorf("%d documents of %s were left out, because %s can't be created: %w", n, name, to.name, to.refused))
		} else if to.refused != nil {
			r.source.warnf("left out the collection %s, which has nothing to restore and can't be created: %v", name, to.refused)
		}
	}
	return err
}

// checkCollections fails if a collection that was restored into no longer exists.
func (r *restoration) checkCollections(ctx context.Context) error {
	return r.bucket.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		newest, silent := r.bucket.manifest(ctx, m)
		if newest.Entries == nil {
			return 1, silent
		}
		names := newest.Names()
		for _, old := range slices.Sorted(maps.Keys(r.collections)) {
			if to := r.collections[old]; to.refused == nil && !to.planned && names[to.id] != to.name {
				return 1, permanentError{fmt.Errorf("the collection %s was dropped during the restore; repeat the restore", to.name)}
			}
		}
		return 0, nil
	})
}
