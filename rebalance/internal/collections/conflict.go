package collections

import (
	"fmt"
	"slices"
	"strings"
)

// Conflict is an ID with two names, or a name with two IDs. No manifest can have both versions, and
// engines can't rename or renumber, so one has to be dropped.
type Conflict [2]Version

// Version is one side of a [Conflict].
type Version struct {
	Key

	// Nodes are the servers that have it. It is empty if only the store does.
	Nodes []string `json:"nodes,omitempty"`
}

func (c *Conflict) Error() string {
	if c[0].Name == c[1].Name {
		return fmt.Sprintf("%s has the ID %x %s, but %x %s", c[0].Name, c[0].ID, c[0].where(), c[1].ID, c[1].where())
	}
	return fmt.Sprintf("the ID %x belongs to %s %s, but to %s %s", c[0].ID, c[0].Name, c[0].where(), c[1].Name, c[1].where())
}

// LostWithout returns the version that would lose documents if the servers in staying took over the
// actives of those in leaving: a copy that becomes active drops what its node's manifest lacks.
func (c *Conflict) LostWithout(leaving, staying []string) (lost Version, exists bool) {
	for _, v := range c {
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
func firstConflict(m Manifest, servers []Node) *Conflict {
	version := func(k Key) Version {
		v := Version{Key: k}
		for _, n := range servers {
			if n.has(k) {
				v.Nodes = append(v.Nodes, n.Name)
			}
		}
		slices.Sort(v.Nodes)
		return v
	}
	byName, byNumber := map[string]Key{}, map[number]Key{}
	for _, k := range m.Keys() {
		other, isTaken := byName[k.Name]
		if !isTaken {
			other, isTaken = byNumber[k.number()]
		}
		if isTaken {
			return &Conflict{version(other), version(k)}
		}
		byName[k.Name], byNumber[k.number()] = k, k
	}
	return nil
}
