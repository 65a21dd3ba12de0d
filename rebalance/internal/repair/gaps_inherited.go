package repair

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A copy that becomes active inherits durable writes whose commit it never got. They may have been acknowledged, and are committed again once
// a majority of the chain has them. If the chain loses its majority before that, engine 8.0.1 may abort them in place of its clients' pending
// writes. So such a failover counts as a possible loss.

// inheritance says that an active may have uncommitted writes up to Seqno, which may have been acknowledged after Since.
type inheritance struct {
	Seqno uint64    `json:"seqno"`
	Since time.Time `json:"since,omitzero"`
}

// inheritances is keyed by vbucket.
type inheritances map[uint16]inheritance

// Majority reports whether enough of a chain's places are filled for durable writes. Engines count the empty places too.
func Majority(members, places int) bool { return members > places/2 }

// endangered reports whether inherited writes may be lost if only the nodes in left remain of a chain, and since when.
func (all inheritances) endangered(vb uint16, chain vbmap.Chain, left []string) (since time.Time, endangered bool) {
	is, inherits := all[vb]
	if is.Since.IsZero() {
		is.Since = cluster.Unwatched
	}
	return is.Since, inherits && slices.Contains(left, chain.Active()) && Majority(len(chain.Members()), len(chain)) && !Majority(len(left), len(chain))
}

// widen adds the inherited writes that are endangered to a loss, which may be nil.
func (all inheritances) widen(loss *cluster.PossibleLoss, vb uint16, chain vbmap.Chain, left []string) *cluster.PossibleLoss {
	since, endangered := all.endangered(vb, chain, left)
	if !endangered {
		return loss
	}
	if loss != nil {
		since = earlier(since, loss.Since)
	}
	return &cluster.PossibleLoss{Since: since}
}

// inherit records what an active inherits, if it is new or was restarted. before is the chain so far, and answer is from the active.
func (g *Gaps) inherit(vb uint16, before vbmap.Chain, answer workercmd.Copies) (changed bool) {
	is := answer.Copies[vb]
	if answer.Admits && is.State == mcbp.VBucketActive || is.HighPrepared == 0 {
		return false
	}
	was, had := g.inherited[vb]
	now := inheritance{is.HighPrepared, g.inSyncUntil(before.Active())}
	if had {
		now.Since = earlier(now.Since, was.Since)
	}
	g.inherited[vb] = now
	return now != was
}

// recommitted forgets the writes that a majority has received from their new active.
func (g *Gaps) recommitted(chains vbmap.Map, answers map[string]workercmd.Copies) (changed bool) {
	for vb, is := range g.inherited {
		chain := chains[vb]
		active := answers[chain.Active()]
		confirming := keep(chain.Replicas(), func(node string) bool {
			_, gap := g.of[copyKey{vb, node}]
			return !gap && answers[node].Streams[vb] == chain.Active() && answers[node].Copies[vb].HighPrepared >= min(is.Seqno, active.Copies[vb].HighPrepared)
		})
		if active.Admits && active.Copies[vb].State == mcbp.VBucketActive && Majority(1+len(confirming), len(chain)) {
			delete(g.inherited, vb)
			changed = true
		}
	}
	return changed
}
