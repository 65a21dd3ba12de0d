package insync

// AfterRestore must be called if the tracker was loaded from an older copy of the store, such as a
// restored backup. It drops the facts that may have become false since that copy was made:
//   - The purge seqnos become unknown, because new copies may have been built since.
//   - No node counts as having been down. It may have come back and served clients since, so its
//     replicas may have fallen behind.
//   - A restarted node that wasn't serving clients yet is assumed to have served them since. The ID
//     of its [incarnation] is forgotten too. So if the node is in fact still waiting, the next poll
//     treats it as newly restarted, and again records the seqnos that its actives had in their
//     files.
//
// The other facts are checked again anyway, as after any time without a manager. A replica needs
// fresh proof that it has kept up, and an unknown incarnation counts as a crash unless its files
// prove a clean stop. If an operator adopts the bucket, it gets a new epoch. [Tracker.CheckEpoch]
// then assumes that every replica is in its active's topology again.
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
