package insync

// AfterRestore must be called if the tracker was loaded from an outdated store, such as a restored
// backup. It discards the facts that may have become false since the backup was made.
//
// The remaining facts are verified again anyway, as after any period without a manager.
func (t *Tracker) AfterRestore() {
	// Moves may have built new copies, which lack the tombstones that their sources had purged.
	t.DoubtPurges()
	// The successors of deleted copies may have become active.
	clear(t.deleted)
	// Nodes that were down may have come back and served clients.
	for name := range t.silent {
		t.silent[name], t.node(name).goneAtHandover = false, false
	}
	// Nodes that were still closed to clients at the time of the backup may have served clients
	// since. Forget what was recorded about their last restarts. If such a node is still closed,
	// the next poll treats it as newly restarted.
	for key := range t.unadmitted {
		if t.wasNeverAdmitted(key.Node) {
			delete(t.unadmitted, key)
		}
	}
	for name := range t.incarnations {
		if t.wasNeverAdmitted(name) {
			t.incarnations[name] = incarnation{Admitted: true}
		}
	}
	t.dirty = true
}
