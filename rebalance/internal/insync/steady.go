package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Every poll of an idle bucket has the same result, and it would be a waste to judge all its copies
// each time. So the tracker remembers a poll in which it has found nothing to do, provided that the
// passing of time can't change that verdict. While later polls have the same result, it doesn't
// judge the copies again. Each poll still counts as fresh evidence: only the loop over the vbuckets
// is skipped.

// Repeats reports whether a poll is known to have the same map and answers as an earlier one, which
// may be nil.
func (p *Poll) Repeats(earlier *Poll) bool {
	return earlier != nil && maps.EqualFunc(p.Answers, earlier.Answers, workercmd.Copies.Repeats) && p.Map.Equal(earlier.Map)
}

// Keep returns a copy of p for use with [Poll.Repeats]. Later changes to the map or to the set of
// answers don't affect the copy.
func (p *Poll) Keep() *Poll { return &Poll{Map: p.Map.Clone(), Answers: maps.Clone(p.Answers)} }

// timeIndependent reports whether the same answers would lead to the same verdict at any later
// time. That requires three things:
//
//   - Each node that has answered admits clients, and all its snapshots equal its answer.
//   - One of each node's snapshots is older than [maxLag], so a lagging replica would have been
//     noticed by now.
//   - The tracker isn't waiting for anything: it has no gap, departed voter, inherited write or
//     pending proof.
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

// isSteady reports whether judging the copies in a poll can be skipped, because it would again find
// nothing to do. The argument last is what [Tracker.keepIf] has returned for an earlier poll.
func (t *Tracker) isSteady(p *poll, last *Poll) bool { return p.Repeats(last) && t.timeIndependent(p) }

// keepIf returns a copy of the poll if later polls with the same result can skip the judging of the
// copies. Otherwise it returns nil. The argument uneventful says whether the tracker found nothing
// to do when it judged this poll.
func (t *Tracker) keepIf(uneventful bool, p *poll) *Poll {
	if uneventful && t.timeIndependent(p) && all(p.Map.Nodes(), p.hasAnswered) {
		return p.Keep()
	}
	return nil
}
