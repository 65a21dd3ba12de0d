package repair

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
)

// A restarted node may turn out to refuse admission, because its disk is full. If a new active had
// that node in its topology, clients' durable writes would queue up behind the inherited ones, and
// the node couldn't be failed over: see [insync.Tracker.Endangered]. So such a promotion waits for
// the outcome of the admission, and leaves the node out of the topology if it has refused.

// isDeferred reports whether an action of d has to wait until [phases.admit] has run.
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
