package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// This file chooses the collections manifest that is saved with a backup. The choice matters,
// because a collection that the manifest lacks counts as dropped, and so do its documents.

// untilDropped is how long a drop may take to reach all nodes before a backup warns about it.
const untilDropped = 5 * time.Second

// manifestOfNodes returns the newest of the nodes' manifests. It retries until that manifest is at
// least as new as any that the backup's streams have mentioned, because an engine that has just
// been restarted has an empty manifest.
func (c *creation) manifestOfNodes(ctx context.Context) (newest collections.Manifest, warnings []string, err error) {
	var needed uint64
	for _, v := range c.index.VBuckets {
		needed = max(needed, v.Manifest)
	}
	var omitted []string
	warnAt := time.Now().Add(min(untilDropped, c.bucket.timeout/2))
	err = c.bucket.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		all, err := c.bucket.manifests(ctx, m)
		if newest = newestOf(all); newest.Entries == nil || newest.UID < needed {
			behind := fmt.Errorf("the nodes have manifest version %d, but the vbuckets have seen version %d", newest.UID, needed)
			return 1, cmp.Or(err, behind)
		}
		if omitted = omittedBy(newest, all); len(omitted) > 0 && time.Now().Before(warnAt) {
			return 1, errors.New("the nodes disagree")
		}
		return 0, nil
	})
	for _, name := range omitted {
		warnings = append(warnings, fmt.Sprintf("only some nodes have %s, so the backup counts it as deleted. %s",
			name, advice.OmittedCollection(c.bucket.name)))
	}
	return newest, warnings, err
}

// omittedBy returns the collections that some node has, but that are missing from the manifest in
// the argument newest.
func omittedBy(newest collections.Manifest, all []nodeManifest) (omitted []string) {
	for _, its := range all {
		for k := range its.Entries {
			if _, has := newest.Entries[k]; !has && !k.IsScope() && its.UID > 0 {
				omitted = append(omitted, k.WithID())
			}
		}
	}
	slices.Sort(omitted)
	return slices.Compact(omitted)
}

// manifestOfCopies returns a manifest with the collections of all active copies. While the bucket
// has a conflict of collections, some of those collections may be in no node's manifest.
func (c *creation) manifestOfCopies(ctx context.Context) (collections.Manifest, []string, error) {
	var mu sync.Mutex
	all := collections.Manifest{Entries: map[collections.Key]collections.Settings{}}
	add := func(ctx context.Context, vb uint16) error {
		m, err := c.bucket.manifestOfCopy(ctx, vb)
		if err != nil {
			return fmt.Errorf("vbucket %d: %w", vb, err)
		}
		mu.Lock()
		defer mu.Unlock()
		all.UID = max(all.UID, m.UID)
		maps.Copy(all.Entries, m.Entries)
		return nil
	}
	err := inParallel(ctx, nil, "", c.bucket.vbuckets(), func() func(context.Context, uint16) error { return add })
	all, renamed := all.Renamed()
	var warnings []string
	for _, name := range renamed {
		warnings = append(warnings, fmt.Sprintf("a collection is in conflict, so the backup calls it %s. %s",
			name, advice.RestoreConflictingCollection(filepath.Dir(c.dir), c.bucket.name, c.number, name)))
	}
	return all, warnings, err
}

func (b *bucket) manifestOfCopy(ctx context.Context, vb uint16) (its collections.Manifest, err error) {
	err = b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		addr, ok := m.Active(vb)
		if !ok {
			return 1, errors.New("it has no active")
		}
		its, err = collections.OfCopy(vb, func(group string, each func(key, value string)) error {
			return b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error { return node.Stats(ctx, group, each) })
		})
		if errors.Is(err, collections.ErrNoNames) {
			return 1, permanentError{err}
		}
		return 1, err
	})
	return its, err
}
