package repair

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
)

// A restarted node may turn out to be unable to admit clients, because its disk is full. Its
// replicas then confirm no writes.
//
// That is a problem when a copy is promoted that has uncommitted durable writes from the previous
// active, and needs such a replica for its majority. The new active could never commit those
// writes, so clients' durable writes would queue up behind them. Nor could the node with the full
// disk be failed over, because the new active might then abort the writes: see
// [insync.Tracker.Endangered].
//
// So such a promotion is deferred until the repair has tried to let clients into the restarted
// node. If the node has refused, the new active gets a topology without it.

// isDeferred reports whether an action is a promotion that has to wait until [phases.admit] has
// tried to let clients into the restarted nodes. That is so if the copy to be promoted has durable
// writes, and its new topology would have no majority without the replicas on those nodes.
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
