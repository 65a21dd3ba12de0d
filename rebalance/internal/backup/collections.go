package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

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

// manifest returns the newest manifest that an active node has. err is set if any of them doesn't answer. There is no text if none does, or if
// two use the same id for different collections, as they may for a moment after two changes at once. After that, all have to answer.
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
			return kv.Manifest{}, permanent{malformed}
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

// mapCollections finds the selected collections in the bucket by name, and creates those that are missing.
//
// Each new manifest adds one scope or collection. So it has the same uid as a change that somebody makes through the manager at the same time, and
// nodes refuse whichever comes second. With a higher uid, it would undo that change.
func (r *restoration) mapCollections(ctx context.Context) (created []string, err error) {
	err = r.bucket.retry(ctx, len(r.source.selected), func(ctx context.Context, m *route.Map) (int, error) {
		for creating := ""; ; {
			newest, silent := r.bucket.manifest(ctx, m)
			if newest.Text == nil {
				return len(r.source.selected), silent
			}
			missing, err := r.match(newest.Text)
			if err == nil && creating != "" && !slices.Contains(missing, creating) && !slices.Contains(created, creating) {
				created = append(created, creating)
			}
			if err != nil || len(missing) == 0 {
				return len(missing), err
			}
			if silent != nil { // that node may have a newer manifest
				return len(missing), silent
			}
			if err := r.addToManifest(ctx, m, newest, missing); err != nil {
				return len(missing), err
			}
			creating = missing[0]
		}
	})
	if err != nil {
		return created, fmt.Errorf("collections: %w", err)
	}
	return created, nil
}

// addToManifest creates the first of the missing collections, or its scope.
func (r *restoration) addToManifest(ctx context.Context, m *route.Map, current kv.Manifest, missing []string) error {
	text, err := mgmt.CopyCollection(current.Text, r.source.index.Manifest, missing[0])
	if err != nil {
		return permanent{err}
	}
	for _, addr := range actives(m) {
		err := r.bucket.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
			return node.SetManifest(ctx, kv.Manifest{Text: text})
		})
		if errors.Is(err, mcbp.StatusNoAccess) {
			return fmt.Errorf("this user may not create %s; create what is missing first, or restore only other collections: %w",
				strings.Join(missing, ", "), mcbp.StatusNoAccess)
		}
		if err != nil { // if other nodes have it by now, the manager passes it on
			return err
		}
	}
	return nil
}

// match sets the ids of the collections from the bucket's manifest, and returns the names that it lacks.
func (r *restoration) match(manifest []byte) (missing []string, err error) {
	names, err := mgmt.CollectionNames(manifest)
	if err != nil {
		return nil, permanent{err}
	}
	ids := map[string]uint32{}
	for id, name := range names {
		ids[name] = id
	}
	r.collections = map[uint32]uint32{}
	for old, name := range r.source.selected {
		id, found := ids[name]
		if r.collections[old] = id; !found {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	return missing, nil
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
			if name := r.source.selected[old]; names[r.collections[old]] != name {
				return 1, permanent{fmt.Errorf("the collection %s was dropped during the restore; repeat the restore", name)}
			}
		}
		return 0, nil
	})
}
