package findings

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Finding records which copies of one vbucket differ or are unreadable. The zero value means that
// nothing is wrong. Methods don't modify a Finding, but return a new one. Its JSON is part of the
// store's format.
//
// TestTheInvariantsHoldInAllShortHistories checks the following invariants, which assume that
// comparisons have detected all damage:
//
//  1. [Finding.IsOpen] is true exactly when [Bucket.Describe] lists something for the vbucket.
//  2. Copies only names copies that exist, and Obsolete only names nodes outside the chain.
//  3. If [Finding.IsGood] trusts the active, all trusted copies are readable and equal to it.
//  4. Every trusted copy in the chain has the correct documents.
//  5. A copy with the correct documents is in the chain, or is kept by [Finding.Protects].
//  6. Copies is cleared if all copies in the chain are read and found equal, unless Protects keeps
//     a copy outside the chain.
//
// After a reported loss, or an operator's choice of a wrong copy, there may be no correct copy
// left. Invariants 4 and 5 no longer apply in that case, and invariant 3 only holds once new copies
// have been compared with all others.
type Finding struct {
	// Copies describes the vbucket's copies by node, including some that may have left the chain.
	//
	// Invariant: Copies is empty unless some copies differ or are unreadable. While it has entries,
	// [Finding.IsGood] doesn't trust a copy that has no entry.
	Copies map[string]Copy `json:"copies,omitempty"`
	// Right is the [Copy].Variant of the copies that have the correct documents, or 0 if that is
	// unknown.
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
	// Obsolete lists the nodes whose copies were unreadable or suspect when Copies was cleared.
	// Such a copy must not be reused, so its node stays listed until the copy is deleted.
	//
	// Invariant: none of these nodes is in the chain.
	Obsolete []string `json:"obsolete,omitempty"`
	// Due is the Unix time at which a possible data loss must be reported, because the active may
	// begin to delete documents whose expiry times are wrong. It is 0 if there is no such risk.
	//
	// It duplicates the active's [Copy].Expires, so that the time isn't forgotten when the active
	// changes or Copies is cleared.
	Due int64 `json:"due,omitempty"`
	// Reported is the latest expiry time (see Due) for which a possible loss of documents has been
	// reported. It prevents duplicate reports.
	Reported int64 `json:"reported,omitempty"`
	// Recheck means that a copy has joined the chain while others differed or were unreadable, so
	// it may have been built from a bad one. The flag stays set until all copies in the chain have
	// been compared.
	Recheck bool `json:"recheck,omitempty"`
	// Unknown means that the stored findings couldn't be read, so any copy may be a bad one. It
	// implies Recheck, and ends with it. Until then, [Finding.Allows] only lets copies be added.
	Unknown bool `json:"unknown,omitempty"`
	// SlowClocks lists the nodes whose copies may have wrong expiries, because they were replicas
	// while their clocks were slow. It doesn't open the finding.
	SlowClocks []string `json:"slow_clocks,omitempty"`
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
	// Expires is the Unix time of this copy's first premature expiry, or 0 if none is known. An
	// expiry is premature if another copy has a longer lifetime for the same document.
	Expires int64 `json:"expires,omitempty"`
}

// IsOpen reports whether the vbucket has an unresolved fault: some of its copies differ, or are
// unreadable.
func (f Finding) IsOpen() bool { return len(f.Copies) > 0 }

// NeedsCheck reports whether the copies in a chain have to be compared again, because some differ
// or are unreadable, or because one that is new or has had a slow clock has yet to be compared.
func (f Finding) NeedsCheck(chain vbmap.Chain) bool {
	return f.IsOpen() || f.Recheck || slices.ContainsFunc(chain.Replicas(), f.HadSlowClock)
}

// hasOnlySlowClocks reports whether the finding is empty, except perhaps for SlowClocks.
func (f Finding) hasOnlySlowClocks() bool {
	return !f.IsOpen() && !f.Recheck && len(f.Obsolete) == 0 && f.Due == 0
}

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

// IsDamaged reports whether a node's copy is known to be wrong: it is unreadable, or differs from
// the copies that are right. A copy that merely differs is neither damaged nor good.
func (f Finding) IsDamaged(node string) bool {
	c, isKnown := f.Copies[node]
	return c.Unreadable || (isKnown && !f.IsGood(node) && f.hasGoodCopy())
}

// EqualsBase reports whether a node's copy is readable, and is assumed to have the same documents
// as the copy that the others were compared with, which is on the node [Finding].Base.
func (f Finding) EqualsBase(node string) bool {
	c, isKnown := f.Copies[node]
	return isKnown && !c.Unreadable && c.Variant == f.Copies[f.Base].Variant
}

func (f Finding) hasGoodCopy() bool { return slices.ContainsFunc(f.nodes(), f.IsGood) }

// Names reports whether the finding lists a node. A listed node's copy may differ from the active,
// so if it has left the chain, it must not be reused as a replica.
func (f Finding) Names(node string) bool { return f.hasJudged(node) || f.HadSlowClock(node) }

// hasJudged reports whether a node is listed in Copies or Obsolete.
func (f Finding) hasJudged(node string) bool {
	_, isKnown := f.Copies[node]
	return isKnown || slices.Contains(f.Obsolete, node)
}

// Protects reports whether a node's copy must be kept, because it may have documents that are wrong
// or unreadable on the chain's active. It is false if [Finding.IsGood] trusts the active.
//
// It is also false if the chain has no active. Such a vbucket is lost, and other checks protect its
// old copies.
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

// Outside returns the nodes that aren't in the chain, but whose copies must be kept because they
// may have documents that are wrong or unreadable on the active: see [Finding.Protects].
func (f Finding) Outside(chain vbmap.Chain) []string {
	return lists.Keep(lists.Exclude(f.nodes(), chain...), func(node string) bool { return f.Protects(node, chain) })
}

// Shielded returns the chain with one replica removed if the active may expire documents too early.
// An active's expirations are replicated, so only a copy outside the chain keeps those documents.
// The janitor uses it when it promotes a copy that may be faulty.
//
// The removed replica differs from the active, and satisfies [Finding.Protects]. No replica is
// removed if [Finding.Outside] already lists a copy.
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

// Allows reports whether an operation that can be postponed, such as a rebalance, may change a
// vbucket's chain. If copies differ or are unreadable, the change must not:
//
//   - Make a new or suspect copy active: see [Finding.IsFit].
//   - Drop a copy that may be the correct one, unless the active in the new chain is good: see
//     [Finding.Protects].
//   - Add a copy that [Finding.MayBuild] forbids.
func (f Finding) Allows(old, new vbmap.Chain) bool {
	if old.Active() == vbmap.Undefined {
		return true
	}
	if f.Unknown && (new.Active() != old.Active() || len(lists.Exclude(old.Members(), new...)) > 0) {
		return false
	}
	if slices.Contains(old.Replicas(), new.Active()) && f.HadSlowClock(new.Active()) {
		return false
	}
	if !f.IsOpen() {
		return true
	}
	if heir := new.Active(); heir != old.Active() && !(old.Contains(heir) && f.IsGood(heir)) {
		return false
	}
	mustStay := func(node string) bool { return f.Protects(node, old) && !f.IsGood(new.Active()) }
	cannotJoin := func(node string) bool { return !f.MayBuild(node, old) }
	return !slices.ContainsFunc(lists.Exclude(old, new...), mustStay) && !slices.ContainsFunc(lists.Exclude(new, old...), cannotJoin)
}

// closest returns a compromise for a wanted chain that [Finding.Allows] has rejected.
//
// The old active stays, and so do the replicas that [Finding.Protects] says must be kept. The
// remaining slots are filled from the wanted chain if possible, then from the old chain, and then
// from the spare nodes.
func (f Finding) closest(old, wanted vbmap.Chain, spare []string) vbmap.Chain {
	fixed := lists.Union(old[:1], lists.Keep(old.Members(), func(node string) bool { return f.Unknown || f.Protects(node, old) }))
	possible := lists.Keep(lists.Union(wanted.Members(), old.Members(), spare), func(node string) bool {
		return old.Contains(node) || f.MayBuild(node, old)
	})
	members := lists.Union(fixed, possible)
	return vbmap.Chain(members[:min(len(members), max(len(fixed), len(wanted.Members())))]).Aligned(max(len(fixed), len(wanted)))
}

// Bucket has the findings of a bucket, by vbucket. A vbucket without an entry has the zero Finding.
type Bucket map[uint16]Finding

// Restrict removes from a rebalance's target map the moves that are unsafe because a vbucket's
// copies differ or are unreadable. It returns the adjusted map, and the vbuckets whose planned
// moves it has skipped.
//
// Those vbuckets still get their missing replicas where that is safe. The last argument lists
// further nodes that may take a replica if the planned ones can't.
func (b Bucket) Restrict(current, target vbmap.Map, spare []string) (allowed vbmap.Map, skipped []uint16) {
	allowed = slices.Clone(target)
	for _, vb := range b.Restricted() {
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

// Restricted returns the vbuckets for which [Finding.Allows] may refuse a move, in order.
func (b Bucket) Restricted() []uint16 {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b)), func(vb uint16) bool {
		return !b[vb].IsOpen() && !b[vb].Unknown && len(b[vb].SlowClocks) == 0
	})
}

// countLimited counts the findings that [maxFindings] applies to. The others are small, and come
// for all of a bucket's vbuckets at once.
func (b Bucket) countLimited() (n int) {
	for _, f := range b {
		if !f.Unknown && !f.hasOnlySlowClocks() {
			n++
		}
	}
	return n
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

// WithoutIntactCopy returns the vbuckets that have an unreadable active and no copy that satisfies
// [Finding.IsGood]. An old copy on the given node could be the last intact one of such a vbucket.
//
// A vbucket is omitted if the node's copy is already on record: see [Finding.hasJudged].
func (b Bucket) WithoutIntactCopy(chains vbmap.Map, node string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		return !b[vb].IsUnreadable(chains[vb].Active()) || b[vb].hasGoodCopy() || b[vb].hasJudged(node)
	})
}
