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
	// WrongClocks lists the nodes whose clocks were wrong when the reading began. Their copies may
	// have got wrong expiries after they were read.
	WrongClocks []string

	// expires has, by node, the Unix time of the copy's first premature expiry. An expiry is
	// premature if another copy has a longer lifetime for the same document.
	// [Evidence.ExpiresEarly] fills the map.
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

// presumedVariant guesses the [Copy].Variant of a copy that hasn't been compared yet. If all known
// copies share one variant, it returns that variant. Otherwise there is no basis for a guess, so it
// returns a new one.
func (f Finding) presumedVariant() int {
	if f.IsOpen() && !f.hasVariants() {
		return f.Copies[f.nodes()[0]].Variant
	}
	return f.unusedVariant()
}

// With returns a [Finding] that also reflects the [Evidence] from reading and comparing the copies
// in a chain. The evidence may reveal that copies differ or are unreadable, or show that they no
// longer do.
func (f Finding) With(chain vbmap.Chain, e Evidence) Finding {
	hasRival := len(f.Outside(chain)) > 0
	f = f.clone()
	f.Recheck = f.Recheck && !e.covers(chain)
	f = f.clearedOf(func(node string) bool {
		_, wasCompared := e.Differing[node]
		return wasCompared && !slices.Contains(e.WrongClocks, node)
	})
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
	// If the active now equals a replica that was correct earlier, assume that the active has been
	// repaired. The replica could have received wrong documents instead, so don't take that risk if
	// it would allow a possibly correct copy outside the chain to be deleted.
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

// WithOldCopies returns a [Finding] that also lists the old copies that have turned up on nodes
// outside the chain. Listing them lets [Finding.Protects] keep them from being deleted.
//
// It only does so if the active is unreadable and no copy in the chain satisfies [Finding.IsGood].
// The old copies may then be the last source of the unreadable documents.
func (f Finding) WithOldCopies(chain vbmap.Chain, nodes []string) Finding {
	if !f.IsUnreadable(chain.Active()) || f.Keep(chain) != "" {
		return f
	}
	f = f.clone()
	for _, node := range nodes {
		if !f.hasJudged(node) {
			f.Copies[node] = Copy{Variant: f.presumedVariant()}
		}
	}
	return f
}

// WithNewCopies returns a [Finding] in which replicas that were built from a readable but suspect
// active are suspect too. They have inherited its documents, and must remain suspect after that
// active has left the chain.
//
// The callback reports whether a node's copy has received any data yet.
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
	f = f.clearedOf(func(node string) bool { return isGone(node) && !chain.Contains(node) }) // a replica may be filled at any time
	return f.in(chain), isLoss
}

// Chosen returns a [Finding] that records an operator's decision that a node's copy is the correct
// one. The operator has accepted the loss of any unreadable documents, so that copy no longer
// counts as unreadable.
func (f Finding) Chosen(chain vbmap.Chain, node string) Finding {
	if !f.IsOpen() {
		return f
	}
	c, isKnown := f.Copies[node]
	if !isKnown {
		c.Variant = f.presumedVariant()
	}
	c.Unreadable = false
	f = f.clone().clearedOf(func(other string) bool { return other == node })
	f.Copies[node] = c
	f.Right = c.Variant
	return f.in(chain)
}

// The method named "in" returns f updated for the vbucket's current chain. If the bad copies have
// all left the chain and the active is good, it clears Copies and lists the bad ones in Obsolete,
// so that they aren't reused. It also clears Copies if all copies are good.
func (f Finding) in(chain vbmap.Chain) Finding {
	bad := lists.Keep(f.nodes(), func(node string) bool { return !f.IsGood(node) })
	f.Recheck = f.Recheck || (len(bad) > 0 && len(lists.Exclude(chain.Members(), f.nodes()...)) > 0)
	f.Unknown = f.Unknown && f.Recheck && len(bad) == 0
	if len(bad) == 0 || (f.IsGood(chain.Active()) && !slices.ContainsFunc(bad, chain.Contains)) {
		f = Finding{
			Obsolete: lists.Union(f.Obsolete, bad), Due: f.Due, Reported: f.Reported,
			Recheck: f.Recheck, Unknown: f.Unknown, SlowClocks: f.SlowClocks,
		}
	}
	// A node that is back in the chain no longer counts as obsolete. It may have been put back
	// because no other copy was left.
	f.Obsolete = lists.Keep(f.Obsolete, func(node string) bool { return !chain.Contains(node) })
	return f
}
