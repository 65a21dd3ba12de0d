package findings

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Finding is what is known about the copies of one vbucket. The zero value allows everything. Its
// methods don't modify it. It is stored as it is, since 1.0.
//
// Provided that each fault has been seen by a reading, these invariants hold after every step
// (TestTheInvariantsHoldInAllShortHistories):
//
//  1. It is open exactly if [Bucket.Describe] lists something, so it blocks nothing in silence.
//  2. Copies only names copies that exist, and Obsolete only nodes outside the chain.
//  3. If the active is good, all good copies are readable and equal to it.
//  4. A good copy in the chain is right.
//  5. A right copy is in the chain, or is protected.
//  6. It ends if the whole chain is read and found equal, unless a protected copy is outside.
//
// Once a loss is reported, or an operator keeps a wrong copy, no right copy need exist, so 4 and 5
// no longer apply. 3 then holds once new copies have been compared with all others. Recheck makes
// package scrub compare those in the chain even if the finding has ended.
type Finding struct {
	// Copies has the copies that were read, by node. It is empty unless some of them differ or are
	// unreadable.
	Copies map[string]Copy `json:"copies,omitempty"`
	// Right is the variant that is known to be right, or 0.
	Right int `json:"right,omitempty"`
	// Kind says how the variants differ, and Base is the node that they were compared with.
	Kind cluster.DifferenceKind `json:"kind,omitempty"`
	Base string                 `json:"base,omitempty"`
	// Values means that a comparison without values may miss the difference.
	Values bool `json:"values,omitempty"`
	// Obsolete are the nodes outside the chain whose copies must not be reused.
	Obsolete []string `json:"obsolete,omitempty"`
	// Due is [Copy].Expires of the active as of the last update, unless that copy was good.
	// Reported is the latest such time for which a loss has been reported.
	Due      int64 `json:"due,omitempty"`
	Reported int64 `json:"reported,omitempty"`
	// Recheck means that a copy has joined the chain while the finding was open, and that the chain
	// hasn't been compared in full since. It outlasts the finding. Since 1.2.
	Recheck bool `json:"recheck,omitempty"`
}

// Copy is what is known about one copy.
type Copy struct {
	// Variant is positive, and the same for copies that aren't known to differ.
	Variant int `json:"variant"`
	// Documents is how many documents differ from those on [Finding].Base.
	Documents  int  `json:"documents,omitempty"`
	Unreadable bool `json:"unreadable,omitempty"`
	// Expires is the first Unix time at which a document may expire earlier than in another copy,
	// or 0.
	Expires int64 `json:"expires,omitempty"`
}

// IsOpen reports whether copies differ or are unreadable.
func (f Finding) IsOpen() bool { return len(f.Copies) > 0 }

// NeedsCheck reports whether the vbucket has to be compared again.
func (f Finding) NeedsCheck() bool { return f.IsOpen() || f.Recheck }

func (f Finding) nodes() []string { return slices.Sorted(maps.Keys(f.Copies)) }

func (f Finding) hasVariants() bool {
	nodes := f.nodes()
	return slices.ContainsFunc(nodes, func(node string) bool { return f.Copies[node].Variant != f.Copies[nodes[0]].Variant })
}

// IsUnreadable reports whether a node has failed to read its copy.
func (f Finding) IsUnreadable(node string) bool { return f.Copies[node].Unreadable }

// IsGood reports whether nothing speaks against a node's copy. A copy that was built since the
// finding was made isn't good until it has been compared.
func (f Finding) IsGood(node string) bool {
	if !f.IsOpen() {
		return !slices.Contains(f.Obsolete, node)
	}
	c, isKnown := f.Copies[node]
	return isKnown && !c.Unreadable && (c.Variant == f.Right || !f.hasVariants())
}

// EqualsBase reports whether a node's copy is readable, and was equal to that on [Finding].Base.
func (f Finding) EqualsBase(node string) bool {
	c, isKnown := f.Copies[node]
	return isKnown && !c.Unreadable && c.Variant == f.Copies[f.Base].Variant
}

func (f Finding) hasGoodCopy() bool { return slices.ContainsFunc(f.nodes(), f.IsGood) }

// Names reports whether the finding is about a node's copy. Outside the chain, such a copy must not
// be reused.
func (f Finding) Names(node string) bool {
	_, isKnown := f.Copies[node]
	return isKnown || slices.Contains(f.Obsolete, node)
}

// Protects reports whether a node's copy must be kept, because it may be better than the active of
// chain. A vbucket without an active is lost, and other checks protect its old copies.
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

// Outside returns the nodes whose protected copies have left the chain.
func (f Finding) Outside(chain vbmap.Chain) []string {
	return lists.Keep(lists.Exclude(f.nodes(), chain...), func(node string) bool { return f.Protects(node, chain) })
}

// Shielded returns the chain to use if its active had to be promoted. An active whose documents
// expire too early deletes them from its replicas too, so one protected copy has to stay outside.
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

// MayBuild reports whether the active of chain may build a copy on a node.
func (f Finding) MayBuild(node string, chain vbmap.Chain) bool {
	return !f.IsUnreadable(chain.Active()) && !f.Protects(node, chain)
}

// Allows reports whether a voluntary step may change a vbucket's chain from old to new.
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

// closest returns an allowed chain that resembles wanted. It keeps the active and the protected
// copies of old, and takes its other replicas from wanted, then from old, and then from spare.
func (f Finding) closest(old, wanted vbmap.Chain, spare []string) vbmap.Chain {
	fixed := lists.Union(old[:1], lists.Keep(old.Members(), func(node string) bool { return f.Protects(node, old) }))
	possible := lists.Keep(lists.Union(wanted.Members(), old.Members(), spare), func(node string) bool {
		return old.Contains(node) || f.MayBuild(node, old)
	})
	members := lists.Union(fixed, possible)
	return vbmap.Chain(members[:min(len(members), max(len(fixed), len(wanted.Members())))]).Aligned(max(len(fixed), len(wanted)))
}

// Bucket has the findings of a bucket's vbuckets.
type Bucket map[uint16]Finding

// Restrict returns as much of target as the findings allow, and the vbuckets that don't get their
// chains. Their empty slots are still filled, if necessary on the nodes in spare.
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

// Needing returns the vbuckets that can't do without one of nodes, because it has their active or
// a protected copy.
func (b Bucket) Needing(chains vbmap.Map, nodes ...string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		isNeeded := func(node string) bool { return node == chains[vb].Active() || b[vb].Protects(node, chains[vb]) }
		return !slices.ContainsFunc(nodes, isNeeded)
	})
}

// WithoutIntactCopy returns the vbuckets whose active is unreadable, and of which no good copy is
// known, although node may have an old one that nobody has looked at.
func (b Bucket) WithoutIntactCopy(chains vbmap.Map, node string) []uint16 {
	return slices.DeleteFunc(b.Open(), func(vb uint16) bool {
		return !b[vb].IsUnreadable(chains[vb].Active()) || b[vb].hasGoodCopy() || b[vb].Names(node)
	})
}
