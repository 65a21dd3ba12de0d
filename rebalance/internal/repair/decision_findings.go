package repair

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A finding records that the copies of a vbucket have different documents, or that one of them is
// unreadable. Package findings then calls a copy good if it is readable, and its documents aren't
// in doubt. It calls a copy protected if the active isn't good, and this copy may be better.
//
// This file makes repairs and failovers prefer good copies as actives, and keeps them from deleting
// protected ones.

// goodFirst sorts the candidates for a new active by preference, if the vbucket's copies were found
// to differ or to be unreadable. First come the nodes whose copies are known to be good: see
// package findings. Next come the nodes whose copies had the same documents as the active in that
// comparison, because with such a copy, clients keep seeing the same documents. All other nodes
// come last.
func (v *view) goodFirst(nodes []string) []string {
	if !v.finding.IsOpen() {
		return nodes
	}
	return lists.Union(lists.Keep(nodes, v.finding.IsGood), lists.Keep(nodes, v.finding.EqualsBase), nodes)
}

// outranks reports whether the copy on the first node makes a better active than the copy on the
// second node, although the second copy may have received more changes. Three conditions must hold:
// the first copy is good and the second isn't, the first copy is in sync, and it lacks nothing but
// plain writes. Any failover may lose the last plain writes, so those writes are no reason to
// prefer a bad copy.
//
// The two copies' failover logs must have been read, if [contains] needs them.
func (v *view) outranks(node, other string) bool {
	return v.finding.IsGood(node) && !v.finding.IsGood(other) &&
		v.inSync(node) && !v.copies[node].Unfinished && lostTail(v.copies[node], v.copies[other])
}

// preferGood reconsiders the choice of a new active. The argument best is the node whose copy has
// the data of all others. If that copy isn't good, preferGood looks for a candidate with a good
// copy that has the same durable writes, and returns that candidate instead. If there is none, it
// returns best.
func (v *view) preferGood(best string, candidates []string) (string, *Hold) {
	if v.finding.IsGood(best) {
		return best, nil
	}
	good := lists.Keep(candidates, v.finding.IsGood)
	heir, hold := v.pick(good, good)
	switch {
	case hold != nil || heir == vbmap.Undefined:
		return best, hold
	case contains(v.copies[heir], v.copies[best]) == unread:
		return best, v.needHistory([]string{heir, best})
	case slices.ContainsFunc(lists.Exclude(candidates, good...), func(other string) bool { return !v.outranks(heir, other) }):
		return best, nil
	}
	return heir, nil
}

// withoutUnbuildable removes from a chain the replicas that would have to be built from scratch,
// but must not be. That only happens if the vbucket's copies were found to differ or to be
// unreadable. A replica must then not be built from an unreadable active, nor overwrite a copy that
// may be better than the active: see package findings.
//
// The argument stale lists the nodes whose copies can't resume their streams, as in
// [Decision].Stale.
func (v *view) withoutUnbuildable(chain vbmap.Chain, stale []string) vbmap.Chain {
	if !v.finding.IsOpen() {
		return chain
	}
	return chain.Without(lists.Keep(chain.Replicas(), func(node string) bool {
		if node == v.superseded || slices.Contains(stale, node) {
			return !v.finding.MayBuild(node, chain)
		}
		c, hasAnswered := v.copies[node]
		return hasAnswered && !c.hasData() && v.finding.IsUnreadable(chain.Active())
	})...)
}
