package findings

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Finding is what is known about the copies of one vbucket. The zero value means that nothing is
// wrong, and allows every step. Methods don't modify a Finding, but return a new one. Its JSON has
// been part of the store's format since 1.0.
//
// Provided that a comparison has seen each fault, these invariants hold after every step
// (TestTheInvariantsHoldInAllShortHistories):
//
//  1. The finding is open if and only if [Bucket.Describe] lists something for it. So the status
//     shows every finding that can block a step.
//  2. The field Copies only names copies that exist, and the field Obsolete only names nodes
//     outside the chain.
//  3. If the active is good, all good copies are readable and equal to the active.
//  4. Every good copy in the chain is right.
//  5. At least one right copy is in the chain, or is protected.
//  6. The finding ends if all copies in the chain are read and found equal, unless a protected copy
//     is outside the chain.
//
// Once a loss has been reported, or an operator has kept a wrong copy, there may be no right copy
// left, so invariants 4 and 5 no longer apply. Invariant 3 then only holds after the new copies
// have been compared with all others. The field Recheck makes package scrub compare the copies in
// the chain, even if the finding has ended.
type Finding struct {
	// Copies has what is known about each copy that is involved, by node. It may include copies
	// that have left the chain. While the map has entries, any copy that it doesn't list is not
	// trusted: see [Finding.IsGood].
	//
	// Invariant: Copies is empty unless some of the copies differ or are unreadable. A finding is
	// called open while Copies isn't empty.
	Copies map[string]Copy `json:"copies,omitempty"`
	// Right says which copies have the correct documents, or is 0 if that is unknown. Equal copies
	// share a number, their [Copy].Variant, and Right is the number of the correct ones.
	//
	// It is set when an operator chooses a copy, or when the copies only differ in their expiries
	// and one copy has the latest ones. It goes back to 0 when a comparison finds a new difference.
	Right int `json:"right,omitempty"`
	// Kind says how the copies differed in the latest comparison that found a difference.
	Kind cluster.DifferenceKind `json:"kind,omitempty"`
	// Base is the node that the other copies were compared with in the latest comparison that found
	// a difference. It had the active at that time. Its copy may have been deleted since.
	Base string `json:"base,omitempty"`
	// Values means that the difference was found by a comparison that included the documents'
	// values. Later comparisons must include the values too, or they could wrongly conclude that
	// the difference is gone.
	Values bool `json:"values,omitempty"`
	// Obsolete lists the nodes that still have an unreadable or suspect copy, although the fault
	// has been resolved for the copies in the chain. Such a copy must not be reused. A node stays
	// listed until its copy is deleted.
	//
	// Invariant: none of these nodes is in the chain.
	Obsolete []string `json:"obsolete,omitempty"`
	// Due is the Unix time at which the active may start to lose documents by expiring them too
	// early, that is, earlier than another copy would. When that time comes, a possible loss is
	// reported. Due is 0 if the active has no such documents, or is trusted.
	//
	// Each [Records.Update] refreshes Due from the active's [Copy].Expires. Having a separate field
	// lets the next update report the loss even if the active has changed in between, or the copies
	// no longer differ.
	Due int64 `json:"due,omitempty"`
	// Reported is the latest value of Due for which a loss has been reported, so that no loss is
	// reported twice. It never decreases.
	Reported int64 `json:"reported,omitempty"`
	// Recheck means that the vbucket needs another comparison, because a copy has joined its chain
	// while copies were known to differ or to be unreadable. Only a comparison of all copies in the
	// chain clears the field, even if the differences are resolved before that. The field was added
	// in release 1.2.
	Recheck bool `json:"recheck,omitempty"`
}

// Copy is what is known about one copy.
type Copy struct {
	// Variant is a positive number that labels a group of equal copies. Copies with the same number
	// are assumed to have the same documents, and copies that are known to differ get different
	// numbers. A new copy that hasn't been compared yet may get a number of its own, to be on the
	// safe side.
	Variant int `json:"variant"`
	// Documents is the number of documents in which this copy differed from the active when the two
	// were compared. [Finding].Base names the node that had the active.
	Documents int `json:"documents,omitempty"`
	// Unreadable means that the node failed to read some of the copy's documents the last time it
	// tried. [Finding.IsGood] is false for such a copy.
	Unreadable bool `json:"unreadable,omitempty"`
	// Expires is the earliest Unix time at which a document may expire in this copy although it
	// lives longer in another copy. It is 0 if no such document is known.
	Expires int64 `json:"expires,omitempty"`
}

// IsOpen reports whether the vbucket has an unresolved fault: some of its copies differ, or are
// unreadable.
func (f Finding) IsOpen() bool { return len(f.Copies) > 0 }

// NeedsCheck reports whether the vbucket's copies have to be compared again: because the finding is
// open, or because a new copy has yet to be compared.
func (f Finding) NeedsCheck() bool { return f.IsOpen() || f.Recheck }

func (f Finding) nodes() []string { return slices.Sorted(maps.Keys(f.Copies)) }

// hasVariants reports whether the finding's copies differ, or may differ: they don't all have the
// same [Copy].Variant.
func (f Finding) hasVariants() bool {
	nodes := f.nodes()
	return slices.ContainsFunc(nodes, func(node string) bool { return f.Copies[node].Variant != f.Copies[nodes[0]].Variant })
}

// IsUnreadable reports whether a node has failed to read its copy.
func (f Finding) IsUnreadable(node string) bool { return f.Copies[node].Unreadable }

// IsGood reports whether a node's copy can be trusted.
//
// While the vbucket has an unresolved fault (see [Finding.IsOpen]), the copy must be readable. If
// copies differ, it must also be one of those that are known to be correct. A copy that was built
// after the fault was found isn't trusted until it has been compared.
//
// At other times every copy is trusted, except those listed in Obsolete.
func (f Finding) IsGood(node string) bool {
	if !f.IsOpen() {
		return !slices.Contains(f.Obsolete, node)
	}
	c, isKnown := f.Copies[node]
	return isKnown && !c.Unreadable && (c.Variant == f.Right || !f.hasVariants())
}

// EqualsBase reports whether a node's copy is readable, and is assumed to have the same documents
// as the copy that the others were compared with, which is on the node [Finding].Base.
func (f Finding) EqualsBase(node string) bool {
	c, isKnown := f.Copies[node]
	return isKnown && !c.Unreadable && c.Variant == f.Copies[f.Base].Variant
}

func (f Finding) hasGoodCopy() bool { return slices.ContainsFunc(f.nodes(), f.IsGood) }

// Names reports whether the finding mentions a node's copy, in Copies or in Obsolete. If such a
// copy is outside the chain, it must not be reused.
func (f Finding) Names(node string) bool {
	_, isKnown := f.Copies[node]
	return isKnown || slices.Contains(f.Obsolete, node)
}

// Protects reports whether a node's copy must be kept, because it may be better than the active of
// the given chain. That depends on which copies can be trusted, according to [Finding.IsGood]. The
// first rule that matches decides:
//
//   - If the active is trusted, no copy has to be kept.
//   - If there is no active, no copy has to be kept on these grounds. The vbucket is lost, and
//     other checks preserve its old copies.
//   - If the active is unreadable and no copy in the chain is trusted, all copies in the chain are
//     kept. Even a trusted copy outside the chain is no substitute, because it lacks the newer
//     documents.
//   - If some copies are trusted, those are kept.
//   - Otherwise any copy may be the correct one, so all copies in the chain or in the finding are
//     kept.
func (f Finding) Protects(node string, chain vbmap.Chain) bool {
	_, isKnown := f.Copies[node]
	switch {
	case !f.IsOpen(), chain.Active() == vbmap.Undefined, f.IsGood(chain.Active()):
		return false
	case f.IsUnreadable(chain.Active()) && chain.Contains(node) && f.Keep(chain) == "":
		return true // a good copy outside the chain lacks the newer documents
	case f.hasGoodCopy():
		return f.IsGood(node)
	}
	return isKnown || chain.Contains(node)
}

// Outside returns the nodes that have left the chain, but whose copies must be kept because they
// may be better than the active: see [Finding.Protects].
func (f Finding) Outside(chain vbmap.Chain) []string {
	return lists.Keep(lists.Exclude(f.nodes(), chain...), func(node string) bool { return f.Protects(node, chain) })
}

// Shielded saves one replica from an active that may expire documents too early. It is called with
// the new chain after the janitor has been forced to promote a copy that may be faulty, and returns
// the chain to use instead.
//
// When an active expires a document, it deletes the document from its replicas too. So if the new
// active may have wrong expiries, Shielded takes one replica out of the chain, where the deletions
// can't reach it. It picks one that differs from the active and may be better: see
// [Finding.Protects]. If such a copy is already outside the chain, the chain is returned unchanged.
func (f Finding) Shielded(chain vbmap.Chain) vbmap.Chain {
	mayExpireEarly := f.Kind == cluster.DiffersExpiry || f.Copies[chain.Active()].Expires != 0
	if !mayExpireEarly || len(f.Outside(chain)) > 0 {
		return chain
	}
	for _, node := range lists.Intersect(chain.Replicas(), f.nodes()) {
		if f.Protects(node, chain) && f.Copies[node].Variant != f.Copies[chain.Active()].Variant {
			return chain.Without(node)
		}
	}
	return chain
}

// MayBuild reports whether a new copy may be built on a node, from the active of the given chain.
// That is not allowed if the active is unreadable. Nor is it allowed if the node already has a copy
// that may be better than the active, because that copy would be overwritten: see
// [Finding.Protects].
func (f Finding) MayBuild(node string, chain vbmap.Chain) bool {
	return !f.IsUnreadable(chain.Active()) && !f.Protects(node, chain)
}

// Allows reports whether a vbucket's chain may be changed by an operation that could wait, such as
// a rebalance. Any change is allowed unless copies differ or are unreadable. In that case, three
// conditions must hold:
//
//   - If the active changes, the new one is already in the old chain, and is trusted: see
//     [Finding.IsGood].
//   - No copy that may be better than the active leaves the chain, unless the new active is
//     trusted: see [Finding.Protects].
//   - [Finding.MayBuild] allows a new copy on each node that joins the chain.
func (f Finding) Allows(old, new vbmap.Chain) bool {
	if !f.IsOpen() || old.Active() == vbmap.Undefined {
		return true
	}
	if heir := new.Active(); heir != old.Active() && !(old.Contains(heir) && f.IsGood(heir)) {
		return false
	}
	mustStay := func(node string) bool { return f.Protects(node, old) && !f.IsGood(new.Active()) }
	cannotJoin := func(node string) bool { return !f.MayBuild(node, old) }
	return !slices.ContainsFunc(lists.Exclude(old, new...), mustStay) && !slices.ContainsFunc(lists.Exclude(new, old...), cannotJoin)
}

// closest returns a compromise for a vbucket that may not get its wanted chain: the nearest chain
// that [Finding.Allows] accepts.
//
// The old active stays, and so do the replicas that may be better than it: see [Finding.Protects].
// The remaining slots are filled from the wanted chain if possible, then from the old chain, and
// then from the spare nodes.
func (f Finding) closest(old, wanted vbmap.Chain, spare []string) vbmap.Chain {
	fixed := lists.Union(old[:1], lists.Keep(old.Members(), func(node string) bool { return f.Protects(node, old) }))
	possible := lists.Keep(lists.Union(wanted.Members(), old.Members(), spare), func(node string) bool {
		return old.Contains(node) || f.MayBuild(node, old)
	})
	members := lists.Union(fixed, possible)
	return vbmap.Chain(members[:min(len(members), max(len(fixed), len(wanted.Members())))]).Aligned(max(len(fixed), len(wanted)))
}

// Bucket has the findings of a bucket, by vbucket. A vbucket without an entry has the zero Finding.
type Bucket map[uint16]Finding

// Restrict removes from a rebalance's target map the moves that are unsafe because a vbucket's
// copies differ or are unreadable. It returns the adjusted target map, and the vbuckets whose
// target chains it has changed. Those vbuckets still get their missing replicas where that is safe,
// if necessary on one of the spare nodes.
func (b Bucket) Restrict(current, target vbmap.Map, spare []string) (allowed vbmap.Map, skipped []uint16) {
	allowed = slices.Clone(target)
	for _, vb := range b.Open() {
		if !b[vb].Allows(current[vb], target[vb]) {
			allowed[vb] = b[vb].closest(current[vb], target[vb], spare)
			skipped = append(skipped, vb)
		}
	}
	return allowed, skipped
}

// Open returns the vbuckets whose copies differ or are unreadable, in order.
func (b Bucket) Open() []uint16 {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b)), func(vb uint16) bool { return !b[vb].IsOpen() })
}

// Needing returns the vbuckets that can't spare one of the given nodes, because their copies differ
// or are unreadable. Such a vbucket has to keep its active, and every copy that may be better than
// the active: see [Finding.Protects].
func (b Bucket) Needing(chains vbmap.Map, nodes ...string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		isNeeded := func(node string) bool { return node == chains[vb].Active() || b[vb].Protects(node, chains[vb]) }
		return !slices.ContainsFunc(nodes, isNeeded)
	})
}

// WithoutIntactCopy returns the vbuckets for which the given node may have the last intact copy,
// left over from when it was in their chains. These are the vbuckets for which all of the following
// hold:
//
//   - The active is unreadable.
//   - No trusted copy is known: see [Finding.IsGood].
//   - Nobody has checked yet whether the node has a copy, so the finding doesn't mention the node.
func (b Bucket) WithoutIntactCopy(chains vbmap.Map, node string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		return !b[vb].IsUnreadable(chains[vb].Active()) || b[vb].hasGoodCopy() || b[vb].Names(node)
	})
}
