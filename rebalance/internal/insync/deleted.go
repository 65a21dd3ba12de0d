package insync

import (
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A repair deletes a restarted active that has diverged, and rebuilds it as a replica. But the
// engine confirms the deletion before it has removed the file, so another crash can bring the old
// copy back. It would then look like a former active with writes that must be kept, or like a
// replica that can resume its stream.
//
// So the tracker remembers such a copy until its successor is on disk. If the old copy returns, it
// is unadmitted again, and the next repair replaces it under the same rules as the first.

// deletedCopy describes an unadmitted copy whose file may have survived its deletion.
type deletedCopy struct {
	// Loaded is the copy's entry in [facts].unadmitted, and UUID is its newest failover UUID.
	Loaded uint64 `json:"loaded"`
	UUID   uint64 `json:"uuid"`
}

// Deleting must be called before a repair deletes a copy, with the copy's newest failover UUID.
func (t *Tracker) Deleting(key Key, uuid uint64) {
	if loaded, ok := t.unadmitted[key]; ok {
		t.deleted[key], t.dirty = deletedCopy{Loaded: loaded, UUID: uuid}, true
	}
}

// noteUndeleted makes the deleted copies that a restarted node has loaded unadmitted again.
func (t *Tracker) noteUndeleted(p *poll, name string) {
	for key, old := range t.deleted {
		if key.Node != name {
			continue
		}
		// Only an active gets a new UUID in a crash. The successor is a replica, unless a failover
		// or a move may have promoted it.
		now := p.copy(key.VB, name)
		mayBePromoted := p.Map[key.VB].Active() == name || (p.Target != nil && p.Target[key.VB].Active() == name)
		isOld := now.UUID == old.UUID
		if now.State == mcbp.VBucketActive {
			isOld = !mayBePromoted
		}
		if isOld {
			t.unadmitted[key], t.dirty = old.Loaded, true
		}
	}
}

// pruneDeleted forgets the deleted copies that can't return to their chains.
func (t *Tracker) pruneDeleted(p *poll) {
	for key := range t.deleted {
		_, isStillOld := t.unadmitted[key]
		isReplaced := !isStillOld && p.copy(key.VB, key.Node).Persisted > 0
		if isReplaced || !p.Map[key.VB].Contains(key.Node) {
			delete(t.deleted, key)
			t.dirty = true
		}
	}
}
