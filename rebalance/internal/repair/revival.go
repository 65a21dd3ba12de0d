package repair

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file prepares the dead copies that a repair may make active, so that their replicas needn't
// roll back: see [view.withoutRollback].

// liftFences has the fences lifted on the nodes that have a dead copy in place of an active, and
// reports whether that may have changed a copy. Lifting a fence changes no history, and needs no
// disk, so it comes before any decision about such a copy.
func (r *run) liftFences(ctx context.Context, answers map[string]workercmd.Copies) bool {
	var nodes []string
	for vb, chain := range r.doc.Map {
		if node := chain.Active(); answers[node].Copies[uint16(vb)].State == mcbp.VBucketDead && !slices.Contains(r.lifted, node) {
			nodes = lists.Union(nodes, []string{node})
		}
	}
	if len(nodes) == 0 || r.LiftFences == nil {
		return false
	}
	r.lifted = lists.Union(r.lifted, nodes)
	asked, err := r.LiftFences(ctx, r.bucket, nodes)
	if !r.check(err) { // a later lift may succeed, so no replica may take the place of those copies
		r.awaited = lists.Union(r.awaited, nodes)
	}
	return len(asked) > 0
}

// revivalInterval is the time between two polls of such copies.
const revivalInterval = 50 * time.Millisecond

// unawaitedNodes returns the nodes for whose disks the last round has held vbuckets, unless this
// run has already waited for them.
func (r *run) unawaitedNodes() (nodes []string) {
	for _, hold := range r.result.Held {
		if hold.Why == Unpersisted {
			nodes = lists.Union(nodes, lists.Exclude(hold.Nodes, r.awaited...))
		}
	}
	return nodes
}

// awaitDeadCopies waits until the dead copies on [run.unawaitedNodes] are on disk, or make no
// progress. The next round may then replace those that still aren't.
func (r *run) awaitDeadCopies(ctx context.Context) {
	nodes := r.unawaitedNodes()
	if len(nodes) == 0 {
		return
	}
	r.awaited = lists.Union(r.awaited, nodes)
	var progress catchUp
	for !progress.isDone(time.Now(), r.countUnpersisted(ctx, nodes)) {
		if !timing.Sleep(ctx, revivalInterval) {
			return
		}
	}
	r.stalled = lists.Union(r.stalled, nodes)
}

// countUnpersisted counts the changes that the held, dead copies on some nodes have only in memory.
func (r *run) countUnpersisted(ctx context.Context, nodes []string) (count uint64) {
	for node, answer := range r.queryWithin(ctx, stallTimeout, nodes) {
		for vb, hold := range r.result.Held {
			if dead := answer.Copies[vb]; hold.Why == Unpersisted && slices.Contains(hold.Nodes, node) && dead.State == mcbp.VBucketDead {
				count += dead.HighSeqno - min(dead.HighSeqno, dead.Persisted)
			}
		}
	}
	return count
}
