package repair

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
)

// A restarted node may turn out to refuse admission, because its disk is full. Its replicas then
// confirm no writes. That is a problem for a new active that has inherited durable writes, and
// needs such a replica for its majority. The new active could never commit the inherited writes, so
// clients' durable writes would queue up behind them. Nor could the refusing node be failed over,
// because that would endanger the inherited writes: see [insync.Tracker.Endangered].
//
// So such a promotion is deferred until the repair has tried to admit the node. If the node has
// refused, the new active gets a topology without it.

// isDeferred reports whether an action is a promotion that has to wait until [phases.admit] has
// run. That is so if the copy has durable writes, and its topology only has a majority with the
// help of restarted nodes.
func (p *phases) isDeferred(d Decision, a Action) bool {
	heir := p.answers[a.Node].Copies[d.VB]
	if !p.defers || a.State != mcbp.VBucketActive || heir.State == mcbp.VBucketActive || heir.LastDurable() == 0 {
		return false
	}
	isRestarted := func(node string) bool { return p.hasAnswered(node) && !p.answers[node].Admits }
	return insync.Durable(a.Topology...) && !insync.Durable(insync.Topology(a.Topology[0], isRestarted))
}

// promoteDeferred carries out the actions that have waited for [phases.admit].
func (p *phases) promoteDeferred(ctx context.Context) {
	deferred := p.poll.phases(nil)
	deferred.retained = p.retained
	deferred.broken = p.broken
	for _, d := range p.decisions {
		if i := slices.IndexFunc(d.Actions, func(a Action) bool { return p.isDeferred(d, a) }); i >= 0 && !p.mayStream(d) {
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
