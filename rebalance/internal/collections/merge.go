package collections

import (
	"cmp"
	"maps"
	"slices"
)

// This file merges the direct writes that the servers have taken into the stored manifest. It only
// has the manifests as they are now, so it must work out from them and from the record who has
// created or dropped an entry, and who is merely behind.

// merge is the stored manifest together with the servers' direct writes. It may have conflicts.
type merge struct {
	Manifest

	// droppedScopes are the scopes that servers have dropped directly, with the names of those
	// servers, although the manifest has a collection in them that the writer didn't know. Such a
	// scope stays in the manifest, but may not be sent, until that collection is dropped too.
	droppedScopes map[Key][]string
	// direct is what the record must say about direct writes once it has this manifest.
	direct uidRange
}

// reading is a manifest that a server or one of its copies has, unless that is only an earlier
// manifest of ours.
type reading struct {
	Manifest

	server string
	// baseline is the uid from which the manifest has departed: usually the server's baseline.
	baseline uint64
	// isDetailed is false for the manifest of a copy if its server has one that is as new. Copies
	// don't report all settings, so the server's manifest is the better evidence.
	isDetailed bool
}

// isLeftByOlderRelease reports whether the manifest differs from ours without having a higher uid.
// Nothing shows then who has dropped or edited an entry, so only its additional entries count.
func (r reading) isLeftByOlderRelease() bool { return r.UID == r.baseline }

func (r reading) showsOnlyCreations() bool { return r.isLeftByOlderRelease() || !r.isDetailed }

// readings returns the manifests that may have direct writes, in the order of their uids.
func (f facts) readings() (all []reading) {
	add := func(server string, m Manifest, isDetailed bool) {
		baseline := f.record.baseline(server)
		if m.UID < baseline && f.record.clashesWith(m) {
			baseline = m.UID // the copies have refused all later manifests
		}
		if m.UID >= baseline && m.UID > 0 { // otherwise the engine has restarted, or has never had a change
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

	// baseline is the uid of our manifest that its writers began with. They may have made any uid
	// between that one and its own.
	baseline uint64
}

// latestDirectWrite returns the highest of the servers' manifests if the store doesn't know it. If
// several have that uid, it has the entries of all. Otherwise it returns the last direct write that
// the store has merged, as far as the record still tells.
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

// mayFollow reports whether the writers may have had a manifest with this uid before their own.
func (w directWrite) mayFollow(uid uint64) bool { return w.baseline < uid && uid < w.UID }

// droppedFrom returns the entries of an earlier manifest that the writers have dropped.
//
// IDs only rise, and a dropped entry never returns. So if the writers have an entry that the other
// manifest lacks, they have gone their own way at that ID, and can't have known the other
// manifest's entries from there on. This includes every ID that has two names.
func (w directWrite) droppedFrom(earlier Manifest) []Key {
	if !w.mayFollow(earlier.UID) {
		return nil
	}
	onlyTheirs := slices.DeleteFunc(w.Keys(), earlier.has)
	if stepsToCreate(onlyTheirs) > w.UID-earlier.UID {
		return nil // they must have begun before the other manifest was made
	}
	return slices.DeleteFunc(earlier.Keys(), func(k Key) bool {
		isAsOld := func(theirs Key) bool { return theirs.IsScope() == k.IsScope() && theirs.ID <= k.ID }
		return w.has(k) || slices.ContainsFunc(onlyTheirs, isAsOld)
	})
}

// stepsToCreate returns how many manifests it took at least to create some entries. One manifest
// may create many collections, but it gives them consecutive IDs.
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
		if f.record.changed[k].isDirect { // no caller relies on it, so the higher uid decides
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

// addCreations adds the entries of a reading that the store has never had. A server that is behind
// the latest direct write may still have entries which that write has dropped, and those stay out.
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

// applyEdits takes over the settings that a reading has for stored entries, unless a later direct
// write has replaced them, or the server may have missed an edit that a caller has asked us for.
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

// provenDrops returns the stored entries that a server is known to have had and no longer has, each
// with those servers. Such an entry must go whatever the other servers have, because it can't be
// given back.
func (f facts) provenDrops(readings []reading) map[Key][]string {
	drops := map[Key][]string{}
	for _, v := range f.record.unshared { // the server may have fallen silent during the conflict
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

// keepWithItsScope makes sure that the merge has the scope of the entry k, or neither of them.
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

// dropEmptyScopes removes those of m.droppedScopes from next in which no collection is left.
func (m merge) dropEmptyScopes(next Manifest) {
	for scope := range m.droppedScopes {
		if !slices.ContainsFunc(next.Keys(), func(k Key) bool { return k != scope && k.scope() == scope }) {
			delete(next.Entries, scope)
		}
	}
}
