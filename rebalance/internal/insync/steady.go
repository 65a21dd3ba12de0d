package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Every poll of an idle bucket's nodes has the same result, so checking all copies each time would
// be a waste. The [Tracker] therefore remembers the last result that required no action, and skips
// the loop over the vbuckets while that result repeats. The repeated polls still count as fresh
// evidence that the replicas keep up.

// Repeats reports whether a poll is known to have the same map and answers as an earlier one, which
// may be nil.
func (p *Poll) Repeats(earlier *Poll) bool {
	return earlier != nil && maps.EqualFunc(p.Answers, earlier.Answers, workercmd.Copies.Repeats) && p.Map.Equal(earlier.Map)
}

// Keep returns a copy of p to compare later polls with, using [Poll.Repeats]. The copy isn't
// affected by later changes to p.Map, or by adding and removing entries in p.Answers.
func (p *Poll) Keep() *Poll { return &Poll{Map: p.Map.Clone(), Answers: maps.Clone(p.Answers)} }

// timeIndependent reports whether the passing of time alone can't change the tracker's view of any
// copy. That is so if the nodes have served clients and given the same replies for longer than
// [maxLag], and the tracker isn't waiting for anything. A lagging replica would have been noticed
// by then.
func (t *Tracker) timeIndependent(p *poll) bool {
	for name, answer := range p.Answers {
		snapshots := t.node(name).snapshots
		differs := func(s snapshot) bool { return !lists.Shared(s.copies, answer.Copies) }
		if !answer.Admits || len(snapshots) == 0 || p.At.Sub(snapshots[0].at) <= maxLag || slices.ContainsFunc(snapshots, differs) {
			return false
		}
	}
	return !t.Unsettled() && len(t.proofs) == 0
}

// isSteady reports whether the tracker can skip checking each copy in a poll, because it would find
// nothing to do. That is the case if the poll repeats an earlier one that required no action, and
// the time that has passed makes no difference. The second argument is that earlier poll, from
// [Tracker.keepIf], and may be nil.
func (t *Tracker) isSteady(p *poll, last *Poll) bool { return p.Repeats(last) && t.timeIndependent(p) }

// keepIf returns a clone of p if later polls with the same result need no evaluation, and otherwise
// nil: see [Tracker.isSteady]. The first argument says whether p itself required no action.
func (t *Tracker) keepIf(uneventful bool, p *poll) *Poll {
	if uneventful && t.timeIndependent(p) && all(p.Map.Nodes(), p.hasAnswered) {
		return p.Keep()
	}
	return nil
}
