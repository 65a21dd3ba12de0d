package planner

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// LacksReplicas reports whether any chain of a bucket has an empty slot.
func LacksReplicas(doc store.BucketDoc) bool {
	return slices.ContainsFunc(doc.Map, func(chain vbmap.Chain) bool { return len(chain.Members()) < len(chain) })
}

// ShareOfRebuild estimates how much work it would save to reuse a node's old copies, instead of
// rebuilding the missing replicas from scratch. The result is the fraction of the data to be
// rebuilt that the node still has, from 0 to 1. It is based on document counts, so the node must
// have loaded the buckets.
func (p *Planner) ShareOfRebuild(ctx context.Context, docs []store.BucketDoc, node string) float64 {
	var present, missing float64
	for _, doc := range docs {
		has := p.survey(ctx, doc.Name, lists.Union(doc.Servers, []string{node}))
		for vb, chain := range doc.Map {
			if len(chain.Members()) == len(chain) {
				continue
			}
			active := has[chain.Active()].Copies[uint16(vb)]
			missing += float64(bytesToCopy(active))
			if old, exists := has[node].Copies[uint16(vb)]; exists && !chain.Contains(node) {
				present += float64(bytesToCopy(active)) * min(1, float64(old.Items+1)/float64(active.Items+1))
			}
		}
	}
	return present / max(missing, 1)
}

// FailbackTarget returns the map that a bucket has after the given failbacks. Each failback names a
// node and some vbuckets, and that node becomes the active of those vbuckets again. No copies are
// added or removed.
func FailbackTarget(doc store.BucketDoc, failbacks ...catalog.Failback) vbmap.Map {
	target := doc.Map.Clone()
	for _, f := range failbacks {
		for _, vb := range f.VBuckets {
			if f.Bucket == doc.Name && int(vb) < len(target) && target[vb].Contains(f.Node) {
				target[vb] = vbmap.Chain(lists.Union([]string{f.Node}, target[vb].Members())).Aligned(len(target[vb]))
			}
		}
	}
	return target
}
