package collections

import (
	"cmp"
	"maps"
	"slices"
)

// Other programs may bypass the manager, and send manifests straight to the engines. This file
// merges such "direct writes" into the stored manifest.
//
// The difficulty is that engines keep no history. If a server's manifest differs from the stored
// one, another program may have changed it, or the server may just be behind. The merge tells these
// cases apart with the help of the stored [Record]. The package documentation has the rules.

// merge is the result of combining the stored manifest with the changes that other programs have
// made directly on the servers. It may not be a valid manifest, because those changes may be in
// [Conflict].
type merge struct {
	Manifest

	// droppedScopes lists the scopes that remain in the manifest only because they still contain a
	// collection, although some servers have dropped them. It maps each scope to those servers.
	// Every entry is a [Conflict].
	droppedScopes map[Key][]string
	// direct is the range of uids of the manifests that other programs have sent straight to the
	// engines, bypassing the manager. It is saved as [Record.direct].
	direct uidRange
}

// reading is one input of a merge: a manifest that was read from a server, or from one of its
// vbuckets, and that another program may have changed. See [facts.readings] for which manifests
// qualify.
type reading struct {
	Manifest

	server string
	// baseline is the uid of the stored manifest that this one is assumed to be derived from. That
	// is usually the last one that the server is known to have received: see [Record.baseline].
	baseline uint64
	// isDetailed means that the merge may infer drops and changed settings from this manifest.
	// Vbuckets don't report all settings, so it is false for a vbucket's manifest, unless that is
	// newer than the engine's.
	isDetailed bool
}

// isLeftByOlderRelease reports whether the server's manifest still has the uid that the manager
// gave it. If its contents are unexpected, the uid dates from a record without baselines, under
// which one uid could stand for different manifests.
func (r reading) isLeftByOlderRelease() bool { return r.UID == r.baseline }

// showsOnlyCreations reports whether this manifest can only be trusted to reveal new scopes and
// collections. It may be incomplete, so a missing collection doesn't prove a drop, and a different
// setting doesn't prove an edit.
func (r reading) showsOnlyCreations() bool { return r.isLeftByOlderRelease() || !r.isDetailed }

// readings returns the engines' and vbuckets' manifests that may contain changes made without the
// manager's knowledge, sorted by uid. They are the input of [facts.merged].
func (f facts) readings() (all []reading) {
	add := func(server string, m Manifest, isDetailed bool) {
		baseline := f.record.baseline(server)
		if m.UID < baseline && f.record.clashesWith(m) {
			baseline = m.UID // these copies have refused all later manifests, so they never reached the baseline
		}
		// Skip the manifests that can't contain another program's changes. If the uid is 0, the
		// manifest has never been changed. If it is lower than the baseline, the engine has
		// forgotten its manifest in a restart.
		if m.UID >= baseline && m.UID > 0 {
			all = append(all, reading{m, server, baseline, isDetailed})
		}
	}
	for _, n := range f.servers {
		if n.Copy != nil {
			add(n.Name, *n.Copy, n.isBehindItsCopy())
		}
		add(n.Name, n.Manifest, true)
	}
	slices.SortStableFunc(all, func(a, b reading) int { return cmp.Compare(a.UID, b.UID) })
	return all
}

// directWrite is the latest manifest that another program is known to have sent straight to the
// engines, bypassing the manager. Such a program is called a direct writer. The zero value means
// that there is no such manifest.
type directWrite struct {
	Manifest

	// baseline is the uid that the manifest had before the other program began to change it.
	baseline uint64
}

// latestDirectWrite returns the most recent manifest that another program has sent straight to the
// engines. If no server is ahead of the store, it reconstructs that manifest from the stored
// [Record], which may not be exact.
func (f facts) latestDirectWrite(readings []reading) directWrite {
	record := f.record
	latest := directWrite{Manifest{record.direct.UpTo, map[Key]Settings{}}, record.direct.After}
	isAnyServerAhead := len(readings) > 0 && readings[len(readings)-1].UID > record.UID
	if !isAnyServerAhead {
		for k, settings := range record.Entries {
			if record.changed[k].created <= latest.UID {
				latest.Entries[k] = settings
			}
		}
		return latest
	}
	highest := readings[len(readings)-1]
	if latest.UID == 0 {
		latest.baseline = highest.baseline
	}
	latest.UID, latest.baseline = highest.UID, min(latest.baseline, highest.baseline)
	// If several manifests share the highest uid, take their union.
	for _, its := range readings {
		if its.UID == latest.UID {
			maps.Copy(latest.Entries, its.Entries)
		}
	}
	return latest
}

// mayFollow reports whether the manifest w could be derived from an intermediate manifest with the
// given uid. Another program may send several manifests in a row before the manager notices.
func (w directWrite) mayFollow(uid uint64) bool { return w.baseline < uid && uid < w.UID }

// droppedFrom returns the scopes and collections that were dropped between an earlier manifest and
// the manifest w. It leaves out any that may be missing from w merely because w's author never saw
// them.
func (w directWrite) droppedFrom(earlier Manifest) []Key {
	if !w.mayFollow(earlier.UID) {
		return nil
	}
	onlyTheirs := slices.DeleteFunc(w.Keys(), earlier.has)
	if stepsToCreate(onlyTheirs) > w.UID-earlier.UID {
		// Each new manifest raises the uid, and the uid hasn't risen enough to account for all the
		// new collections. So the two manifests are unrelated, and comparing them proves no drop.
		return nil
	}
	isNameTaken := func(theirs Key) bool { _, missing := earlier.Find(theirs.Name); return missing == nil }
	if w.UID == earlier.UID+1 && slices.ContainsFunc(onlyTheirs, isNameTaken) {
		// The two manifests give different IDs to the same name. One writer could have dropped the
		// scope or collection and created it again. But that usually takes two manifests, and the
		// uid has only risen by one. It is safer to assume that two writers have created it
		// independently. Reporting no drops turns this into a [Conflict], which preserves the
		// documents under both IDs.
		return nil
	}
	return slices.DeleteFunc(earlier.Keys(), func(k Key) bool {
		// IDs are assigned in increasing order. If the newer manifest introduces an ID no higher
		// than this entry's, its author never saw the entry, and so can't have dropped it.
		isAsOld := func(theirs Key) bool { return theirs.IsScope() == k.IsScope() && theirs.ID <= k.ID }
		return w.has(k) || slices.ContainsFunc(onlyTheirs, isAsOld)
	})
}

// stepsToCreate returns the smallest number of manifests that could have created the given entries.
// One manifest may create many collections, but it gives them consecutive IDs. So each gap in the
// IDs means another manifest.
func stepsToCreate(keys []Key) (steps uint64) {
	ids := map[uint32]bool{}
	for _, k := range keys {
		ids[k.ID] = true
	}
	for _, k := range keys {
		if !k.IsScope() && !ids[k.ID-1] {
			steps++
		}
	}
	return steps
}

// merged returns the stored manifest, combined with the changes that other programs have made
// directly on the servers.
func (f facts) merged() merge {
	readings := f.readings()
	latest := f.latestDirectWrite(readings)
	m := merge{
		Manifest:      Manifest{f.record.UID, maps.Clone(f.record.Entries)},
		droppedScopes: map[Key][]string{},
		direct:        uidRange{latest.baseline, latest.UID},
	}
	for _, k := range latest.droppedFrom(f.record.Manifest) {
		if f.record.changed[k].isDirect { // no caller was promised the entry, so the later write may drop it
			delete(m.Entries, k)
		}
	}
	for _, v := range f.record.unshared {
		if !f.record.has(v.Key) && f.stillExists(v) {
			m.Entries[v.Key] = Settings{MaxTTL: v.MaxTTL}
		}
	}
	for _, its := range readings {
		m.UID = max(m.UID, its.UID)
		f.addCreations(m.Manifest, its, latest)
		f.applyEdits(m.Manifest, its, latest)
	}
	drops := f.provenDrops(readings)
	for k := range drops {
		delete(m.Entries, k)
	}
	for _, k := range m.Keys() {
		f.keepWithItsScope(m, k, drops)
	}
	return m
}

// addCreations adds to the merged manifest the scopes and collections that another program has
// created on one server. It skips any that have since been dropped on other servers.
func (f facts) addCreations(merged Manifest, its reading, latest directWrite) {
	var droppedSince []Key
	if !its.isLeftByOlderRelease() {
		droppedSince = latest.droppedFrom(its.Manifest)
	}
	for k, settings := range its.Entries {
		isNewToStore := !f.record.has(k) && !f.record.hasChanged(k)
		if isNewToStore && !slices.Contains(droppedSince, k) {
			merged.Entries[k] = settings
		}
	}
}

// applyEdits copies into the merged manifest the settings that another program has changed on one
// server. It ignores settings that may be outdated, because the server may have missed a later
// [directWrite], or an edit made through the manager.
func (f facts) applyEdits(merged Manifest, its reading, latest directWrite) {
	if its.showsOnlyCreations() || latest.mayFollow(its.UID) {
		return
	}
	for k, settings := range its.Entries {
		change := f.record.changed[k]
		isOverridden := change.isDirect && its.UID > f.record.UID
		isCurrent := change.uid <= its.baseline || isOverridden
		differsFromStore := f.record.has(k) && settings != f.record.Entries[k]
		if differsFromStore && isCurrent && merged.has(k) {
			merged.Entries[k] = settings
		}
	}
}

// provenDrops maps each stored scope or collection that another program has dropped to the servers
// that prove the drop: they are known to have had it, and now lack it.
//
// Such a drop has to be applied to all servers, because recreating a dropped ID can crash an
// engine.
func (f facts) provenDrops(readings []reading) map[Key][]string {
	drops := map[Key][]string{}
	for _, v := range f.record.unshared { // drops by servers that may have fallen silent during the conflict
		if v.Dropped && f.record.has(v.Key) {
			drops[v.Key] = v.Nodes
		}
	}
	for _, its := range readings {
		for k := range f.record.Entries {
			hadIt := f.record.changed[k].created <= its.baseline
			provesDrop := hadIt && !its.has(k) && !its.showsOnlyCreations()
			if provesDrop && !slices.Contains(drops[k], its.server) {
				drops[k] = append(slices.Clone(drops[k]), its.server)
			}
		}
	}
	return drops
}

// keepWithItsScope handles a collection whose scope is missing from the merged manifest. Usually it
// puts the scope back, so that no documents are lost without an operator's decision. It drops the
// collection instead in two cases:
//
//   - The drop of the scope is already recorded in the store.
//   - Another program has dropped the scope directly on the servers, and the collection can't have
//     documents, because all servers have answered and none has it.
func (f facts) keepWithItsScope(m merge, k Key, drops map[Key][]string) {
	scope := k.scope()
	if m.has(scope) {
		return
	}
	isDroppedInTheStore := !f.record.has(scope) && f.record.hasChanged(scope)
	mayHaveDocuments := len(f.silent) > 0 || f.isOnAServer(k)
	isDroppedDirectly := len(drops[scope]) > 0
	if isDroppedInTheStore || (isDroppedDirectly && !mayHaveDocuments) {
		delete(m.Entries, k)
		return
	}
	m.Entries[scope] = Settings{} // whoever dropped the scope didn't know this collection
	if isDroppedDirectly {
		m.droppedScopes[scope] = slices.Sorted(slices.Values(drops[scope]))
	}
}

// dropEmptyScopes removes from the given manifest each scope in [merge.droppedScopes] that has no
// collections left. This completes a drop that the manager had postponed to protect those
// collections.
func (m merge) dropEmptyScopes(next Manifest) {
	for scope := range m.droppedScopes {
		if !slices.ContainsFunc(next.Keys(), func(k Key) bool { return k != scope && k.scope() == scope }) {
			delete(next.Entries, scope)
		}
	}
}
