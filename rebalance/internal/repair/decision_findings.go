package repair

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file handles vbuckets whose copies were found to have different documents, or to be
// unreadable. Package findings records such a result as a finding, and defines two terms:
//   - A copy is good if it is readable, and its documents aren't in doubt.
//   - A copy is protected if it may be better than an active that isn't good.
//
// Repairs and failovers prefer a good copy as the active, and never delete a protected copy.

// goodFirst sorts the candidates for a new active, best first. It only changes their order if a
// comparison has found that the vbucket's copies differ or are unreadable, or if one has had a
// slow clock. The order is then:
//  1. Copies that are readable, and whose documents aren't in doubt. Package findings calls them
//     good. Among them, those that have had a slow clock come last.
//  2. Copies that had the same documents as the active in that comparison. With one of these,
//     clients keep seeing the same documents.
//  3. All other copies.
func (v *view) goodFirst(nodes []string) []string {
	if !v.finding.IsOpen() && len(v.finding.SlowClocks) == 0 {
		return nodes
	}
	good := lists.Keep(nodes, v.finding.IsGood)
	return lists.Union(lists.Keep(good, v.finding.IsFit), good, lists.Keep(nodes, v.finding.EqualsBase), nodes)
}

// outranks reports whether the first node's copy makes a better active than the second node's,
// although it may lack the latest non-durable writes. Any failover may lose such writes, so they
// are no reason to prefer a copy that may be damaged.
//
// Call it only if [contains] can compare the two copies without returning [unread].
func (v *view) outranks(node, other string) bool {
	return v.finding.IsFit(node) && !v.finding.IsFit(other) &&
		v.inSync(node) && !v.copies[node].Unfinished && lostTail(v.copies[node], v.copies[other])
}

// preferGood keeps a failover from promoting a copy that may have wrong or unreadable documents. It
// is given the node whose copy has the most data, and normally returns that node. But if that copy
// is suspect, and a sound candidate has all the same durable writes, it returns that candidate
// instead: see [view.outranks].
func (v *view) preferGood(best string, candidates []string) (string, *Hold) {
	if v.finding.IsFit(best) {
		return best, nil
	}
	good := lists.Keep(candidates, v.finding.IsFit)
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

// withoutUnbuildable removes from a chain the replicas that would be harmful to build from scratch.
// It only applies if the vbucket's copies were found to differ or to be unreadable: see package
// findings. A replica must then not be built in two cases:
//   - The active, which would be its source, is unreadable.
//   - It would overwrite a copy that may be better than the active.
//
// The caller passes the nodes whose existing copies would have to be rebuilt: see [Decision].Stale.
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
