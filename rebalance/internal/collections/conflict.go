package collections

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Conflict is an ID with two names, or a name with two IDs. No manifest can have both versions, and
// engines can't rename or renumber, so at least one has to be dropped. Only the first may have been
// dropped already.
//
// A conflict may also consist of a scope that servers have dropped, and a collection in it that
// other servers have. The scope can't be given back, so the collection has to be dropped.
type Conflict [2]Version

// Version is an entry on which the store and the servers disagree, such as one side of a
// [Conflict].
type Version struct {
	Key

	MaxTTL int64 `json:"max_ttl,omitempty"`
	// Nodes are the servers that have it, or had it when they last answered. It is empty if only
	// the store does.
	Nodes []string `json:"nodes,omitempty"`
	// Dropped means that it only counts because its nodes can't use its ID again.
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

// CanKeep reports whether the version at index i stays if the other one is dropped. It doesn't if a
// server has had the other under the same ID, or if the other is its scope.
func (c *Conflict) CanKeep(i int) bool {
	own, other := c[i], c[1-i]
	if own.Dropped || c.HasDroppedScope() {
		return false
	}
	hasDifferentID := own.number() != other.number()
	isOtherOnlyStored := len(other.Nodes) == 0
	return hasDifferentID || isOtherOnlyStored
}

// LostWithout returns an entry that would lose documents if the servers in staying took over the
// actives of those in leaving: a copy that becomes active drops what its node's manifest lacks.
// There only is one during a conflict.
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

// number is an ID with its namespace.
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

// firstConflict returns nil if m is a valid manifest that reuses no server's ID. Scopes come first,
// because dropping a scope also resolves the conflicts of its collections.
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

// conflictOfScope returns the conflict of the first collection of m whose scope is among those that
// servers have dropped, or nil.
func (f facts) conflictOfScope(m Manifest, droppedScopes map[Key][]string) *Conflict {
	for _, k := range m.Keys() {
		if servers := droppedScopes[k.scope()]; len(servers) > 0 && !k.IsScope() {
			return &Conflict{{Key: k.scope(), Nodes: servers, Dropped: true}, {Key: k, Nodes: f.holders(k)}}
		}
	}
	return nil
}

// predecessors returns the dropped entries whose IDs have other names in m, with the servers on
// which m would reuse them.
func (f facts) predecessors(m Manifest) (versions []Version) {
	known := Manifest{Entries: map[Key]Settings{}}
	for _, its := range f.manifests() {
		maps.Copy(known.Entries, its.Entries)
	}
	for k := range f.record.changed {
		known.Entries[k] = Settings{}
	}
	recorded := map[Key][]string{} // it outlasts a failover, which may leave the entry on other nodes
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
		tookDrop = lists.Exclude(tookDrop, f.holders(successors[k.number()])...) // there, only the store had k
		if nodes := lists.Union(recorded[k], f.holders(k), tookDrop); len(nodes) > 0 {
			slices.Sort(nodes)
			versions = append(versions, Version{Key: k, Nodes: nodes, Dropped: true})
		}
	}
	return versions
}

// unshared returns the entries of m that the store or a server lacks, and its predecessors.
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

// stillExists reports whether a version in the record has been dropped neither on request nor
// directly. After a failover, the copy that we read may only have the predecessor.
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

// holds reports whether the node's copies have an entry. They may have refused its manifest.
func (n Node) holds(k Key) bool { return cmp.Or(n.Copy, &n.Manifest).has(k) }

func (r Record) wasOn(server string, k Key) bool {
	if i := slices.IndexFunc(r.unshared, func(v Version) bool { return v.Key == k }); i >= 0 {
		return slices.Contains(r.unshared[i].Nodes, server)
	}
	seen, isKnown := r.seen[server]
	hasTakenCreation := isKnown && r.changed[k].created <= seen
	return r.has(k) && hasTakenCreation
}

// clashesWith reports whether m has another name for a stored ID, which we haven't dropped. It then
// is no earlier manifest of ours, however low its uid: its copies have refused to follow.
func (r Record) clashesWith(m Manifest) bool {
	return slices.ContainsFunc(m.renamedIn(r.Manifest), func(k Key) bool { return !r.hasChanged(k) })
}
