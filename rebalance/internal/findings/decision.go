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
	// Copies describes the copies that the finding is about, by node. They may be inside or outside
	// the chain. A copy that has no entry is not good while the finding is open.
	//
	// Invariant: Copies is empty unless some of these copies differ or are unreadable. The finding
	// is open exactly while Copies is not empty.
	Copies map[string]Copy `json:"copies,omitempty"`
	// Right identifies the copies that are known to have the correct documents: those whose
	// [Copy].Variant has this number. It is 0 if that is unknown.
	//
	// It is set when an operator chooses a copy. It is also set when a comparison shows that the
	// copies only differ in their expiries, and that one copy has the latest ones. It is reset when
	// a comparison finds a new difference.
	Right int `json:"right,omitempty"`
	// Kind says how the copies differed in the latest comparison that found a difference.
	Kind cluster.DifferenceKind `json:"kind,omitempty"`
	// Base is the node that the other copies were compared with in the latest comparison that found
	// a difference. It had the active at that time. Its copy may have been deleted since.
	Base string `json:"base,omitempty"`
	// Values means that a difference was found by a comparison that included the documents' values.
	// Later comparisons must then include the values too, or they could miss the difference and end
	// the finding by mistake.
	Values bool `json:"values,omitempty"`
	// Obsolete lists the nodes whose copies were not good when the finding ended. These copies must
	// not be reused. A node stays listed until its copy is deleted.
	//
	// Invariant: none of these nodes is in the chain.
	Obsolete []string `json:"obsolete,omitempty"`
	// Due is the Unix time at which the active may begin to expire documents that live longer in
	// another copy. Once that time has come, a possible loss is reported. Due is 0 if the active
	// wasn't in doubt at the last update, or had no such document.
	//
	// Each [Records.Update] copies the time from the active's [Copy].Expires. It is kept in a field
	// of its own so that the next update can still report the loss, even if the active has changed
	// or the finding has ended meanwhile.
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
	// Variant groups the copies: those with the same number are assumed to have the same documents.
	// Copies get different numbers if they are known to differ. A new copy that hasn't been
	// compared may also get a number of its own, because it may differ. The number is always
	// positive.
	Variant int `json:"variant"`
	// Documents is how many documents differed from the copy on [Finding].Base when the two copies
	// were compared.
	Documents int `json:"documents,omitempty"`
	// Unreadable means that the node failed to read some documents of the copy, the last time it
	// tried. An unreadable copy is never good.
	Unreadable bool `json:"unreadable,omitempty"`
	// Expires is the earliest Unix time at which a document may expire in this copy although it
	// lives longer in another copy. It is 0 if no such document is known.
	Expires int64 `json:"expires,omitempty"`
}

// IsOpen reports whether copies differ or are unreadable.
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

// IsGood reports whether a node's copy is good, as the package documentation defines that. While
// the finding is open, a copy that was built after the finding was made isn't good until it has
// been compared. Without an open finding, every copy is good unless it is obsolete.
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
// the given chain. A copy is called good if it is readable and not in doubt: see [Finding.IsGood].
// The first of these rules that applies decides:
//
//   - If the active is good, nothing is protected.
//   - If the chain has no active, nothing is protected. Such a vbucket is lost, and other checks
//     protect its old copies.
//   - If the active is unreadable and the chain has no good copy, every copy in the chain is
//     protected. Even a good copy outside the chain can't replace them, because it lacks the newer
//     documents.
//   - If there are good copies, those are protected.
//   - Otherwise all copies in the chain and in the finding are protected.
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

// Shielded is called when the janitor has had to promote a copy, even though that copy may be in
// doubt. It takes the new chain, and returns the chain to use instead, which may have one replica
// fewer.
//
// An active whose documents expire too early deletes them from its replicas too. If the promoted
// copy may do that, Shielded takes one replica out of the chain, so that this replica keeps the
// documents. It chooses a replica that differs from the active, and may be better: see
// [Finding.Protects]. If such a better copy is already outside the chain, the chain stays as it is.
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

// Allows reports whether a voluntary step may replace a vbucket's old chain with the new one. While
// the finding is open, a step has to meet three conditions:
//
//   - If the active changes, the new active is a good copy that is already in the old chain.
//   - No protected copy leaves the chain, unless the new active is good.
//   - Each node that joins the chain may get a copy, according to [Finding.MayBuild].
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

// closest returns a chain that the finding allows, and that is as close as possible to the wanted
// chain. It keeps the old chain's active, and any of its replicas that may be better than the
// active (see [Finding.Protects]). It fills the other slots first with nodes from the wanted chain,
// then with nodes from the old chain, and then with the spare nodes.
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

// Restrict takes the current map and the target map of a rebalance, and limits the rebalance to
// what the findings allow. It returns the map to aim for instead, and the vbuckets that can't have
// their chains from the target map. Those vbuckets still get their missing replicas where the
// findings allow that, if necessary on the nodes in the argument spare.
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

// Needing returns the vbuckets whose copies are in doubt, and that can't do without one of the
// given nodes. Such a vbucket needs the node that has its active in the given map. It also needs
// any node whose copy may be better than the active: see [Finding.Protects].
func (b Bucket) Needing(chains vbmap.Map, nodes ...string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		isNeeded := func(node string) bool { return node == chains[vb].Active() || b[vb].Protects(node, chains[vb]) }
		return !slices.ContainsFunc(nodes, isNeeded)
	})
}

// WithoutIntactCopy returns the vbuckets for which an old copy on the given node could be the only
// intact one. A vbucket qualifies if all of these hold:
//
//   - Its active is unreadable.
//   - No other copy is known that is readable and not in doubt.
//   - Its finding doesn't mention the node, so nobody has checked whether the node has a copy.
func (b Bucket) WithoutIntactCopy(chains vbmap.Map, node string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		return !b[vb].IsUnreadable(chains[vb].Active()) || b[vb].hasGoodCopy() || b[vb].Names(node)
	})
}
