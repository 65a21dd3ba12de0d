package insync

// AfterRestore must be called if the record comes from an older copy of the store. It drops the
// facts that may have become false since that copy was made:
//
//   - A purge seqno may be too low, because copies may have been built since.
//   - A node that was down may have served clients since, so its replicas may have fallen behind.
//   - An incarnation that was waiting for admission may have been admitted. Its ID is forgotten
//     too. So if it is still waiting, the next poll takes it for a new incarnation, and records its
//     unadmitted copies again.
//
// The other facts are checked again anyway, as after any time without a manager. A replica needs
// fresh proof that it has kept up, and an unknown incarnation counts as a crash unless its files
// prove a clean stop. If the bucket is adopted, it gets a new epoch, which makes all excluded
// replicas voters again: see [Tracker.CheckEpoch].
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
