package repair

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
)

// This file postpones certain promotions until it is known whether a restarted node is usable. If
// the node's disk is full, its engine refuses to enable client traffic, and its replicas confirm no
// writes.
//
// Suppose that a promoted copy needs one of those replicas for its majority, and has uncommitted
// durable writes from the previous active. It could never commit them, so clients' durable writes
// would queue up behind them. Failing over the full node would be no way out, because the new
// active might then abort the writes: see [insync.Tracker.Endangered].
//
// So such a promotion waits until the repair has tried to enable traffic on the restarted node. If
// the node refuses, the new active gets a topology without it.

// isDeferred reports whether an action is a promotion that must wait until [phases.admit] has tried
// to enable client traffic on the restarted nodes. It must wait if both of these are true:
//   - The copy to be promoted has durable writes.
//   - Its new topology only has a majority thanks to replicas on restarted nodes.
func (p *phases) isDeferred(d Decision, a Action) bool {
	heir := p.answers[a.Node].Copies[d.VB]
	if !p.defers || a.State != mcbp.VBucketActive || heir.State == mcbp.VBucketActive || heir.LastDurable() == 0 {
		return false
	}
	isRestarted := func(node string) bool { return p.hasAnswered(node) && !p.answers[node].Admits }
	return insync.Durable(a.Topology...) && !insync.Durable(insync.Topology(a.Topology[0], isRestarted))
}

// promoteDeferred carries out the promotions that [phases.isDeferred] has postponed. Call it after
// [phases.admit], when it is known which restarted nodes refuse to enable client traffic.
func (p *phases) promoteDeferred(ctx context.Context) {
	deferred := p.poll.phases(nil)
	deferred.retained = p.retained
	deferred.broken = p.broken
	for _, d := range p.decisions {
		if i := slices.IndexFunc(d.Actions, func(a Action) bool { return p.isDeferred(d, a) }); i >= 0 && !p.mustSkip(d) {
			promotion := d.Actions[i]
			promotion.Topology = [][]string{insync.WithoutRefusing(promotion.Topology[0], p.refused)}
			d.Actions = []Action{promotion}
			deferred.decisions = append(deferred.decisions, d)
		}
	}
	if len(deferred.decisions) > 0 {
		deferred.setStates(ctx)
	}
}
