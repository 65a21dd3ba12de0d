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
	// Dropped means that the scope or collection no longer exists. It is remembered because the
	// servers in Nodes have had it, and so must never be sent its ID again.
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

// CanKeep reports whether an operator can resolve the conflict by keeping side i and dropping the
// other side. That is impossible in two cases:
//
//   - The scope or collection to keep has already been dropped, or its scope has.
//   - The two sides have the same ID, and some server has had the side that would be dropped. A
//     server must never be sent an ID that it has dropped, so that server could never get the side
//     that is kept.
func (c *Conflict) CanKeep(i int) bool {
	own, other := c[i], c[1-i]
	if own.Dropped || c.HasDroppedScope() {
		return false
	}
	hasDifferentID := own.number() != other.number()
	isOtherOnlyStored := len(other.Nodes) == 0
	return hasDifferentID || isOtherOnlyStored
}

// LostWithout checks whether removing some servers would lose the documents of a scope or
// collection, and returns the first one that is at risk.
//
// When a replica is promoted, it drops the collections that its own node's manifest lacks. So a
// scope or collection is at risk if a leaving server has it, and one of the remaining servers
// doesn't. The record only tracks such differences between servers during a [Conflict], so at other
// times LostWithout finds nothing.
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

// predecessors returns the dropped scopes and collections whose IDs m uses under another name, each
// with the servers that once had it. For example, if shop.carts had the ID 9, and m gives that ID
// to shop.orders, it returns shop.carts. Those servers must not be sent m, because a server must
// never see one ID under two names.
func (f facts) predecessors(m Manifest) (versions []Version) {
	known := Manifest{Entries: map[Key]Settings{}}
	for _, its := range f.manifests() {
		maps.Copy(known.Entries, its.Entries)
	}
	for k := range f.record.changed {
		known.Entries[k] = Settings{}
	}
	// Keep the servers that the record lists for a scope or collection, even those that have since
	// been failed over. The replicas of their vbuckets, on other nodes, may still have it.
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
		// A server that has received the drop of k usually had k before. But a server that has k's
		// ID under its new name can't have had k, so leave those out.
		tookDrop = lists.Exclude(tookDrop, f.holders(successors[k.number()])...)
		if nodes := lists.Union(recorded[k], f.holders(k), tookDrop); len(nodes) > 0 {
			slices.Sort(nodes)
			versions = append(versions, Version{Key: k, Nodes: nodes, Dropped: true})
		}
	}
	return versions
}

// unshared computes the new value of [Record.unshared] when a [Conflict] keeps the merged manifest
// m from being stored and sent. The result lists:
//
//   - the scopes and collections in m that are missing from the store or from some server;
//   - then the dropped ones whose IDs m reuses: see [facts.predecessors].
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

// stillExists reports whether a scope or collection that [Record.unshared] lists hasn't been
// dropped in the meantime, either through the manager or directly on the servers. Normally it only
// counts as existing if some server still has it.
//
// But if it shares its ID with a dropped entry in that list, it counts as existing even if we don't
// see it on any server. We only read one vbucket's manifest on each server. After a failover, that
// vbucket may have the ID under the dropped name, while the server's other vbuckets have it under
// this one.
func (f facts) stillExists(v Version) bool {
	isPredecessor := func(old Version) bool { return old.Dropped && old.number() == v.number() }
	hasHolder := len(f.holders(v.Key)) > 0
	hasPredecessor := slices.ContainsFunc(f.record.unshared, isPredecessor)
	return !v.Dropped && (hasHolder || hasPredecessor)
}

// holders returns the servers that have an entry, or had it when they last answered.
func (f facts) holders(k Key) (nodes []string) {
	for _, n := range f.servers {
		// We only read the manifest of one vbucket on each server. After a failover, the server's
		// other vbuckets may have a scope or collection that this one lacks.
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

// holds reports whether the node's vbuckets have a scope or collection. Vbuckets can refuse the
// manifest that their engine was sent. So holds prefers a manifest that was read from one of the
// vbuckets, and only falls back on the engine's.
func (n Node) holds(k Key) bool { return cmp.Or(n.Copy, &n.Manifest).has(k) }

// wasOn reports whether, according to the record, a server had the given scope or collection when
// it was last read.
func (r Record) wasOn(server string, k Key) bool {
	if i := slices.IndexFunc(r.unshared, func(v Version) bool { return v.Key == k }); i >= 0 {
		return slices.Contains(r.unshared[i].Nodes, server)
	}
	seen, isKnown := r.seen[server]
	hasTakenCreation := isKnown && r.changed[k].created <= seen
	return r.has(k) && hasTakenCreation
}

// clashesWith reports whether m and the stored manifest use the same ID for different names. Scopes
// and collections that the store is known to have dropped are ignored.
//
// A clash means that m isn't just an earlier version of the stored manifest, even if its uid is
// lower. It comes from vbuckets that are stuck: an engine can't rename a scope or collection, so
// they have refused every later stored manifest.
func (r Record) clashesWith(m Manifest) bool {
	return slices.ContainsFunc(m.renamedIn(r.Manifest), func(k Key) bool { return !r.hasChanged(k) })
}
