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

// This file chooses the collections manifest to save with a backup, as the nodes may have different
// ones. The choice matters: a restore assumes that any collection missing from this manifest was
// dropped, and skips its documents.

// untilDropped is how long a backup waits if only some nodes have a collection, in case the
// collection is just being dropped. After that, the backup fails.
const untilDropped = 5 * time.Second

// manifestOfNodes returns the newest collections manifest that any node has. An engine that has
// just restarted has an empty manifest, so the result could be outdated. It therefore retries until
// the result is at least as new as every manifest that the backup's DCP streams have mentioned.
func (c *creation) manifestOfNodes(ctx context.Context) (newest collections.Manifest, err error) {
	var needed uint64
	for _, v := range c.index.VBuckets {
		needed = max(needed, v.Manifest)
	}
	failAt := time.Now().Add(min(untilDropped, c.bucket.timeout/2))
	err = c.bucket.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		all, err := c.bucket.manifests(ctx, m)
		if newest = newestOf(all); newest.Entries == nil || newest.UID < needed {
			behind := fmt.Errorf("the nodes have manifest version %d, but the vbuckets have seen version %d", newest.UID, needed)
			return 1, cmp.Or(err, behind)
		}
		omitted := omittedBy(newest, all)
		if len(omitted) == 0 {
			return 0, nil
		}
		err = fmt.Errorf("the backup would leave out %s, which only some nodes have. %s",
			advice.And(omitted), advice.OmittedCollection(c.bucket.name))
		if time.Now().After(failAt) {
			err = permanentError{err}
		}
		return 1, err
	})
	return newest, err
}

// omittedBy returns the collections that appear in some node's manifest, but not in the newest one.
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

// manifestOfCopies builds a manifest by asking every active vbucket which collections it has. This
// is for a bucket whose nodes disagree about collections, where a vbucket may have collections that
// no node's manifest lists.
func (c *creation) manifestOfCopies(ctx context.Context) (collections.Manifest, error) {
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
	for _, name := range renamed {
		c.warnings = append(c.warnings, fmt.Sprintf("a collection is in conflict, so the backup calls it %s. %s",
			name, advice.RestoreConflictingCollection(filepath.Dir(c.dir), c.bucket.name, c.number, name)))
	}
	return all, err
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
