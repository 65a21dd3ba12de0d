package collections

import (
	"cmp"
	"maps"
	"slices"
)

// This file merges the direct writes that the servers have taken into the stored manifest. The
// servers keep no history, so the merge only sees their present manifests. From these and the
// record, it works out which server has created or dropped an entry, and which server is merely
// behind. The package documentation has the rules.

// merge is the stored manifest together with the servers' direct writes. It may have conflicts.
type merge struct {
	Manifest

	// droppedScopes has the scopes that a direct write has dropped, although they contain a
	// collection that the writer didn't know. Each scope is listed with the servers that have
	// dropped it. Such a scope stays in the merged manifest until that collection is dropped too.
	// Until then, the manifest has a conflict, and can't be sent.
	droppedScopes map[Key][]string
	// direct is the value for the field [Record.direct] once this manifest is stored.
	direct uidRange
}

// reading is a manifest that was read from a server, or from one of its copies, and that may
// contain direct writes. A manifest that is older than the server's baseline usually doesn't count
// as a reading: see [facts.readings].
type reading struct {
	Manifest

	server string
	// baseline is the uid of the stored manifest that this manifest is assumed to be derived from.
	// That is usually the server's baseline.
	baseline uint64
	// isDetailed means that this manifest is the best evidence from its server. It is false for the
	// manifest of a copy if the server's own manifest is at least as new, because copies don't
	// report all settings.
	isDetailed bool
}

// isLeftByOlderRelease reports whether the manifest has exactly the uid of its baseline. A direct
// write would have raised the uid, so any difference from our manifest of that uid was left by a
// release before 1.2. Nothing then shows who has dropped or edited an entry, so only the manifest's
// additional entries count.
func (r reading) isLeftByOlderRelease() bool { return r.UID == r.baseline }

// showsOnlyCreations reports whether the reading is no evidence of drops or changed settings.
func (r reading) showsOnlyCreations() bool { return r.isLeftByOlderRelease() || !r.isDetailed }

// readings returns the manifests that may have direct writes, in the order of their uids.
func (f facts) readings() (all []reading) {
	add := func(server string, m Manifest, isDetailed bool) {
		baseline := f.record.baseline(server)
		if m.UID < baseline && f.record.clashesWith(m) {
			baseline = m.UID // these copies have refused all later manifests, so they never reached the baseline
		}
		// A uid below the baseline means that the engine has forgotten its manifest in a restart.
		// The uid 0 means that it has never had a change.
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

// directWrite is the latest manifest that is known to come from a direct writer. The zero value
// means that there is none.
type directWrite struct {
	Manifest

	// baseline is the uid of the stored manifest that the direct writers began with. Any manifest
	// whose uid lies between the baseline and the direct write's uid may be an earlier write of
	// theirs.
	baseline uint64
}

// latestDirectWrite returns the most recent direct write. If a server has a higher uid than the
// store, that is the manifest with the highest uid. If several manifests share that uid, the result
// has the entries of all of them.
//
// If no server is ahead of the store, the result is the last direct write that the store has
// merged, as far as the record still shows it.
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

// mayFollow reports whether the direct write w may be derived from a manifest with the given uid.
// That is possible if the uid lies between the uid of the manifest that the direct writers began
// with, and the uid of their latest manifest.
func (w directWrite) mayFollow(uid uint64) bool { return w.baseline < uid && uid < w.UID }

// droppedFrom returns the entries of an earlier manifest that the direct writers have dropped. If w
// lacks such an entry, there are two explanations: the writers have dropped the entry, or they
// never knew it. The IDs can prove that they never knew it.
//
// Suppose that w has an entry with the ID n, which the earlier manifest lacks. A dropped entry
// never returns, so the writers have created that entry themselves. New IDs only rise, so the
// writers then knew no entry with the ID n or higher. The earlier manifest's entries from n upwards
// therefore don't count as dropped. In particular, no entry counts as dropped if w has its ID under
// another name.
func (w directWrite) droppedFrom(earlier Manifest) []Key {
	if !w.mayFollow(earlier.UID) {
		return nil
	}
	onlyTheirs := slices.DeleteFunc(w.Keys(), earlier.has)
	if stepsToCreate(onlyTheirs) > w.UID-earlier.UID {
		// Too few uids lie between the two manifests for all these creations, so w isn't derived
		// from the earlier manifest.
		return nil
	}
	isNameTaken := func(theirs Key) bool { _, missing := earlier.Find(theirs.Name); return missing == nil }
	if w.UID == earlier.UID+1 && slices.ContainsFunc(onlyTheirs, isNameTaken) {
		// Dropping a name and creating it again usually takes two manifests. If the uid of w is
		// only one higher than the earlier uid, it is safer to assume that two independent writers
		// have each created the name. That counts as a conflict, which keeps the documents of both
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

// merged merges the servers' direct writes into the stored manifest.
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

// addCreations adds a reading's new entries to the merged manifest: those that the store neither
// has nor has dropped. If the reading's server is behind the latest direct write, it may still have
// entries that this write has dropped. Those entries are left out.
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

// applyEdits copies a reading's changed settings of stored entries into the merged manifest. It
// ignores settings that may be outdated: those that a later direct write may have replaced, and
// those of a server that may have missed an edit that a caller has asked us for.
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

// keepWithItsScope handles a collection k whose scope is missing from the merge. It either drops
// the collection too, or puts the scope back.
//
// The collection is dropped if the store has dropped the scope. It is also dropped if a direct
// write has dropped the scope and no server can have documents in the collection. Otherwise the
// scope is put back, so that no documents are lost without an operator's decision.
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

// dropEmptyScopes completes the drop of the scopes in m.droppedScopes: it removes each of them from
// the manifest next once next has no collection in that scope.
func (m merge) dropEmptyScopes(next Manifest) {
	for scope := range m.droppedScopes {
		if !slices.ContainsFunc(next.Keys(), func(k Key) bool { return k != scope && k.scope() == scope }) {
			delete(next.Entries, scope)
		}
	}
}
