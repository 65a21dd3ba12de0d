package insync

// An engine that can't write to its disk during a warm-up refuses admission for that whole load,
// even once there is room. Such a load has acknowledged no store and has had no stream. So its
// replicas miss nothing however long it runs, and ending it loses nothing.

// AdmissionRefused takes back [Tracker.Admitting], because the node's load can never be admitted.
func (t *Tracker) AdmissionRefused(name string) {
	id := t.loads[name].ID
	t.loads[name], t.dirty = load{ID: id, Refused: id}, true
}

// HasRefused reports whether a node's last known load has refused admission.
func (t *Tracker) HasRefused(name string) bool {
	last := t.loads[name]
	return last.Refused != "" && last.Refused == last.ID
}

// RefusedLoads returns the ID of the last load that has refused admission, for each node that
// hasn't been admitted since.
func (t *Tracker) RefusedLoads() map[string]string {
	ids := map[string]string{}
	for name, last := range t.loads {
		if last.Refused != "" {
			ids[name] = last.Refused
		}
	}
	return ids
}

// ForgetRefusal is for a node that has been admitted, or has left the bucket and ended its load.
func (t *Tracker) ForgetRefusal(name string) {
	if last := t.loads[name]; last.Refused != "" {
		last.Refused = ""
		t.loads[name], t.dirty = last, true
	}
}

// isShutSinceRefusal reports whether a node has provably let no client in since it refused admission.
func (t *Tracker) isShutSinceRefusal(name string) bool {
	return t.loads[name].Refused != "" && t.neverAdmitted(name)
}
