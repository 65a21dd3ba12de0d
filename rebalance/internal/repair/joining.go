package repair

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A takeover makes a node active before the map says so. If its new chain has no slot for a replica, it then acknowledges writes by itself,
// durable ones included, and they are lost if it is failed over. With a replica, durable writes wait for a stream that only opens after
// the map has changed.

// SoleSuccessor returns the node that an unfinished rebalance is to make the only copy of a vbucket, in place of another active. It is
// [vbmap.Undefined] if there is none.
func SoleSuccessor(doc store.BucketDoc, vb uint16) string {
	if doc.Target == nil || len(doc.Target[vb]) != 1 || doc.Target[vb].Active() == doc.Map[vb].Active() {
		return vbmap.Undefined
	}
	return doc.Target[vb].Active()
}

// takenOver returns what is lost if nodes are failed over that may have taken over such vbuckets. A takeover begins by making the old
// active dead, so there has been none if that copy still serves clients. state is a copy's state if its node lets clients in.
func takenOver(doc store.BucketDoc, nodes []string, state func(node string, vb uint16) mcbp.VBucketState) []cluster.PossibleLoss {
	var vbs []uint16
	for i, chain := range doc.Map {
		vb, left := uint16(i), lists.Exclude(chain.Members(), nodes...)
		if len(left) == 0 || !slices.Contains(nodes, SoleSuccessor(doc, vb)) { // without any copy, the whole vbucket counts as lost
			continue
		}
		if left[0] != chain.Active() || state(left[0], vb) != mcbp.VBucketActive {
			vbs = append(vbs, vb)
		}
	}
	if vbs == nil {
		return nil
	}
	return []cluster.PossibleLoss{{Since: cluster.Unwatched, VBuckets: vbs}}
}

// servedState is the state function of [takenOver] for a fresh query.
func (l *look) servedState(node string, vb uint16) mcbp.VBucketState {
	if !l.answers[node].Admits { // a restarted engine may not have saved the last change of state
		return mcbp.VBucketMissing
	}
	return l.answers[node].Copies[vb].State
}

// recordTakenOver records the loss of what the nodes may have taken over. The check before the failover can't have the last word, because a
// takeover may have finished since.
func (f *failover) recordTakenOver(ctx context.Context, l *look) error {
	now := f.now().UTC().Round(0)
	return f.withGaps(ctx, f.doc, func(g *Gaps) (changed bool) {
		for _, loss := range takenOver(f.doc, f.nodes, l.servedState) {
			for _, vb := range loss.VBuckets {
				g.lose(now, loss.Since, vb)
			}
			loss.Found = now
			f.run.result.Losses, changed = append(f.run.result.Losses, loss), true
		}
		return changed
	})
}
