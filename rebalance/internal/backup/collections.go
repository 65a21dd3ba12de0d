package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// actives lists the nodes that have active vbuckets.
func actives(m *route.Map) (addrs []string) {
	for vb := range m.VBuckets() {
		if addr, ok := m.Active(uint16(vb)); ok && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// manifest returns the newest manifest that an active node has. err is set if any of them doesn't
// answer. The manifest is empty if no node answers, or if two nodes use the same id for different
// collections, which can happen briefly after concurrent changes. After such a conflict, all nodes
// must answer.
func (b *bucket) manifest(ctx context.Context, m *route.Map) (newest kv.Manifest, err error) {
	seen := map[uint32]string{}
	for _, addr := range actives(m) {
		var its kv.Manifest
		silent := b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) (err error) {
			its, err = node.Manifest(ctx)
			return err
		})
		if silent != nil {
			err = silent
			continue
		}
		names, malformed := mgmt.CollectionNames(its.Text)
		if malformed != nil {
			return kv.Manifest{}, permanentError{malformed}
		}
		for id, name := range names {
			if seen[id] = cmp.Or(seen[id], name); seen[id] != name {
				b.disputed.Store(true)
				return kv.Manifest{}, fmt.Errorf("the nodes disagree on whether collection %#x is %s or %s", id, seen[id], name)
			}
		}
		if its.UID >= newest.UID {
			newest = its
		}
	}
	if err == nil {
		b.disputed.Store(false)
	} else if b.disputed.Load() {
		return kv.Manifest{}, err
	}
	if newest.Text == nil && err == nil {
		err = errors.New("no vbucket has an active")
	}
	return newest, err
}

// destination is where the documents of one of the backup's collections go.
type destination struct {
	name string
	id   uint32
	// planned means that a dry run would create the collection.
	planned bool
	// refused is why the collection can't be created, and leftOut counts its documents.
	refused error
	leftOut atomic.Int64
	// limit is the collection's maxTTL, and shortened counts the documents that exceed it.
	// postponed is the maxTTL to set on the collection at the end of the restore.
	limit, postponed int64
	shortened        atomic.Int64
	// hasOwnLimit means that the bucket's maximum TTL doesn't apply, even if limit is 0.
	hasOwnLimit bool
}

// prepareCollections prepares the bucket's collections to receive the documents.
func (r *restoration) prepareCollections(ctx context.Context) (err error) {
	var exceeded map[uint32]int64
	if r.maxTTL == 0 { // otherwise a collection without its limit would get the bucket's, which may be lower
		if exceeded, err = r.source.exceededLimits(ctx); err != nil {
			return err
		}
	}
	unlimited := map[uint32]int64{}
	for id := range exceeded {
		unlimited[id] = 0
	}
	saved, err := mgmt.WithMaxTTLs(r.source.index.Manifest, unlimited, false)
	if err == nil {
		err = r.mapCollections(ctx, saved)
	}
	if err != nil {
		return fmt.Errorf("collections: %w", err)
	}
	return r.postponeLimits(ctx, exceeded)
}

// mapCollections finds the selected collections in the bucket by name, and creates those that are
// missing as in the saved manifest.
func (r *restoration) mapCollections(ctx context.Context, saved []byte) error {
	r.collections = map[uint32]*destination{}
	for old, name := range r.source.selected {
		r.collections[old] = &destination{name: cmp.Or(r.policy.Into, name)}
	}
	var missing []uint32
	whole := r.policy.WholeManifest && !r.policy.DryRun
	findMissing := func(ctx context.Context, m *route.Map) (_ int, err error) {
		newest, silent := r.bucket.manifest(ctx, m)
		if whole && silent == nil && newest.UID == 0 {
			whole = false
			_ = r.setManifest(ctx, m, saved) // if a node refuses it, the collections are created one by one
			newest, silent = r.bucket.manifest(ctx, m)
		}
		if newest.Text == nil {
			return 1, silent
		}
		missing, err = r.match(newest.Text)
		if err == nil && len(missing) > 0 {
			err = silent // that node may have a newer manifest
		}
		return 1, err
	}
	if err := r.bucket.retry(ctx, 1, findMissing); err != nil || len(missing) == 0 {
		return err
	}
	for _, old := range missing {
		to := r.collections[old]
		err := r.editManifest(ctx, func(text []byte) ([]byte, error) {
			return mgmt.CopyCollection(text, saved, r.source.selected[old], to.name)
		})
		switch {
		case errors.As(err, new(refusalError)):
			to.refused = err
		case err != nil:
			return err
		default:
			to.planned = r.policy.DryRun
			r.created = append(r.created, to.name)
		}
	}
	if err := r.bucket.retry(ctx, 1, findMissing); err != nil || len(missing) == 0 {
		return err
	}
	return fmt.Errorf("%s was dropped during the restore; repeat the restore", r.collections[missing[0]].name)
}

// systemScope is in every bucket of Couchbase Server.
const systemScope = "_system"

func scopeOf(collection string) string {
	scope, _, _ := strings.Cut(collection, ".")
	return scope
}

// createEmptyScopes creates the backup's scopes that have no collections, unless collections are
// selected.
func (r *restoration) createEmptyScopes(ctx context.Context) error {
	used := map[string]bool{}
	for _, name := range r.source.names {
		used[scopeOf(name)] = true
	}
	for _, scope := range r.source.scopes {
		if used[scope] || len(r.source.Collections) > 0 {
			continue
		}
		err := r.editManifest(ctx, func(text []byte) ([]byte, error) { return mgmt.WithScope(text, scope) })
		if !r.policy.CatchUp && errors.As(err, new(refusalError)) {
			r.source.warnf("left out the empty scope %s, which can't be created: %v", scope, err)
		} else if err != nil {
			return fmt.Errorf("create the scope %s in %q, and repeat: %w", scope, r.bucket.name, err)
		}
	}
	return nil
}

// refusalError says why a change of the manifest is not allowed.
type refusalError struct{ error }

// editManifest applies edit to the bucket's manifest until that changes nothing more. A dry run
// only tries the first step.
//
// Each step must add or drop only one scope or collection. It then has the same uid as a concurrent
// change made through the manager, and nodes refuse whichever arrives second. A manifest with a
// higher uid would undo the manager's change.
func (r *restoration) editManifest(ctx context.Context, edit func(text []byte) ([]byte, error)) error {
	return r.bucket.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		for {
			newest, silent := r.bucket.manifest(ctx, m)
			if newest.Text == nil {
				return 1, silent
			}
			text, err := edit(newest.Text)
			switch {
			case err != nil:
				return 1, permanentError{refusalError{err}}
			case r.policy.DryRun, bytes.Equal(text, newest.Text):
				return 0, nil
			case silent != nil: // that node may have a newer manifest
				return 1, silent
			}
			switch err := r.setManifest(ctx, m, text); {
			case isForbidden(err):
				return 1, permanentError{refusalError{errors.New("this user may not create or drop collections")}}
			case errors.Is(err, mcbp.StatusInvalid):
				return 1, permanentError{refusalError{err}}
			case err != nil:
				return 1, err
			}
		}
	})
}

// setManifest sends the manifest in text to the nodes, and stops at the first node that fails. If
// some nodes have already accepted the manifest, the manager propagates it to the rest.
func (r *restoration) setManifest(ctx context.Context, m *route.Map, text []byte) error {
	for _, addr := range actives(m) {
		err := r.bucket.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
			return node.SetManifest(ctx, kv.Manifest{Text: text})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// match sets the ids of the destinations from the bucket's manifest. It returns the collections of
// the backup that are still to be created.
func (r *restoration) match(manifest []byte) (missing []uint32, err error) {
	names, err := mgmt.CollectionNames(manifest)
	if err != nil {
		return nil, permanentError{err}
	}
	ids := map[string]uint32{}
	limits, _ := mgmt.MaxTTLs(manifest) // it has just been parsed
	for id, name := range names {
		ids[name] = id
	}
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		to := r.collections[old]
		if strings.HasPrefix(to.name, unknownScope) && r.source.index.UUID == r.bucket.identity.uuid { // a bucket never reuses an id
			to.name = cmp.Or(names[old], to.name)
		}
		id, found := ids[to.name]
		to.id = id
		if found {
			to.limit, to.hasOwnLimit = limits[id]
		} else if to.planned && r.maxTTL != 0 {
			to.limit, to.hasOwnLimit = r.source.limits[old]
		} else if to.refused == nil && !to.planned {
			missing = append(missing, old)
		}
	}
	return missing, nil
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
		if newest.Text == nil {
			return 1, silent
		}
		names, _ := mgmt.CollectionNames(newest.Text) // manifest has parsed it
		for _, old := range slices.Sorted(maps.Keys(r.collections)) {
			if to := r.collections[old]; to.refused == nil && !to.planned && names[to.id] != to.name {
				return 1, permanentError{fmt.Errorf("the collection %s was dropped during the restore; repeat the restore", to.name)}
			}
		}
		return 0, nil
	})
}
