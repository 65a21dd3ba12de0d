package healing

import (
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file keeps the count of failovers, which the setting max_nodes limits. A failover counts
// until its node has returned, or until it is released because all buckets have their replicas
// again. The next failover is then as safe as the first one was.
//
// A failover for a disk is never released. The rebuild puts more data on the remaining disks, so it
// may fill the next one, and the cluster would lose one node after another.

// uncounted returns those of the nodes whose failover would raise the count. The others are already
// failed over, or still count because their return hasn't finished.
func (f *facts) uncounted(nodes []string) []string {
	return lists.Exclude(nodes, lists.Union(f.FailedOver, f.unreleased(f.addedBackNodes()))...)
}

func (f *facts) unreleased(nodes []string) []string {
	return lists.Keep(nodes, func(name string) bool { return !f.Return(name).Released })
}

// countFailover adds the nodes that are being failed over to the count.
func countFailover(h *catalog.Healing, nodes []string, f *facts) {
	added := f.uncounted(nodes)
	forDisks := lists.Keep(nodes, func(name string) bool { return f.member(name).hasDiskTrouble() })
	h.Count += len(added)
	h.Releasable = lists.Exclude(lists.Union(h.Releasable, added), forDisks...)
}

// countReturn lowers the count after nodes have got all their vbuckets back. Only the
// nodes that have yet to return still count.
func countReturn(h *catalog.Healing) {
	var awaited []string
	for _, p := range h.Returns {
		if !p.Released {
			awaited = append(awaited, p.Node)
		}
	}
	h.Count = min(h.Count, len(awaited))
	h.Releasable = lists.Intersect(h.Releasable, awaited)
}

// mayReleaseCount reports whether some failovers should stop counting now.
func (f *facts) mayReleaseCount() bool {
	lacksCopies := func(doc store.BucketDoc) bool {
		isShort := func(c vbmap.Chain) bool { return len(c.Members()) < max(len(c), doc.Replicas+1) }
		isNeeded := func(name string) bool { return catalog.Needs(doc, name) }
		return slices.ContainsFunc(doc.Map, isShort) || slices.ContainsFunc(f.FailedOver, isNeeded)
	}
	isAtRest := f.Settings.Mode == cluster.AutoFailoverOn && f.State == cluster.Idle && !f.Unsettled
	return len(f.Releasable) > 0 && isAtRest && !slices.ContainsFunc(f.Buckets, lacksCopies)
}

// releaseCount takes the failovers in the snapshot's field Releasable out of the count.
func releaseCount(h *catalog.Healing, f *facts) {
	// The count may have been reset since the snapshot, or a node may have been failed over again.
	nodes := lists.Keep(lists.Intersect(h.Releasable, f.Releasable), func(name string) bool {
		return h.Return(name).Since.Equal(f.Return(name).Since)
	})
	if len(nodes) == 0 {
		return
	}
	h.Count, h.Releasable = max(h.Count-len(nodes), 0), lists.Exclude(h.Releasable, nodes...)
	for _, name := range lists.Keep(nodes, h.Expects) {
		p := h.Return(name)
		p.Released = true
		h.SetReturn(p)
	}
	h.AddFailoverStep(f.At, fmt.Sprintf("the copies on %s have been replaced, so the count is now %d", advice.And(nodes), h.Count))
}
