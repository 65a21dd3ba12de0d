package collections

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Conflict is a pair of scopes or collections that keeps a bucket's servers from agreeing on one
// manifest. There are two kinds:
//
//   - The two have the same ID but different names, or the same name but different IDs. Engines
//     can't change a name or an ID, so at least one of the two has to be dropped.
//   - The first is a scope that some servers have dropped, while others still have the second, a
//     collection in that scope. A drop can't be reversed, so the collection has to be dropped too.
//
// The first element may describe something that has been dropped, but the second never does.
type Conflict [2]Version

// Version describes a scope or collection on which the store and the servers disagree, and says
// which servers have it. A [Conflict] consists of two of these.
type Version struct {
	Key

	MaxTTL int64 `json:"max_ttl,omitempty"`
	// Nodes are the servers that have the entry, or had it when they last answered. The list is
	// empty if only the store has the entry. For a dropped entry, it names the servers that once
	// had it.
	Nodes []string `json:"nodes,omitempty"`
	// Dropped means that the scope or collection no longer exists. Its ID must never be sent to the
	// servers in Nodes again. If a replica there has missed the drop, a second creation with the
	// same ID can crash the engine.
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

// HasDroppedScope reports whether c is about a scope that some servers have dropped, while other
// servers still have a collection in that scope.
func (c *Conflict) HasDroppedScope() bool { return c[0].IsScope() && !c[1].IsScope() }

// CanKeep reports whether an operator can resolve the conflict by keeping c[i] and dropping the
// other scope or collection.
func (c *Conflict) CanKeep(i int) bool {
	own, other := c[i], c[1-i]
	if own.Dropped || c.HasDroppedScope() {
		return false
	}
	// If both entries have the same ID, a server that drops the other entry can never be given that
	// ID again. So c[i] can only be kept if no server has had the other entry.
	hasDifferentID := own.number() != other.number()
	isOtherOnlyStored := len(other.Nodes) == 0
	return hasDifferentID || isOtherOnlyStored
}

// LostWithout returns the first scope or collection whose documents would be lost if some servers
// were removed. It only finds one during a [Conflict], because [Record.unshared] is empty at other
// times.
func (r Record) LostWithout(leaving, staying []string) (lost Version, exists bool) {
	for _, v := range r.unshared {
		has := func(node string) bool { return slices.Contains(v.Nodes, node) }
		lacks := func(node string) bool { return !has(node) }
		isOnALeavingServer := !v.Dropped && slices.ContainsFunc(leaving, has)
		// The documents are lost if they move from a leaving server to one that lacks the
		// collection, because that server drops the collection when it promotes its replica.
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

// byNumber returns the manifest's scopes and collections, indexed by their [number].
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

// predecessors returns the dropped scopes and collections whose IDs the given manifest reuses for
// other names. That happens when two writers, unaware of each other, have chosen the same ID.
//
// Each result lists the servers that had the old name. They must not be sent the manifest, because
// a server must never see one ID under two names.
func (f facts) predecessors(m Manifest) (versions []Version) {
	known := Manifest{Entries: map[Key]Settings{}}
	for _, its := range f.manifests() {
		maps.Copy(known.Entries, its.Entries)
	}
	for k := range f.record.changed {
		known.Entries[k] = Settings{}
	}
	// The results must list even the failed-over servers from [Record.unshared]. Their scopes and
	// collections may live on in replicas that were promoted on other nodes.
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
		// Assume that these servers had the old name before it was dropped. Exclude those that have
		// the new name, because no server ever gets one ID under two names.
		tookDrop = lists.Exclude(tookDrop, f.holders(successors[k.number()])...)
		if nodes := lists.Union(recorded[k], f.holders(k), tookDrop); len(nodes) > 0 {
			slices.Sort(nodes)
			versions = append(versions, Version{Key: k, Nodes: nodes, Dropped: true})
		}
	}
	return versions
}

// unshared computes the value of [Record.unshared] during a [Conflict]. It lists the scopes and
// collections in m that the store or some server lacks, and the dropped ones whose IDs m reuses.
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

// stillExists reports whether a scope or collection from [Record.unshared] may still be on some
// server, rather than having been dropped since it was listed.
func (f facts) stillExists(v Version) bool {
	isPredecessor := func(old Version) bool { return old.Dropped && old.number() == v.number() }
	hasHolder := len(f.holders(v.Key)) > 0
	// If the entry reuses the ID of a dropped one, assume that it still exists. After a failover, a
	// server's vbuckets may disagree about that ID, and we only read one of them.
	hasPredecessor := slices.ContainsFunc(f.record.unshared, isPredecessor)
	return !v.Dropped && (hasHolder || hasPredecessor)
}

// holders returns the servers that have the scope or collection k, or had it when they last
// answered.
func (f facts) holders(k Key) (nodes []string) {
	for _, n := range f.servers {
		// The method holds looks at just one of the server's vbuckets, and after a failover the
		// others may differ. So also count the server if its engine and the stored record agree
		// that it has had the entry.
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

// holds reports whether the node's vbuckets have the scope or collection k. A vbucket's manifest
// can differ from its engine's, so holds only consults the engine's if no vbucket's manifest was
// read.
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
// Engines can't rename a scope or collection, so a vbucket whose manifest clashes can't accept the
// stored one, even if the stored uid is higher.
func (r Record) clashesWith(m Manifest) bool {
	return slices.ContainsFunc(m.renamedIn(r.Manifest), func(k Key) bool { return !r.hasChanged(k) })
}
