package collections

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Conflict is an ID with two names, or a name with two IDs. No manifest can have both versions, and
// engines can't rename or renumber, so one has to be dropped.
type Conflict [2]Version

// Version is an entry on which the store and the servers disagree, such as one side of a
// [Conflict].
type Version struct {
	Key

	MaxTTL int64 `json:"max_ttl,omitempty"`
	// Nodes are the servers that have it, or had it when they last answered. It is empty if only
	// the store does.
	Nodes []string `json:"nodes,omitempty"`
}

func (c *Conflict) Error() string {
	if c[0].Name == c[1].Name {
		return fmt.Sprintf("%s has the ID %x %s, but %x %s", c[0].Name, c[0].ID, c[0].where(), c[1].ID, c[1].where())
	}
	return fmt.Sprintf("the ID %x belongs to %s %s, but to %s %s", c[0].ID, c[0].Name, c[0].where(), c[1].Name, c[1].where())
}

// LostWithout returns an entry that would lose documents if the servers in staying took over the
// actives of those in leaving: a copy that becomes active drops what its node's manifest lacks.
// There only is one during a conflict.
func (r Record) LostWithout(leaving, staying []string) (lost Version, exists bool) {
	for _, v := range r.unshared {
		has := func(node string) bool { return slices.Contains(v.Nodes, node) }
		if slices.ContainsFunc(leaving, has) && slices.ContainsFunc(staying, func(node string) bool { return !has(node) }) {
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

// firstConflict returns nil if m is a valid manifest. Scopes come first, because dropping a scope
// also resolves the conflicts of its collections.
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
	return nil
}

// unshared returns the entries of m that the store or a server lacks.
func (f facts) unshared(m Manifest) (versions []Version) {
	for _, k := range m.Keys() {
		if nodes := f.holders(k); !f.record.has(k) || len(nodes) < len(f.servers)+len(f.silent) {
			versions = append(versions, Version{k, m.Entries[k].MaxTTL, nodes})
		}
	}
	return versions
}

// holders returns the servers that have an entry, or had it when they last answered.
func (f facts) holders(k Key) (nodes []string) {
	for _, n := range f.servers {
		if n.holds(k) {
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
	return isKnown && r.has(k) && r.changed[k] <= seen
}

// clashesWith reports whether m has another name for a stored ID, which we haven't dropped. It then
// is no earlier manifest of ours, however low its uid: its copies have refused to follow.
func (r Record) clashesWith(m Manifest) bool {
	isStored := map[number]bool{}
	for k := range r.Entries {
		isStored[k.number()] = true
	}
	return slices.ContainsFunc(r.differences(m), func(k Key) bool { return !r.has(k) && isStored[k.number()] && r.changed[k] == 0 })
}
