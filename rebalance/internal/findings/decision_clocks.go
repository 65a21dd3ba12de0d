package findings

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A replica applies a maximum TTL by its own clock, so a slow clock shortens the lives of the
// documents that it receives. This file keeps such a copy suspect until it has been compared or
// deleted: see [Finding].SlowClocks.

// Suspect records that the clock of a node is slow. That concerns the node's replicas or, if it has
// left the bucket, its old copies.
func (b Bucket) Suspect(doc store.BucketDoc, node string) {
	hasLeft := !slices.Contains(doc.Servers, node)
	for vb, chain := range doc.Map {
		isOld := hasLeft && !chain.Contains(node) && chain.Active() != vbmap.Undefined
		if isOld || slices.Contains(chain.Replicas(), node) {
			f := b[uint16(vb)]
			f.SlowClocks = lists.Union(f.SlowClocks, []string{node})
			b[uint16(vb)] = f
		}
	}
}

// HadSlowClock reports whether a slow clock may have shortened the expiries in a node's copy.
func (f Finding) HadSlowClock(node string) bool { return slices.Contains(f.SlowClocks, node) }

// IsFit reports whether nothing is known against making a node's copy active.
func (f Finding) IsFit(node string) bool { return f.IsGood(node) && !f.HadSlowClock(node) }

// WithoutSlowActive ends the suspicion of a copy that has become active, because it is too late to
// keep that copy from expiring documents. The result isLoss means that there was such a copy.
func (f Finding) WithoutSlowActive(chain vbmap.Chain) (_ Finding, isLoss bool) {
	return f.clearedOf(func(node string) bool { return node == chain.Active() }), f.HadSlowClock(chain.Active())
}

// clearedOf returns f without the entries of [Finding].SlowClocks for which isCleared is true.
func (f Finding) clearedOf(isCleared func(node string) bool) Finding {
	f.SlowClocks = lists.Keep(f.SlowClocks, func(node string) bool { return !isCleared(node) })
	return f
}
