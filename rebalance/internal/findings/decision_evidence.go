package findings

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides how findings begin, change and end.

// Evidence is the result of reading the copies in a chain. It leaves out those that timed out.
type Evidence struct {
	// Readable says for each copy whether its node could read all of it.
	Readable map[string]bool
	// Differing counts, for each replica that was compared with the active, the documents that
	// differ. If one of the two is unreadable, it counts those that the other lacks, and only has
	// an entry if there are any.
	Differing map[string]int
	// Kind and Keep are as in [cluster.ReplicaDifference]. Values means that values were compared.
	Kind   cluster.DifferenceKind
	Keep   string
	Values bool

	// expires is filled by [Evidence.ExpiresEarly].
	expires map[string]int64
}

// covers reports whether all copies in chain were readable, and were compared.
func (e Evidence) covers(chain vbmap.Chain) bool {
	isMissed := func(node string) bool { return !e.Readable[node] }
	return len(e.Differing) == len(chain.Replicas()) && !slices.ContainsFunc(chain.Members(), isMissed)
}

func (f Finding) clone() Finding {
	copies := map[string]Copy{}
	maps.Copy(copies, f.Copies)
	f.Copies = copies
	return f
}

func (f Finding) unusedVariant() int {
	highest := f.Right
	for _, c := range f.Copies {
		highest = max(highest, c.Variant)
	}
	return highest + 1
}

// presumedVariant returns the variant of a copy that is read for the first time. It is only assumed
// to equal the others if they all agree.
func (f Finding) presumedVariant() int {
	if f.IsOpen() && !f.hasVariants() {
		return f.Copies[f.nodes()[0]].Variant
	}
	return f.unusedVariant()
}

// With returns the finding after the copies in chain were read.
func (f Finding) With(chain vbmap.Chain, e Evidence) Finding {
	hasRival := len(f.Outside(chain)) > 0
	f = f.clone()
	f.Recheck = f.Recheck && !e.covers(chain)
	for _, node := range chain.Members() {
		if isReadable, wasRead := e.Readable[node]; wasRead {
			c, isKnown := f.Copies[node]
			if !isKnown {
				c.Variant = f.presumedVariant()
			}
			c.Unreadable = !isReadable
			f.Copies[node] = c
		}
	}
	compared := slices.Sorted(maps.Keys(e.Differing))
	differing := lists.Keep(compared, func(node string) bool { return e.Differing[node] > 0 })
	if len(compared) == 0 {
		return f.in(chain)
	}
	equal := append(lists.Exclude(compared, differing...), chain.Active())
	shared := f.Copies[chain.Active()]
	shared.Expires = f.expiry(chain, chain.Active(), e)
	// A wrong active may have spoiled a right replica, but not the copy that has left the chain.
	if !hasRival && slices.ContainsFunc(equal, func(node string) bool { return f.Copies[node].Variant == f.Right }) {
		shared.Variant = f.Right
	}
	for _, node := range equal {
		f.Copies[node] = shared
	}
	for _, node := range differing {
		variant := f.Copies[node].Variant
		if variant == shared.Variant || e.Kind != f.Kind { // this is new, so an earlier verdict no longer holds
			variant = f.unusedVariant()
			f.Right = 0
		}
		f.Copies[node] = Copy{
			Variant: variant, Documents: e.Differing[node], Unreadable: f.IsUnreadable(node), Expires: f.expiry(chain, node, e),
		}
	}
	if len(differing) > 0 {
		f.Kind = e.Kind
		f.Base = chain.Active()
		f.Values = f.Values || e.Values
		if e.Keep != "" && !hasRival { // the best copy in the chain may be worse than one that has left it
			f.Right = f.Copies[e.Keep].Variant
		}
	}
	return f.in(chain)
}

// WithOldCopies returns the finding after copies outside the chain have turned up on nodes. They
// may have the documents that an unreadable active has lost, although nobody could read them when
// the finding was made.
func (f Finding) WithOldCopies(chain vbmap.Chain, nodes []string) Finding {
	if !f.IsUnreadable(chain.Active()) || f.Keep(chain) != "" {
		return f
	}
	f = f.clone()
	for _, node := range nodes {
		if !f.Names(node) {
			f.Copies[node] = Copy{Variant: f.presumedVariant()}
		}
	}
	return f
}

// WithNewCopies returns the finding after replicas have been filled. Until they are compared, they
// share the doubt about their active. Otherwise they would count as good once that has left.
func (f Finding) WithNewCopies(chain vbmap.Chain, hasData func(node string) bool) Finding {
	source, isKnown := f.Copies[chain.Active()]
	if !isKnown || source.Unreadable || f.IsGood(chain.Active()) {
		return f
	}
	f = f.clone()
	for _, node := range lists.Keep(lists.Exclude(chain.Replicas(), f.nodes()...), hasData) {
		f.Copies[node] = source
	}
	return f
}

// Without returns the finding after the copies for which isGone returns true have been deleted.
// isLoss means that the right copy may have been among them.
func (f Finding) Without(chain vbmap.Chain, isGone func(node string) bool) (_ Finding, isLoss bool) {
	gone := lists.Keep(f.nodes(), isGone)
	isLoss = len(gone) > 0 && !slices.ContainsFunc(lists.Exclude(f.nodes(), gone...), f.IsGood)
	f = f.clone()
	maps.DeleteFunc(f.Copies, func(node string, _ Copy) bool { return isGone(node) })
	f.Obsolete = lists.Keep(f.Obsolete, func(node string) bool { return !isGone(node) })
	return f.in(chain), isLoss
}

// Chosen returns the finding after an operator has declared a node's copy to be right, with
// whatever it has lost.
func (f Finding) Chosen(chain vbmap.Chain, node string) Finding {
	if !f.IsOpen() {
		return f
	}
	c, isKnown := f.Copies[node]
	if !isKnown {
		c.Variant = f.presumedVariant()
	}
	c.Unreadable = false
	f = f.clone()
	f.Copies[node] = c
	f.Right = c.Variant
	return f.in(chain)
}

// in returns what is left of the finding if the vbucket has the given chain.
func (f Finding) in(chain vbmap.Chain) Finding {
	bad := lists.Keep(f.nodes(), func(node string) bool { return !f.IsGood(node) })
	f.Recheck = f.Recheck || (len(bad) > 0 && len(lists.Exclude(chain.Members(), f.nodes()...)) > 0)
	if len(bad) == 0 || (f.IsGood(chain.Active()) && !slices.ContainsFunc(bad, chain.Contains)) {
		f = Finding{Obsolete: lists.Union(f.Obsolete, bad), Due: f.Due, Reported: f.Reported, Recheck: f.Recheck}
	}
	// An obsolete copy only gets back into its chain as the last one, or under an older manager.
	f.Obsolete = lists.Keep(f.Obsolete, func(node string) bool { return !chain.Contains(node) })
	return f
}

// withReported adds a difference as [Bucket.Describe] lists it.
func (f Finding) withReported(d cluster.DifferingCopies) Finding {
	f = f.clone()
	f.Base, f.Kind = d.Nodes[0], d.Kind
	f.Copies[f.Base] = Copy{Variant: 1}
	f.Copies[d.Nodes[1]] = Copy{Variant: f.unusedVariant(), Documents: d.Documents}
	f.Right = f.Copies[d.Keep].Variant
	return f
}
