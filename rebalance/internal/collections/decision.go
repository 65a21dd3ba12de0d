package collections

import (
	"cmp"
	"maps"
	"math"
	"slices"
)

// Node is the result of reading a node's manifest.
type Node struct {
	Name     string
	Manifest Manifest
	// Copy is the manifest that one of the node's active vbuckets keeps on disk. Unlike the
	// engine's manifest, it survives a restart. It is nil unless [Record.NeedsCopy] has asked for
	// it.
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

// isBehindItsCopy reports whether the engine's manifest is older than that of one of its active
// vbuckets. That happens after a restart, when the engine forgets its manifest but vbuckets keep
// theirs on disk.
func (n Node) isBehindItsCopy() bool { return n.Copy != nil && n.Copy.UID > n.Manifest.UID }

// facts are the input of a decision: the stored record, and what the nodes have answered.
type facts struct {
	record Record
	// servers holds the manifests read from the nodes that already serve the bucket, and joining
	// holds those from the nodes that are about to.
	servers, joining []Node
	// silent names the servers that haven't answered, or weren't asked.
	silent []string
}

// plan is the outcome of [decide]: the [Record] to store for a bucket, and the manifests to send to
// its nodes afterwards.
type plan struct {
	record Record
	// before is the manifest that the edit was applied to.
	before Manifest
	// creates means that the edit has added an entry, and modifies means that it has changed an
	// entry's settings. Neither is set if the edit only drops entries.
	creates, modifies bool
	// writes has a [Write] for each node that lacks the new manifest. It is empty during a
	// [Conflict], because the manifest must not be sent then.
	writes []Write
}

// Write sends a manifest to a node.
type Write struct {
	Node string
	// Has is the uid of the manifest that the node had when it was read.
	Has uint64
	// First is an optional intermediate manifest to send before the real one. It is needed if the
	// engine would refuse to go straight from its current manifest to the new one, for example
	// because they use the same ID for different names. It is safe to replace the current manifest
	// in this way, because none of the node's active vbuckets uses it.
	First    *Manifest
	Manifest Manifest
}

// maxForeignUID is the highest uid of a leftover manifest that we are willing to replace. A joining
// node may still have the manifest of another bucket. An engine only accepts a higher uid, so to
// replace that manifest we have to raise our own uid above it. But the IDs of new collections are
// derived from our uid, and have only 32 bits, so a very high uid would leave too few IDs.
const maxForeignUID = math.MaxUint32 / 2

// decide plans the next manifest. It starts from the stored manifest, merges in the changes that
// other programs have made directly on the servers, and applies the argument edit unless that is
// nil. It then plans the writes that give the result to all nodes. If the result has a [Conflict],
// the plan records the conflict, and has no writes.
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
			// The node has a manifest left over from earlier use. It will first be sent the default
			// manifest, to clear it, and then ours: see [facts.writes]. An engine only accepts a
			// rising uid, so ours must be at least two above the node's.
			next.UID = max(next.UID, n.Manifest.UID+2)
		}
	}
	if next.UID != f.record.UID {
		p.record.replace(next, edited, merged.direct)
	}
	p.writes = f.writes(next)
	return p, nil
}

// maxMissed is how many scopes and collections may change while a server is down, before further
// creations are refused. It bounds the size of [Record.changed]. It is large enough for a restore
// to replace [maxEntries] collections.
const maxMissed = 2*maxEntries + 100

// decideChange is like [decide], but for a change that a user has requested. During a [Conflict],
// or while a server refuses the manifest, it refuses changes that could add to the disagreement.
// Drops are still allowed.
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

// decideUndo is like [decide], but reverts a change to the manifest that a node has refused. It
// restores the old settings, and removes the new scopes and collections unless a server is seen to
// have them.
//
// Drops aren't reverted, because some vbuckets may already have deleted the documents.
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
	// Don't record the undone creations as drops, because nobody has asked to drop them. If an
	// unreachable server did carry out a creation, the entry should be kept when that server
	// returns.
	for _, k := range withdrawn {
		delete(p.record.changed, k)
	}
	return p, err
}

// isOnAServer reports whether any server that has answered has the scope or collection k.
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

// existingUID checks whether m really needs a new uid. Raising the uid needlessly would disturb a
// program that is sending manifests straight to the engines: its next write would fail.
//
// It returns the highest uid in use, and reports whether m can be stored under that uid. For that,
// all of these must hold:
//
//   - The store or a server already has m's contents under that uid.
//   - Neither the store nor a server has different contents under that uid.
//   - Keeping the uid wouldn't cause an ID to be reused later.
func (f facts) existingUID(m Manifest) (uid uint64, exists bool) {
	all := f.manifests()
	m.UID = slices.MaxFunc(all, func(a, b Manifest) int { return cmp.Compare(a.UID, b.UID) }).UID
	isContested := slices.ContainsFunc(all, func(other Manifest) bool { return other.UID == m.UID && !other.HasContentsOf(m) })
	// The store or an engine must have a manifest with this uid. A vbucket's manifest isn't enough:
	// it omits some settings, so we can't be sure that its contents are the same.
	isKnown := f.record.UID == m.UID || slices.ContainsFunc(f.servers, func(n Node) bool { return n.Manifest.UID == m.UID })
	reusesIDs := m.nextUID() < f.nextUID()
	return m.UID, isKnown && !isContested && !reusesIDs
}

// withEditOf returns a copy of m with some changes carried over from an edited manifest. For each
// of the given keys, it drops the scope or collection if the edited manifest lacks it, and
// otherwise copies its settings. It never adds anything that m lacks. The result has the edited
// manifest's uid.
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

// hasOtherNames reports whether some ID has one name in the node's manifest, and another name in m.
func (n Node) hasOtherNames(m Manifest) bool { return len(n.Manifest.renamedIn(m)) > 0 }

// isForeign reports whether a joining node has a leftover manifest that may make its engine refuse
// m. An engine refuses m unless m has a higher uid, and uses the same name for every shared ID.
// Version 7.2 also refuses changed settings.
func (n Node) isForeign(m Manifest) bool {
	if n.Manifest.Equal(m) {
		return false
	}
	isInBoth := func(k Key) bool { return m.has(k) && n.Manifest.has(k) }
	isUIDTooHigh := n.Manifest.UID >= m.UID
	hasOtherSettings := slices.ContainsFunc(m.differences(n.Manifest), isInBoth)
	return isUIDTooHigh || n.hasOtherNames(m) || hasOtherSettings
}

// writesAfterRestart is used during a [Conflict], when the stored manifest must not be sent. A
// server that restarts meanwhile forgets its manifest, and clients can't look up collections on it.
// So for each such server, writesAfterRestart returns a write of the manifest that one of the
// server's active vbuckets has kept on disk. The server has had that manifest before, so the write
// drops nothing.
func (f facts) writesAfterRestart() (writes []Write) {
	for _, n := range f.servers {
		mayHaveDirectWrite := n.Manifest.UID > f.record.baseline(n.Name)
		if n.isBehindItsCopy() && !mayHaveDirectWrite {
			writes = append(writes, Write{Node: n.Name, Has: n.Manifest.UID, Manifest: *n.Copy})
		}
	}
	return writes
}

// writes returns a [Write] for each node that doesn't have m yet. A Write includes an intermediate
// manifest if that can keep the engine from refusing m.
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
			// The default manifest clears the joining node's leftover scopes and collections.
			w.First = new(Default(m.UID - 1))
		case mustFollowItsCopy:
			// The engine has restarted with an outdated manifest, whose names clash with m. First
			// bring it up to date with the manifest that its vbuckets have kept on disk.
			w.First = n.Copy
		}
		writes = append(writes, w)
	}
	return writes
}
