package backup

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// A cache accepts every write, and deletes other documents to make room. Only the statistics of its
// engines show that a restore didn't fit.

// cacheUsage holds the engines' statistics for a cache bucket, which is one that deletes documents
// when it runs out of memory.
type cacheUsage struct {
	// evictions maps the address of each engine that has evicted documents to its number of
	// evictions.
	evictions map[string]uint64
	documents uint64
	// isEvicting means that an engine's memory use is above its high watermark, so the engine will
	// evict documents within seconds.
	isEvicting bool
}

// readCache reads the cache statistics from the active nodes of the vbuckets that wants accepts. It
// returns nil as soon as a node reports that the bucket is not a cache.
func (b *bucket) readCache(ctx context.Context, wants func(vb uint16) bool) (usage *cacheUsage, err error) {
	err = b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (_ int, failed error) {
		usage = &cacheUsage{evictions: map[string]uint64{}}
		asked := map[string]bool{}
		for vb := range m.VBuckets() {
			addr, ok := m.Active(uint16(vb))
			if !ok || asked[addr] || !wants(uint16(vb)) {
				continue
			}
			asked[addr] = true
			stats, err := b.statsOf(ctx, m, addr, "")
			switch {
			case err != nil:
				failed = err
			case !stats.IsCache():
				usage = nil
				return 0, nil
			default:
				usage.add(addr, stats)
			}
		}
		return 1, failed
	})
	if err != nil {
		return nil, fmt.Errorf("checking whether the bucket evicts documents: %w", err)
	}
	return usage, nil
}

func (u *cacheUsage) add(addr string, stats stat.Set) {
	for key := range stats {
		if strings.HasSuffix(key, "_auto_delete_count") && stats.Uint(key) > 0 {
			u.evictions[addr] += stats.Uint(key)
		}
	}
	u.documents += stats.Uint(stat.ActiveDocuments)
	u.isEvicting = u.isEvicting || stats.Uint(stat.MemoryUsed) > stats.Uint(stat.HighWatermark)
}

// checkEvictions warns if an ephemeral bucket has evicted documents during the restore, or is about
// to. It compares the engines' statistics with the given ones from before the restore.
func (r *restoration) checkEvictions(ctx context.Context, before *cacheUsage) error {
	if before == nil || r.policy.DryRun || r.counts[restored].Load() == 0 {
		return nil
	}
	after, err := r.bucket.readCache(ctx, r.wants)
	if after == nil {
		return err
	}
	if r.hasEvicted = after.isEvicting || !maps.Equal(before.evictions, after.evictions); !r.hasEvicted {
		return nil
	}
	left := ""
	if len(r.vbuckets) == 0 { // otherwise some engines weren't asked
		left = fmt.Sprintf(", and at most %d documents are left", after.documents)
	}
	r.source.warnf("the cache %q is full%s. To keep all documents, raise its quota and restore again", r.bucket.name, left)
	return nil
}
