package planner

import (
	"cmp"
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// LeastWorkFirst returns the buckets in the order in which to rebuild them. Buckets with too few
// copies for durable writes come first. Apart from that, buckets with fewer bytes to copy come
// before those with more. The buckets share the nodes' disks, so doing the small ones first
// minimises the average time until a bucket is rebuilt.
func (p *Planner) LeastWorkFirst(ctx context.Context, docs []store.BucketDoc, which Rebuild, avoid Avoid) (names []string) {
	for _, doc := range docs {
		names = append(names, doc.Name)
	}
	if len(names) < 2 {
		return names
	}
	ctx, cancel := context.WithTimeout(ctx, roomTimeout)
	defer cancel()
	work, _ := engineconn.Each(names, func(name string) (rebuildWork, error) { // a silent node only makes the estimate worse
		doc := docs[slices.Index(names, name)]
		return workOf(doc.Map, Fill(doc, p.Members.Active(), which, avoid), p.recentSurvey(ctx, name, doc.Servers)), nil
	})
	slices.SortStableFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(work[a].kind, work[b].kind), cmp.Compare(work[a].bytes, work[b].bytes))
	})
	return names
}

type rebuildWork struct {
	// kind is RebuildDurable if the rebuild fills a chain that has too few copies for durable
	// writes, and RebuildAll otherwise.
	kind  Rebuild
	bytes uint64
}

// leastCopyBytes is the smallest size that a vbucket is assumed to have when the work of a rebuild
// is estimated. Even copying an empty vbucket takes several round trips.
const leastCopyBytes = 256 << 10

func bytesToCopy(size capacity.Size) uint64 {
	return max(size.DiskBytes, size.MemoryBytes, leastCopyBytes)
}

func workOf(from, to vbmap.Map, has map[string]capacity.Node) rebuildWork {
	work := rebuildWork{kind: RebuildAll}
	for _, change := range vbmap.Diff(from, to) {
		if !insync.Durable(change.Old) {
			work.kind = RebuildDurable
		}
		size, copies := has[change.Old.Active()].Copies[uint16(change.VB)], lists.Exclude(change.New.Members(), change.Old...)
		work.bytes += uint64(len(copies)) * bytesToCopy(size)
	}
	return work
}
