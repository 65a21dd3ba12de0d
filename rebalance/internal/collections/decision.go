package collections

import (
	"cmp"
	"maps"
	"math"
	"slices"
)

// Node is what a node has answered.
type Node struct {
	Name     string
	Manifest Manifest
	// Copy is the manifest of one of a server's active copies, if [Record.NeedsCopy]. It outlasts a
	// restart, whereas Manifest may not.
	Copy *Manifest
}

func (n Node) manifests() []Manifest {
	if n.Copy == nil {
		return []Manifest{n.Manifest}
	}
	return []Manifest{*n.Copy, n.Manifest}
}

func (n Node) has(k Key) bool {
	return slices.ContainsFunc(n.manifests(), func(m Manifest) bool { return m.has(k) })
}

// isBehindItsCopy reports whether the node has forgotten its manifest in a restart. Its copies have
// ignored any that it has got since.
func (n Node) isBehindItsCopy() bool { return n.Copy != nil && n.Copy.UID > n.Manifest.UID }

// facts are the input of a decision. servers and joining are the nodes that have answered, and
// silent the servers that haven't.
type facts struct {
	record           Record
	servers, joining []Node
	silent           []string
}

// plan says what to store, and what to send once it is stored.
type plan struct {
	record Record
	// before is the manifest that the edit was applied to. creates and modifies say what it did.
	before            Manifest
	creates, modifies bool
	writes            []Write
}

// Write sends a manifest to a node.
type Write struct {
	Node string
	// Has is the uid of the manifest that the node had when it was read.
	Has uint64
	// First, if set, is sent before Manifest. It replaces a manifest that the node's active copies
	// don't follow, and that Manifest can't succeed.
	First    *Manifest
	Manifest Manifest
}

// maxForeignUID limits how far another bucket's manifest can raise our uid: IDs are derived from
// it, and have only 32 bits.
const maxForeignUID = math.MaxUint32 / 2

// decide merges the servers' direct writes into the record, applies edit unless it is nil, and
// plans the writes after which all nodes have the result.
func decide(f facts, edit Edit) (plan, error) {
	merged := f.merged()
	next := Manifest{max(f.nextUID(), merged.nextUID()), maps.Clone(merged.Entries)}
	if edit != nil {
		if err := edit(&next); err != nil {
			return plan{}, err
		}
	}
	p := plan{record: f.record, before: merged.Manifest}
	edited := merged.differences(next)
	for _, k := range edited {
		switch {
		case !merged.has(k):
			p.creates = true
		case next.has(k):
			p.modifies = true
		}
	}
	merged.dropEmptyScopes(next)
	p.record.Conflict = cmp.Or(f.firstConflict(next), f.conflictOfScope(next, merged.droppedScopes))
	p.record.unshared = nil
	if p.record.Conflict != nil {
		p.record.unshared = f.unshared(next, merged.droppedScopes)
		if len(edited) > 0 { // the drop is recorded, and sent once the last conflict is resolved
			p.record.replace(f.record.withEditOf(next, edited), edited, merged.direct)
		}
		return p, nil
	}
	if uid, exists := f.existingUID(next); exists && len(edited) == 0 {
		next.UID = uid
	}
	for _, n := range f.joining {
		isReplaceable := n.Manifest.UID <= maxForeignUID
		if isReplaceable && n.isForeign(next) {
			// One uid stays free in between, for the default manifest that clears the node.
			next.UID = max(next.UID, n.Manifest.UID+2)
		}
	}
	if next.UID != f.record.UID {
		p.record.replace(next, edited, merged.direct)
	}
	p.writes = f.writes(next)
	return p, nil
}

// maxMissed is how many entries may have changed since a server last answered. It limits the
// size of the record, and allows for one restore of the largest manifest.
const maxMissed = 2*maxEntries + 100

// decideChange is [decide] for a request. While the servers can't agree, it only allows what may
// end that.
func decideChange(f facts, edit Edit) (plan, error) {
	p, err := decide(f, edit)
	conflict := cmp.Or(f.record.Conflict, p.record.Conflict)
	onlyDrops := !p.creates && !p.modifies
	isRecordFull := len(f.record.changed) > maxMissed
	switch {
	case err != nil:
		return p, err
	case conflict != nil && !onlyDrops:
		return p, refusef(Invalid, "the collections are in conflict, and the status says how to resolve that: %v", conflict)
	case len(f.record.Refusals) > 0 && p.creates:
		node := slices.Min(slices.Collect(maps.Keys(f.record.Refusals)))
		return p, refusef(Invalid, "node %s refuses the current collections: %s", node, f.record.Refusals[node])
	case isRecordFull && p.creates:
		return p, refusef(Temporary, "a node has missed more than %d changes of collections; start it, or fail it over", maxMissed)
	}
	return p, nil
}

// decideUndo is [decide] for taking back a plan that a node has refused. It takes back the plan's
// settings, and its creations that no server has. A drop can't be taken back, because some vbuckets
// may have lost their documents.
func decideUndo(f facts, refused plan) (plan, error) {
	var withdrawn []Key
	p, err := decide(f, func(m *Manifest) error {
		for _, k := range refused.before.differences(refused.record.Manifest) {
			if !m.has(k) {
				continue
			}
			if refused.before.has(k) {
				m.Entries[k] = refused.before.Entries[k]
			} else if !f.isOnAServer(k) {
				delete(m.Entries, k)
				withdrawn = append(withdrawn, k)
			}
		}
		return nil
	})
	// Nobody has asked to drop these, so they must stay if a silent server turns out to have them.
	for _, k := range withdrawn {
		delete(p.record.changed, k)
	}
	return p, err
}

// isOnAServer reports whether one of the servers that have answered has an entry.
func (f facts) isOnAServer(k Key) bool {
	return slices.ContainsFunc(f.servers, func(n Node) bool { return n.has(k) })
}

// manifests returns the store's manifest and all of the servers'.
func (f facts) manifests() []Manifest {
	all := []Manifest{f.record.Manifest}
	for _, n := range f.servers {
		all = append(all, n.manifests()...)
	}
	return all
}

// nextUID returns the uid for a manifest that follows all known ones.
func (f facts) nextUID() (uid uint64) {
	for _, m := range f.manifests() {
		uid = max(uid, m.nextUID())
	}
	return uid
}

// existingUID returns the uid under which the store or a server already has the contents of m, if
// all others can follow. A needless new uid would make a direct writer's next step fail.
func (f facts) existingUID(m Manifest) (uid uint64, exists bool) {
	all := f.manifests()
	m.UID = slices.MaxFunc(all, func(a, b Manifest) int { return cmp.Compare(a.UID, b.UID) }).UID
	isContested := slices.ContainsFunc(all, func(other Manifest) bool { return other.UID == m.UID && !other.HasContentsOf(m) })
	// A copy alone won't do, because it doesn't report all settings.
	isKnown := f.record.UID == m.UID || slices.ContainsFunc(f.servers, func(n Node) bool { return n.Manifest.UID == m.UID })
	reusesIDs := m.nextUID() < f.nextUID()
	return m.UID, isKnown && !isContested && !reusesIDs
}

// withEditOf returns m with the uid of next, and with what next did to its own entries among keys.
func (m Manifest) withEditOf(next Manifest, keys []Key) Manifest {
	edited := Manifest{next.UID, maps.Clone(m.Entries)}
	for _, k := range keys {
		if !next.has(k) {
			delete(edited.Entries, k)
		} else if m.has(k) {
			edited.Entries[k] = next.Entries[k]
		}
	}
	maps.DeleteFunc(edited.Entries, func(k Key, _ Settings) bool { return !edited.has(k.scope()) })
	return edited
}

// hasOtherNames reports whether the node's manifest has another name for an ID than m.
func (n Node) hasOtherNames(m Manifest) bool { return len(n.Manifest.renamedIn(m)) > 0 }

// isForeign reports whether a joining node may refuse m, because its manifest is from another
// bucket or from an earlier time. Engines 7.2 also refuse a change of settings.
func (n Node) isForeign(m Manifest) bool {
	if n.Manifest.Equal(m) {
		return false
	}
	isInBoth := func(k Key) bool { return m.has(k) && n.Manifest.has(k) }
	isUIDTooHigh := n.Manifest.UID >= m.UID
	hasOtherSettings := slices.ContainsFunc(m.differences(n.Manifest), isInBoth)
	return isUIDTooHigh || n.hasOtherNames(m) || hasOtherSettings
}

// writesAfterRestart give the servers that have forgotten their manifest in a restart that of their
// own copy. That drops nothing, and lets clients look up collections during a conflict.
func (f facts) writesAfterRestart() (writes []Write) {
	for _, n := range f.servers {
		mayHaveDirectWrite := n.Manifest.UID > f.record.baseline(n.Name)
		if n.isBehindItsCopy() && !mayHaveDirectWrite {
			writes = append(writes, Write{Node: n.Name, Has: n.Manifest.UID, Manifest: *n.Copy})
		}
	}
	return writes
}

// writes returns what the nodes that lack m have to be sent.
func (f facts) writes(m Manifest) (writes []Write) {
	for i, n := range slices.Concat(f.servers, f.joining) {
		if n.Manifest.Equal(m) {
			continue
		}
		w := Write{Node: n.Name, Has: n.Manifest.UID, Manifest: m}
		isJoining := i >= len(f.servers)
		mustBeCleared := isJoining && n.isForeign(m) && n.Manifest.UID < m.UID
		mustFollowItsCopy := !isJoining && n.hasOtherNames(m) && n.isBehindItsCopy()
		switch {
		case mustBeCleared:
			w.First = new(Default(m.UID - 1))
		case mustFollowItsCopy:
			w.First = n.Copy
		}
		writes = append(writes, w)
	}
	return writes
}
