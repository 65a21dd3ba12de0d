package collections

import (
	"cmp"
	"maps"
	"slices"
)

// Other programs may send manifests straight to the engines, which is called a direct write. This
// file merges such changes into the stored manifest.
//
// The servers keep no history, so the merge only sees their present manifests. From these and the
// record, it works out which server has created or dropped an entry, and which server is merely
// behind. The package documentation has the rules.

// merge is the result of combining the stored manifest with the changes that other programs have
// made directly on the servers. It may not be a valid manifest, because those changes may be in
// [Conflict].
type merge struct {
	Manifest

	// droppedScopes has the scopes that another program has dropped directly on some servers,
	// without knowing that other servers have a collection in them. Each scope is listed with the
	// servers that have dropped it. Such a scope stays in the merged manifest until that collection
	// is dropped too. Until then, the manifest has a [Conflict], and can't be sent.
	droppedScopes map[Key][]string
	// direct covers the uids of the manifests that other programs have written directly to the
	// servers, and that this merge includes. It becomes [Record.direct] once the merged manifest is
	// stored.
	direct uidRange
}

// reading is a manifest that was read from a server, or from one of its vbuckets, and that may
// contain changes that another program has made directly on that server. A manifest usually can't
// contain such changes if it is older than the last one that the server is known to have got from
// us. It is then left out: see [facts.readings].
type reading struct {
	Manifest

	server string
	// baseline is the uid of the stored manifest that this manifest is assumed to be derived from.
	// That is usually the last stored manifest that the server is known to have had: see
	// [Record.baseline].
	baseline uint64
	// isDetailed means that the merge may rely on this manifest for drops and settings, and not
	// only for new entries. It is always true for a server's own manifest. For the manifest of a
	// vbucket, it is only true if that manifest is newer than the server's own, because vbuckets
	// don't report all settings.
	isDetailed bool
}

// isLeftByOlderRelease reports whether the manifest still has the uid of the stored manifest that
// it is derived from. No other program can then have changed it, because that would have raised the
// uid. If it differs from the stored manifest all the same, a release before 1.2 has left that
// difference.
//
// Nothing shows which side of such a difference has dropped or edited an entry. So the merge only
// takes the entries that this manifest has in addition to ours.
func (r reading) isLeftByOlderRelease() bool { return r.UID == r.baseline }

// showsOnlyCreations reports whether the merge may only take new entries from this manifest. If so,
// a missing entry doesn't prove a drop, and a different setting doesn't prove an edit.
func (r reading) showsOnlyCreations() bool { return r.isLeftByOlderRelease() || !r.isDetailed }

// readings returns the servers' manifests that may contain changes that other programs have made
// directly on the servers. They are sorted by uid.
func (f facts) readings() (all []reading) {
	add := func(server string, m Manifest, isDetailed bool) {
		baseline := f.record.baseline(server)
		if m.UID < baseline && f.record.clashesWith(m) {
			baseline = m.UID // these copies have refused all later manifests, so they never reached the baseline
		}
		// Two kinds of manifest can't have new changes, and are left out. If the uid is lower than
		// one that the server is known to have had, the engine has forgotten its manifest in a
		// restart. If the uid is 0, the manifest has never been changed.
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

	// baseline is the uid of the stored manifest that the other program began with. The program may
	// have written several manifests in a row. So any manifest whose uid lies between baseline and
	// UID may be one of its earlier writes.
	baseline uint64
}

// latestDirectWrite returns the most recent manifest that another program has sent straight to the
// engines.
//
// If some server has a higher uid than the store, that is the manifest with the highest uid. If
// several manifests share that uid, the result has the entries of all of them. If no server is
// ahead of the store, the result is the last such manifest that was merged into the store, as far
// as the record still shows it.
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

// mayFollow reports whether w may be a later version of a manifest with the given uid. That is
// possible if the given uid is above that of the stored manifest that w's writer began with, and
// below w's own.
func (w directWrite) mayFollow(uid uint64) bool { return w.baseline < uid && uid < w.UID }

// droppedFrom returns the entries of the manifest in the argument earlier that w's writer has
// dropped. If w lacks an entry of that manifest, there are two explanations: the writer has dropped
// the entry, or never knew it. The IDs can prove the second:
//
//  1. Suppose that w has an entry with the ID n, and that the earlier manifest lacks this entry.
//  2. A dropped entry never returns, so the writer must have created this entry.
//  3. A new ID is higher than all IDs that its creator knows. So the writer knew no entry with the
//     ID n or higher.
//
// The earlier manifest's entries from n upwards therefore don't count as dropped. In particular, no
// entry counts as dropped if w has its ID under another name.
func (w directWrite) droppedFrom(earlier Manifest) []Key {
	if !w.mayFollow(earlier.UID) {
		return nil
	}
	onlyTheirs := slices.DeleteFunc(w.Keys(), earlier.has)
	if stepsToCreate(onlyTheirs) > w.UID-earlier.UID {
		// Creating the entries that only w has would take more manifests than there are uids
		// between the earlier manifest and w. So w isn't derived from the earlier manifest, and has
		// dropped nothing from it.
		return nil
	}
	isNameTaken := func(theirs Key) bool { _, missing := earlier.Find(theirs.Name); return missing == nil }
	if w.UID == earlier.UID+1 && slices.ContainsFunc(onlyTheirs, isNameTaken) {
		// The two manifests have the same name under different IDs. The writer of w might have
		// dropped the name and created it again, but that usually takes two manifests, and the uid
		// has only risen by one. So it is safer to assume that two independent writers have each
		// created the name. That is treated as a [Conflict], which keeps the documents of both
		// entries.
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

// addCreations adds the new entries of one server's manifest to the merged manifest. An entry is
// new if the store doesn't have it, and hasn't dropped it either.
//
// The argument latest is the newest manifest that another program has sent straight to the engines.
// If this server has missed that manifest, it may still have entries that the program has dropped.
// Those entries are left out.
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

// provenDrops returns the stored entries that some server is known to have had, and no longer has.
// Each entry is listed with those servers. Such an entry has to be dropped even if other servers
// still have it, because a server must never get a dropped ID back.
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

// keepWithItsScope repairs the merged manifest m if it has the collection k, but not the
// collection's scope. It drops the collection too in two cases:
//
//   - The scope has been dropped in the store.
//   - Another program has dropped the scope directly on the servers, and no server can have
//     documents in the collection.
//
// Otherwise it puts the scope back, so that no documents are lost without an operator's decision.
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

// dropEmptyScopes completes the drops in m.droppedScopes. Those scopes were only kept because they
// still had a collection. So each of them is removed from the given manifest if it has no
// collection there any more.
func (m merge) dropEmptyScopes(next Manifest) {
	for scope := range m.droppedScopes {
		if !slices.ContainsFunc(next.Keys(), func(k Key) bool { return k != scope && k.scope() == scope }) {
			delete(next.Entries, scope)
		}
	}
}
