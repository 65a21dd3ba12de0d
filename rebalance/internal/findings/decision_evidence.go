package findings

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides how findings begin, change and end.

// Evidence is the result of reading and comparing the copies in a chain once. A copy whose reading
// has timed out doesn't appear in it.
type Evidence struct {
	// Readable says, by node, whether the node could read all documents of its copy. A node has no
	// entry if that is unknown.
	Readable map[string]bool
	// Differing has an entry for each replica that was compared with the active, by node. The value
	// is the number of documents that differ, so 0 means that the two copies are equal.
	//
	// If one of the two copies is unreadable, only their keys can be compared. The value is then
	// the number of documents that the readable copy lacks. If it lacks none, there is no entry,
	// because equal keys don't prove that the copies are equal.
	Differing map[string]int
	// Kind says how the copies differ. Keep is the node with the best copy, or empty if that is
	// unknown. Values means that the comparison included the documents' values.
	Kind   cluster.DifferenceKind
	Keep   string
	Values bool

	// expires has, by node, the earliest Unix time at which a document expires in that node's copy
	// although it lives longer in another copy. [Evidence.ExpiresEarly] fills it.
	expires map[string]int64
}

// covers reports whether all copies in the given chain were readable, and were compared.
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

// presumedVariant returns the variant for a copy that the finding doesn't know yet. If all known
// copies are of one variant, the new copy is assumed to be of that variant too. Otherwise there is
// no telling which copies it equals, so it gets a variant of its own.
func (f Finding) presumedVariant() int {
	if f.IsOpen() && !f.hasVariants() {
		return f.Copies[f.nodes()[0]].Variant
	}
	return f.unusedVariant()
}

// With returns the finding that results from adding the evidence e, which comes from reading the
// copies in the given chain. It may open a finding, change it or end it.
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
	// If the active equals a replica that is known to have the correct documents, the active has
	// them too. That doesn't follow if hasRival is set, which means that a possibly better copy is
	// outside the chain. A faulty active may then have spoiled the correct replica and so made the
	// two equal, in which case only the copy outside the chain is still correct.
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

// WithOldCopies returns the finding after old copies of the vbucket have turned up on the given
// nodes, outside the chain. The finding doesn't know these copies yet, because their nodes couldn't
// be asked when it was made.
//
// The old copies only matter if the active is unreadable, and the chain has no readable copy that
// is beyond doubt. They may then have the documents that the active can't read. So they are added
// to the finding, which keeps them from being deleted. In all other cases the finding is unchanged.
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

// WithNewCopies returns the finding after new replicas in the given chain have received their
// documents. The function hasData reports whether a node's copy has received any.
//
// If the active is readable but may have wrong documents, the new replicas may have them too. So
// they are recorded as equal to the active, until they are compared. Without that record, they
// would no longer be in doubt once the active had left the chain, although they were built from it.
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

// Without returns the finding after some copies have been deleted. The function isGone reports
// whether a node's copy is among them. The result isLoss means that the only copy with the correct
// documents may have been deleted, because all remaining copies are unreadable or in doubt.
func (f Finding) Without(chain vbmap.Chain, isGone func(node string) bool) (_ Finding, isLoss bool) {
	gone := lists.Keep(f.nodes(), isGone)
	isLoss = len(gone) > 0 && !slices.ContainsFunc(lists.Exclude(f.nodes(), gone...), f.IsGood)
	f = f.clone()
	maps.DeleteFunc(f.Copies, func(node string, _ Copy) bool { return isGone(node) })
	f.Obsolete = lists.Keep(f.Obsolete, func(node string) bool { return !isGone(node) })
	return f.in(chain), isLoss
}

// Chosen returns the finding after an operator has declared a node's copy to be the right one. The
// operator has accepted the loss of any unreadable documents, so that copy no longer counts as
// unreadable.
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

// The method named in returns the finding as it applies to a vbucket with the given chain. A copy
// is called bad if it is unreadable or in doubt: see [Finding.IsGood].
//
// The finding ends if there is no bad copy, or if the active is good and all bad copies are outside
// the chain. In the second case, the bad copies are listed in Obsolete.
//
// If there are bad copies, and the chain has a copy that the finding doesn't list, that copy has
// yet to be compared. So the method then sets Recheck.
func (f Finding) in(chain vbmap.Chain) Finding {
	bad := lists.Keep(f.nodes(), func(node string) bool { return !f.IsGood(node) })
	f.Recheck = f.Recheck || (len(bad) > 0 && len(lists.Exclude(chain.Members(), f.nodes()...)) > 0)
	if len(bad) == 0 || (f.IsGood(chain.Active()) && !slices.ContainsFunc(bad, chain.Contains)) {
		f = Finding{Obsolete: lists.Union(f.Obsolete, bad), Due: f.Due, Reported: f.Reported, Recheck: f.Recheck}
	}
	// A copy that is back in its chain is no longer obsolete. It can only have got back because it
	// was the vbucket's last copy, or under an older manager that doesn't know of findings.
	f.Obsolete = lists.Keep(f.Obsolete, func(node string) bool { return !chain.Contains(node) })
	return f
}

// withReported returns the finding with one difference added. The difference is in the form that
// [Bucket.Describe] returns, which is also the form in which release 0.9 stored it.
func (f Finding) withReported(d cluster.DifferingCopies) Finding {
	f = f.clone()
	f.Base, f.Kind = d.Nodes[0], d.Kind
	f.Copies[f.Base] = Copy{Variant: 1}
	f.Copies[d.Nodes[1]] = Copy{Variant: f.unusedVariant(), Documents: d.Documents}
	f.Right = f.Copies[d.Keep].Variant
	return f
}
