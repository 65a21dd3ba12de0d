package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Every poll of an idle bucket has the same result. Once judging its copies has found nothing to
// do, and the passing of time can't change that verdict, the tracker doesn't judge them again. Each
// poll still counts as fresh evidence: only the loop over the vbuckets is skipped.

// Repeats reports whether a poll is known to have the same map and answers as an earlier one, which
// may be nil.
func (p *Poll) Repeats(earlier *Poll) bool {
	return earlier != nil && maps.EqualFunc(p.Answers, earlier.Answers, workercmd.Copies.Repeats) && p.Map.Equal(earlier.Map)
}

// Keep returns a copy of p for use with [Poll.Repeats]. Later changes to the map or to the set of
// answers don't affect the copy.
func (p *Poll) Keep() *Poll { return &Poll{Map: p.Map.Clone(), Answers: maps.Clone(p.Answers)} }

// timeIndependent reports whether the verdict on the nodes that have answered is independent of the
// time of the poll. That is the case if these nodes serve clients, no proof is pending, and all
// their snapshots equal their answers. One of the snapshots must be old enough to reveal a lag.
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
