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

// timeIndependent reports whether the passing of time alone can't change what the tracker concludes
// from the answers in p. That requires three things:
//   - Each node that has answered serves clients, and has given the same answer in all the recent
//     polls that are kept as a [snapshot].
//   - For each node, the oldest of those polls is older than [maxLag], so a lagging replica would
//     have been noticed by now.
//   - The tracker isn't waiting for anything. All copies are in sync, none is being removed from a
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

// isSteady reports whether the tracker can skip checking each copy in the poll p, because the check
// would find nothing to do. That is so if p repeats an earlier poll that changed nothing, and the
// time that has passed makes no difference. The argument last is that earlier poll, as returned by
// [Tracker.keepIf], or nil.
func (t *Tracker) isSteady(p *poll, last *Poll) bool { return p.Repeats(last) && t.timeIndependent(p) }

// keepIf returns a copy of p for later calls of [Tracker.isSteady], so that polls with the same
// answers can skip the check of each vbucket. It returns nil if they must not skip it. The argument
// uneventful says whether that check found nothing to do for p itself.
func (t *Tracker) keepIf(uneventful bool, p *poll) *Poll {
	if uneventful && t.timeIndependent(p) && all(p.Map.Nodes(), p.hasAnswered) {
		return p.Keep()
	}
	return nil
}
