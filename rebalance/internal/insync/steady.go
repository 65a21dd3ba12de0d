package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// An idle bucket gives the same poll again and again. If judging its copies has once found nothing
// to do, and the passing of time can't change that, the tracker doesn't judge them again. Each poll
// still counts as fresh evidence: only the loop over the vbuckets is left out.

// Repeats reports whether a poll is known to have the same map and answers as an earlier one, which
// may be nil.
func (p *Poll) Repeats(earlier *Poll) bool {
	return earlier != nil && maps.EqualFunc(p.Answers, earlier.Answers, workercmd.Copies.Repeats) && p.Map.Equal(earlier.Map)
}

// Keep returns a copy for [Poll.Repeats], which later changes of the map or the set of answers
// don't affect.
func (p *Poll) Keep() *Poll { return &Poll{Map: p.Map.Clone(), Answers: maps.Clone(p.Answers)} }

// timeIndependent reports whether the verdict on the nodes that have answered is independent of the
// time of the poll. That is so if they serve clients, no proof is pending, and all their snapshots
// equal the answers, including one that is old enough to show a lag.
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

// isSteady reports whether judging a poll would again find nothing to do. last is the result of
// [Tracker.keepIf].
func (t *Tracker) isSteady(p *poll, last *Poll) bool { return p.Repeats(last) && t.timeIndependent(p) }

// keepIf returns the poll for [Tracker.isSteady] if its evaluation found nothing to do, and
// otherwise nil.
func (t *Tracker) keepIf(uneventful bool, p *poll) *Poll {
	if uneventful && t.timeIndependent(p) && all(p.Map.Nodes(), p.hasAnswered) {
		return p.Keep()
	}
	return nil
}
