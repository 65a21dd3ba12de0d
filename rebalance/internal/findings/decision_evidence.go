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
	// These fields describe the differences:
	//
	//   - Kind says how the copies differ.
	//   - Keep names the node with the best copy, or is empty if that is unknown.
	//   - Values is true if the documents' values were compared too.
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

// presumedVariant returns the [Copy].Variant, the number that equal copies share, for a copy that
// hasn't been compared yet. If all known copies are equal, the new one is assumed to equal them
// too. Otherwise there is no telling which of them it equals, so it gets an unused number.
func (f Finding) presumedVariant() int {
	if f.IsOpen() && !f.hasVariants() {
		return f.Copies[f.nodes()[0]].Variant
	}
	return f.unusedVariant()
}

// With returns the finding updated with the result of reading and comparing the copies in a chain.
// That result may reveal a fault, add to what is known about one, or show that it is gone.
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
	// If the active now equals a replica that is known to be correct, the active is normally
	// correct too. But the two can also become equal because a faulty active has spoiled the
	// replica. So don't draw that conclusion if a possibly better copy exists outside the chain: it
	// may be the only correct one left.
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

// WithOldCopies updates the finding when nodes outside the chain turn out to have old copies of the
// vbucket. These nodes couldn't be asked when the fault was found.
//
// The old copies only matter if the active is unreadable and the chain has no trusted copy. They
// may then be the last source of the documents that the active can't read. So they are added to the
// finding, which protects them from deletion. In all other cases the finding is returned unchanged.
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

// WithNewCopies updates the finding after new replicas have been built from the chain's active. The
// callback reports whether a node's copy has received any data yet.
//
// If the active is readable but may have wrong documents, the new replicas have inherited them. So
// they are recorded as equal to the active, until a comparison shows otherwise. Without that
// record, they would be trusted as soon as the suspect active left the chain.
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

// The method named "in" returns the finding brought up to date with the vbucket's current chain.
// What happens depends on the copies that can't be trusted, according to [Finding.IsGood]:
//
//   - If there are none, the fault is resolved.
//   - If they have all left the chain, and the active is trusted, the fault is resolved too. They
//     are then listed in Obsolete, so that they aren't reused.
//   - If there are any, and the chain has gained a copy that the finding doesn't list, Recheck is
//     set so that the new copy gets compared.
func (f Finding) in(chain vbmap.Chain) Finding {
	bad := lists.Keep(f.nodes(), func(node string) bool { return !f.IsGood(node) })
	f.Recheck = f.Recheck || (len(bad) > 0 && len(lists.Exclude(chain.Members(), f.nodes()...)) > 0)
	if len(bad) == 0 || (f.IsGood(chain.Active()) && !slices.ContainsFunc(bad, chain.Contains)) {
		f = Finding{Obsolete: lists.Union(f.Obsolete, bad), Due: f.Due, Reported: f.Reported, Recheck: f.Recheck}
	}
	// Obsolete must not list a node that is in the chain. Such a node can only have rejoined
	// because it had the vbucket's last copy, or because an older manager, which ignores findings,
	// has put it back.
	f.Obsolete = lists.Keep(f.Obsolete, func(node string) bool { return !chain.Contains(node) })
	return f
}

// withReported returns the finding with a difference between two copies added. It takes the
// difference in the format that the status uses (see [Bucket.Describe]), because release 0.9 stored
// differences in that format.
func (f Finding) withReported(d cluster.DifferingCopies) Finding {
	f = f.clone()
	f.Base, f.Kind = d.Nodes[0], d.Kind
	f.Copies[f.Base] = Copy{Variant: 1}
	f.Copies[d.Nodes[1]] = Copy{Variant: f.unusedVariant(), Documents: d.Documents}
	f.Right = f.Copies[d.Keep].Variant
	return f
}
