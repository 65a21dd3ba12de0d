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

	// droppedScopes lists the scopes that can't be dropped yet, each with the servers that have
	// already dropped it. This happens when another program drops a scope on some servers, unaware
	// that other servers have a collection in it. The scope stays in the merged manifest until that
	// collection has been dropped too. Meanwhile the manifest has a [Conflict], and can't be sent.
	droppedScopes map[Key][]string
	// direct is the range of uids of the other programs' manifests that have gone into this merge.
	// It is saved as [Record.direct] when the merged manifest is stored.
	direct uidRange
}

// reading is one input of a merge: a manifest that was read from a server, or from one of its
// vbuckets, and that another program may have changed. See [facts.readings] for which manifests
// qualify.
type reading struct {
	Manifest

	server string
	// baseline is the uid of the stored manifest that this one is assumed to descend from. Usually
	// that is the last one that the server is known to have received from the manager: see
	// [Record.baseline].
	baseline uint64
	// isDetailed means that the manifest is trusted to show drops and changed settings. Otherwise
	// the merge only takes new scopes and collections from it. An engine's own manifest is always
	// trusted. Vbuckets don't report all settings, so a vbucket's manifest is only trusted if it is
	// newer than its engine's.
	isDetailed bool
}

// isLeftByOlderRelease reports whether any difference between this manifest and the stored one that
// it descends from must have been left by a release before 1.2. That is the case if the two have
// the same uid, because any other program would have raised the uid when it made a change.
//
// With equal uids, there is no telling which of the two is newer. So the merge takes no drops or
// settings from such a manifest, only the scopes and collections that the store lacks.
func (r reading) isLeftByOlderRelease() bool { return r.UID == r.baseline }

// showsOnlyCreations reports whether the merge may only take new entries from this manifest. If so,
// a missing entry doesn't prove a drop, and a different setting doesn't prove an edit.
func (r reading) showsOnlyCreations() bool { return r.isLeftByOlderRelease() || !r.isDetailed }

// readings selects the input for a merge: those manifests of the servers and their vbuckets that
// another program may have changed. They are sorted by uid.
func (f facts) readings() (all []reading) {
	add := func(server string, m Manifest, isDetailed bool) {
		baseline := f.record.baseline(server)
		if m.UID < baseline && f.record.clashesWith(m) {
			baseline = m.UID // these copies have refused all later manifests, so they never reached the baseline
		}
		// Skip the manifests that can't contain another program's changes. A uid of 0 means that
		// the manifest has never been changed. A uid below one that the server has already had
		// means that the engine has forgotten its manifest in a restart.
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

	// baseline is the uid of the stored manifest that the other program started from. The program
	// may have written several manifests in a row, so a manifest with a uid between this one and
	// the final one may be an intermediate step.
	baseline uint64
}

// latestDirectWrite returns the most recent manifest that another program has sent straight to the
// engines.
//
//   - If a server has a higher uid than the store, the result is the manifest with the highest uid.
//     If several manifests share that uid, it is their union.
//   - Otherwise any such manifest has already been merged into the store, and the result is
//     reconstructed from the record as far as possible.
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
	for _, its := range readings {
		if its.UID == latest.UID {
			maps.Copy(latest.Entries, its.Entries)
		}
	}
	return latest
}

// mayFollow reports whether a manifest with the given uid could be an intermediate step on the way
// to w. The program that wrote w may have written several manifests in a row. Their uids all lie
// between that of the stored manifest that it started from and that of w.
func (w directWrite) mayFollow(uid uint64) bool { return w.baseline < uid && uid < w.UID }

// droppedFrom takes a manifest with a lower uid than w, and returns the scopes and collections in
// it that the writer of w has dropped.
//
// Not everything that is missing from w was dropped: the writer may never have known of it. The IDs
// can prove that. Suppose that w has a collection with the ID 12, which the older manifest lacks. A
// dropped collection never comes back, so the writer must have created it. A new ID is higher than
// all IDs that its creator knows of, so the writer knew of no collection with an ID of 12 or more.
// It can't have dropped those.
//
// In particular, nothing counts as dropped if w uses its ID under another name.
func (w directWrite) droppedFrom(earlier Manifest) []Key {
	if !w.mayFollow(earlier.UID) {
		return nil
	}
	onlyTheirs := slices.DeleteFunc(w.Keys(), earlier.has)
	if stepsToCreate(onlyTheirs) > w.UID-earlier.UID {
		// Each manifest raises the uid by at least one, and the uid hasn't risen enough to create
		// everything that is new in w. So w doesn't descend from the older manifest, and its writer
		// has dropped nothing from it.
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

// addCreations adds to the merged manifest the scopes and collections that were created directly on
// one server. These are the ones that the server has, and that the store neither has nor is known
// to have dropped.
//
// The server may have missed the latest manifest that another program has sent to the engines.
// Anything that this program has dropped since is therefore not added.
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

// applyEdits looks for stored entries whose settings differ in one server's manifest, and copies
// the server's settings into the merged manifest. It ignores the server's settings if they may be
// outdated. That is so in two cases:
//
//   - Another program may have replaced them since, with the manifest in the argument latest.
//   - The server may have missed an edit that a caller has asked us for.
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

// provenDrops finds the scopes and collections in the stored manifest that another program has
// dropped. The proof is that a server is known to have had one, and no longer has it. The result
// lists those servers for each.
//
// Such a drop has to be applied everywhere, even if other servers still have the scope or
// collection, because a server must never get a dropped ID back.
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

// dropEmptyScopes finishes the drops that the merge had to postpone. The scopes in m.droppedScopes
// were dropped by another program, but were kept because they still contained a collection. Each
// one that is now empty in the given manifest is removed from it.
func (m merge) dropEmptyScopes(next Manifest) {
	for scope := range m.droppedScopes {
		if !slices.ContainsFunc(next.Keys(), func(k Key) bool { return k != scope && k.scope() == scope }) {
			delete(next.Entries, scope)
		}
	}
}
