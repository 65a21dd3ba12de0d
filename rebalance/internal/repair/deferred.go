package repair

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
)

// This file postpones a promotion if the new active may have durable writes to commit, and would
// need a replica on a restarted node for its majority.
//
// The restarted node may turn out to have a full disk, and then its replicas confirm no writes. The
// new active could never commit the durable writes left over from the previous active, and new ones
// would queue up behind them. Failing that node over wouldn't help, because an active that loses
// its majority may abort the leftover writes: see [insync.Tracker.Endangered].
//
// An engine with a full disk refuses to enable client traffic. So the promotion waits until
// [phases.admit] has tried that, and a node that refuses is left out of the new topology.

// isDeferred reports whether an action is a promotion that must wait for [phases.admit], for the
// reason given above. A promotion waits if the copy may have durable writes to commit, and needs a
// replica on a restarted node for its majority.
func (p *phases) isDeferred(d Decision, a Action) bool {
	heir := p.answers[a.Node].Copies[d.VB]
	if !p.defers || a.State != mcbp.VBucketActive || heir.State == mcbp.VBucketActive || heir.LastDurable() == 0 {
		return false
	}
	isRestarted := func(node string) bool { return p.hasAnswered(node) && !p.answers[node].Admits }
	return insync.Durable(a.Topology...) && !insync.Durable(insync.Topology(a.Topology[0], isRestarted))
}

// promoteDeferred carries out the promotions that [phases.isDeferred] has postponed. Call it after
// [phases.admit] has revealed which restarted nodes can't write to disk, so that the new topologies
// can leave those nodes out.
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
