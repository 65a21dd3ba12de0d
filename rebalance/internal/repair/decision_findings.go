package repair

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file applies the rule of package findings to repairs and failovers.

// goodFirst moves the nodes with good copies to the front. Next come those that were equal to their
// active, because clients then keep seeing the same documents.
func (v *view) goodFirst(nodes []string) []string {
	if !v.finding.IsOpen() {
		return nodes
	}
	return lists.Union(lists.Keep(nodes, v.finding.IsGood), lists.Keep(nodes, v.finding.EqualsBase), nodes)
}

// outranks reports whether node's copy is a better active than other's, even if that has received
// more. The last plain writes, which any failover may lose, don't make up for a bad copy. The
// failover logs that matter must have been read.
func (v *view) outranks(node, other string) bool {
	return v.finding.IsGood(node) && !v.finding.IsGood(other) &&
		v.inSync(node) && !v.copies[node].Unfinished && lostTail(v.copies[node], v.copies[other])
}

// preferGood returns a candidate with a good copy that is as safe for durable writes as best, which
// has the data of all others. If there is none, it returns best.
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

// withoutUnbuildable takes the replicas out of a chain that would have to be built from scratch, if
// that would overwrite a protected copy, or the active can't be read. stale is as in [Decision].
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
