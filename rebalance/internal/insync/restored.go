package insync

// AfterRestore drops the facts that may be false if they are from an older copy of the store:
//
//   - A purge seqno may be too low, because copies may have been built since.
//   - A node that was down may have served clients since, so its replicas may have fallen behind.
//   - An incarnation that was waiting for admission may have been admitted. Its ID is forgotten
//     too, so that the next poll records its unadmitted copies again if it is still waiting.
//
// The other facts are checked again as after any time without a manager. A replica needs fresh
// proof that it has kept up, and an unknown incarnation counts as a crash unless its files prove a
// clean stop. An adoption's new epoch makes all excluded replicas voters: see [Tracker.CheckEpoch].
func (t *Tracker) AfterRestore() {
	t.DoubtPurges()
	for name := range t.silent {
		t.silent[name], t.node(name).goneAtHandover = false, false
	}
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
