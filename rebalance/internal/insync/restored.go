package insync

// AfterRestore must be called if the tracker was loaded from an outdated store, such as a restored
// backup. It discards what may have become false since the backup was made:
//   - Purge seqnos become unknown, because new copies may have been built.
//   - Nodes that were down no longer count as down. They may have come back and served clients, so
//     the replicas of their actives may have fallen behind.
//   - Restarted nodes that were still closed to clients are assumed to have served them. Their
//     [incarnation] IDs are forgotten too. If such a node is in fact still closed, the next poll
//     sees a fresh restart, and again records the seqnos that its actives had on disk.
//
// Everything else is verified again anyway, as after any period without a manager. Replicas need
// fresh proof that they have kept up, and an unknown incarnation counts as a crash unless its files
// prove a clean stop. If an operator adopts the bucket, it gets a new epoch, which makes
// [Tracker.CheckEpoch] assume that every replica may count towards durable writes.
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
