package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Every poll of an idle bucket has the same result, so checking all its copies each time would be a
// waste. The tracker therefore remembers a poll in which it found nothing to do, unless the mere
// passing of time could change that. While later polls have the same result, it skips the loop over
// the vbuckets. Those polls still count as fresh evidence that the replicas keep up.

// Repeats reports whether a poll is known to have the same map and answers as an earlier one, which
// may be nil.
func (p *Poll) Repeats(earlier *Poll) bool {
	return earlier != nil && maps.EqualFunc(p.Answers, earlier.Answers, workercmd.Copies.Repeats) && p.Map.Equal(earlier.Map)
}

// Keep returns a copy of p to compare later polls with, using [Poll.Repeats]. The copy isn't
// affected by later changes to p.Map, or by adding and removing entries in p.Answers.
func (p *Poll) Keep() *Poll { return &Poll{Map: p.Map.Clone(), Answers: maps.Clone(p.Answers)} }

// timeIndependent reports whether the tracker would draw the same conclusions if the same poll
// result arrived again later. That requires three things:
//   - Each node that answered serves clients, and gave the same answer in all the recent polls that
//     the tracker has kept.
//   - Those polls reach back further than [maxLag], so a lagging replica would have been noticed by
//     now.
//   - The tracker isn't waiting for anything: all copies are in sync, none is being removed from a
//     topology, and no new active has uncommitted durable writes from its predecessor.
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

// keepIf returns a copy of a poll if later polls with the same result may skip the check of each
// vbucket, and nil otherwise. The caller passes true if that check found nothing to do for this
// poll, and saves the result for [Tracker.isSteady].
func (t *Tracker) keepIf(uneventful bool, p *poll) *Poll {
	if uneventful && t.timeIndependent(p) && all(p.Map.Nodes(), p.hasAnswered) {
		return p.Keep()
	}
	return nil
}
