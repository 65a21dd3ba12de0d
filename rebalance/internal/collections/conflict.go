package collections

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Conflict is a pair of entries that can't both exist. There are two kinds:
//
//   - The entries have the same ID but different names, or the same name but different IDs. No
//     manifest can have both, and engines can't rename or renumber an entry. So at least one of
//     them has to be dropped.
//   - The first entry is a scope that some servers have dropped, and the second is a collection in
//     that scope that other servers have. A dropped scope can't be given back to a server, so the
//     collection has to be dropped.
//
// The first entry may have been dropped already, but the second always still exists.
type Conflict [2]Version

// Version is an entry on which the store and the servers disagree, such as one side of a
// [Conflict].
type Version struct {
	Key

	MaxTTL int64 `json:"max_ttl,omitempty"`
	// Nodes are the servers that have the entry, or had it when they last answered. The list is
	// empty if only the store has the entry. For a dropped entry, it names the servers that once
	// had it.
	Nodes []string `json:"nodes,omitempty"`
	// Dropped means that the entry no longer exists. It still matters, because the servers in Nodes
	// must never get its ID again.
	Dropped bool `json:"dropped,omitempty"`
}

func (c *Conflict) Error() string {
	switch {
	case c.HasDroppedScope():
		return fmt.Sprintf("%s exists %s, but its scope was deleted %s", c[1].Name, c[1].where(), c[0].where())
	case c[0].Dropped:
		return fmt.Sprintf("the ID %x belongs to %s %s, but belonged to the deleted %s %s",
			c[0].ID, c[1].Name, c[1].where(), c[0].Name, c[0].where())
	case c[0].Name == c[1].Name:
		return fmt.Sprintf("%s has the ID %x %s, but %x %s", c[0].Name, c[0].ID, c[0].where(), c[1].ID, c[1].where())
	}
	return fmt.Sprintf("the ID %x belongs to %s %s, but to %s %s", c[0].ID, c[0].Name, c[0].where(), c[1].Name, c[1].where())
}

// HasDroppedScope reports whether the conflict is between a dropped scope and a collection in it.
func (c *Conflict) HasDroppedScope() bool { return c[0].IsScope() && !c[1].IsScope() }

// CanKeep reports whether an operator can resolve the conflict by keeping the scope or collection
// c[i], and dropping the other one. That is impossible in two cases:
//
//   - c[i], or its scope, has already been dropped.
//   - Both have the same ID, and some server has had the other one. That server must never get the
//     ID again, so it could not be given c[i].
func (c *Conflict) CanKeep(i int) bool {
	own, other := c[i], c[1-i]
	if own.Dropped || c.HasDroppedScope() {
		return false
	}
	hasDifferentID := own.number() != other.number()
	isOtherOnlyStored := len(other.Nodes) == 0
	return hasDifferentID || isOtherOnlyStored
}

// LostWithout returns a scope or collection whose documents would be lost if the servers in the
// argument staying took over the actives of the servers in the argument leaving.
//
// When a copy becomes active, it drops the collections that its node's manifest lacks. So a scope
// or collection is at risk if a leaving server has it and a staying server doesn't. The record only
// lists such differences while a [Conflict] keeps the servers from getting the same manifest. At
// other times LostWithout finds nothing.
func (r Record) LostWithout(leaving, staying []string) (lost Version, exists bool) {
	for _, v := range r.unshared {
		has := func(node string) bool { return slices.Contains(v.Nodes, node) }
		lacks := func(node string) bool { return !has(node) }
		isOnALeavingServer := !v.Dropped && slices.ContainsFunc(leaving, has)
		if isOnALeavingServer && slices.ContainsFunc(staying, lacks) {
			return v, true
		}
	}
	return Version{}, false
}

func (v Version) where() string {
	if len(v.Nodes) == 0 {
		return "in the manager's store"
	}
	return "on " + strings.Join(v.Nodes, ", ")
}

// number is an ID together with the kind of entry that it belongs to. Scopes and collections are
// numbered separately, so an ID by itself is ambiguous.
type number struct {
	isScope bool
	id      uint32
}

func (k Key) number() number { return number{k.IsScope(), k.ID} }

// byNumber returns an entry for each ID.
func (m Manifest) byNumber() map[number]Key {
	keys := map[number]Key{}
	for _, k := range m.Keys() {
		keys[k.number()] = k
	}
	return keys
}

// renamedIn returns the entries of m whose IDs have other names in next.
func (m Manifest) renamedIn(next Manifest) []Key {
	used := next.byNumber()
	return slices.DeleteFunc(m.Keys(), func(k Key) bool {
		_, isUsed := used[k.number()]
		return next.has(k) || !isUsed
	})
}

// firstConflict returns the first conflict in m, or nil. There is a conflict if two entries of m
// share a name or an ID, or if m uses an ID that a server has had under another name. Scopes are
// checked before collections, because dropping a scope also resolves the conflicts of its
// collections.
func (f facts) firstConflict(m Manifest) *Conflict {
	byName, byNumber := map[string]Key{}, map[number]Key{}
	for _, k := range m.Keys() {
		other, isTaken := byName[k.Name]
		if !isTaken {
			other, isTaken = byNumber[k.number()]
		}
		if isTaken {
			return &Conflict{{Key: other, Nodes: f.holders(other)}, {Key: k, Nodes: f.holders(k)}}
		}
		byName[k.Name], byNumber[k.number()] = k, k
	}
	if old := f.predecessors(m); len(old) > 0 {
		k := byNumber[old[0].number()]
		return &Conflict{old[0], {Key: k, Nodes: f.holders(k)}}
	}
	return nil
}

// conflictOfScope looks for a collection in m whose scope some servers have dropped. It returns the
// conflict between the first such collection and its scope, or nil. droppedScopes is as in [merge].
func (f facts) conflictOfScope(m Manifest, droppedScopes map[Key][]string) *Conflict {
	for _, k := range m.Keys() {
		if servers := droppedScopes[k.scope()]; len(servers) > 0 && !k.IsScope() {
			return &Conflict{{Key: k.scope(), Nodes: servers, Dropped: true}, {Key: k, Nodes: f.holders(k)}}
		}
	}
	return nil
}

// predecessors finds the IDs that m reuses. It returns each dropped scope or collection whose ID
// has another name in m, together with the servers that once had it. These servers must not be sent
// m, because a server must never get one ID under two names.
func (f facts) predecessors(m Manifest) (versions []Version) {
	known := Manifest{Entries: map[Key]Settings{}}
	for _, its := range f.manifests() {
		maps.Copy(known.Entries, its.Entries)
	}
	for k := range f.record.changed {
		known.Entries[k] = Settings{}
	}
	// The servers that the record lists for an entry are included in the result even if they have
	// been failed over since, because the replicas of their vbuckets on other nodes may still have
	// that entry.
	recorded := map[Key][]string{}
	for _, v := range f.record.unshared {
		known.Entries[v.Key], recorded[v.Key] = Settings{}, v.Nodes
	}
	successors := m.byNumber()
	for _, k := range known.renamedIn(m) {
		var tookDrop []string
		for server, uid := range f.record.seen {
			hasTakenDrop := f.record.hasChanged(k) && f.record.changed[k].uid <= uid
			if hasTakenDrop {
				tookDrop = append(tookDrop, server)
			}
		}
		// The loop above assumes that a server had k if it has received the manifest that dropped
		// k. That is wrong for a server that has k's ID under the name in m: such a server can't
		// have had k, even though the store had it.
		tookDrop = lists.Exclude(tookDrop, f.holders(successors[k.number()])...)
		if nodes := lists.Union(recorded[k], f.holders(k), tookDrop); len(nodes) > 0 {
			slices.Sort(nodes)
			versions = append(versions, Version{Key: k, Nodes: nodes, Dropped: true})
		}
	}
	return versions
}

// unshared returns the scopes and collections that the record has to remember while a [Conflict]
// keeps the manifest m from being stored and sent. The result is the new value of
// [Record.unshared]. It lists the entries of m that the store or some server lacks, followed by the
// dropped entries whose IDs m reuses: see [facts.predecessors].
func (f facts) unshared(m Manifest, droppedScopes map[Key][]string) (versions []Version) {
	for _, k := range m.Keys() {
		nodes := f.holders(k)
		isEverywhere := f.record.has(k) && len(nodes) == len(f.servers)+len(f.silent)
		if servers := droppedScopes[k]; len(servers) > 0 {
			versions = append(versions, Version{Key: k, Nodes: servers, Dropped: true})
		} else if !isEverywhere {
			versions = append(versions, Version{Key: k, MaxTTL: m.Entries[k].MaxTTL, Nodes: nodes})
		}
	}
	return append(versions, f.predecessors(m)...)
}

// stillExists reports whether a scope or collection from [Record.unshared] still exists. It doesn't
// if a caller has asked us to drop it, or if another program has dropped it directly on the
// servers. So v usually only counts as existing if some server still has it.
//
// The exception is that the record also lists a dropped entry with the same ID as v. Then v counts
// as existing even if no server shows it, because we only read the manifest of one vbucket on each
// server. After a failover, that vbucket may have the dropped entry, while the server's other
// vbuckets have v.
func (f facts) stillExists(v Version) bool {
	isPredecessor := func(old Version) bool { return old.Dropped && old.number() == v.number() }
	hasHolder := len(f.holders(v.Key)) > 0
	hasPredecessor := slices.ContainsFunc(f.record.unshared, isPredecessor)
	return !v.Dropped && (hasHolder || hasPredecessor)
}

// holders returns the servers that have an entry, or had it when they last answered.
func (f facts) holders(k Key) (nodes []string) {
	for _, n := range f.servers {
		// Only one copy has been read. After a failover, the server's other copies may have an
		// entry that this copy lacks.
		mayBeOnOtherCopies := n.Manifest.has(k) && f.record.wasOn(n.Name, k)
		if n.holds(k) || mayBeOnOtherCopies {
			nodes = append(nodes, n.Name)
		}
	}
	for _, node := range f.silent {
		if f.record.wasOn(node, k) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// holds reports whether the node's vbuckets have the scope or collection k. If the manifest of one
// of those vbuckets has been read, holds looks there instead of in the node's own manifest, because
// the vbuckets may have refused the node's manifest.
func (n Node) holds(k Key) bool { return cmp.Or(n.Copy, &n.Manifest).has(k) }

// wasOn reports whether the record shows that a server had an entry when it last answered.
func (r Record) wasOn(server string, k Key) bool {
	if i := slices.IndexFunc(r.unshared, func(v Version) bool { return v.Key == k }); i >= 0 {
		return slices.Contains(r.unshared[i].Nodes, server)
	}
	seen, isKnown := r.seen[server]
	hasTakenCreation := isKnown && r.changed[k].created <= seen
	return r.has(k) && hasTakenCreation
}

// clashesWith reports whether some ID has one name in m, and another name in the stored manifest.
// It ignores the entries of m that the store is known to have dropped.
//
// Such a clash shows that m isn't simply an earlier version of the stored manifest, even if its uid
// is lower. Instead, m comes from vbuckets that have refused the later stored manifests, because an
// engine can't rename an ID.
func (r Record) clashesWith(m Manifest) bool {
	return slices.ContainsFunc(m.renamedIn(r.Manifest), func(k Key) bool { return !r.hasChanged(k) })
}
