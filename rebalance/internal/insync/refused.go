package insync

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// If an engine can't write to its disk during a bucket's warm-up, it refuses the command to enable
// client traffic. It keeps refusing until it loads the bucket again, even once the disk has room.
// This file tracks such refusals.
//
// Since it loaded the bucket, a refusing engine has had no streams, and has never been opened to
// clients. So it has no new writes to replicate, and unloading the bucket loses nothing.

// AdmissionRefused records that the manager told a node's engine to let clients into the bucket,
// and that the engine refused. It will keep refusing until it loads the bucket again. So the node
// can't have served clients, and the earlier call of [Tracker.Admitting] is undone.
func (t *Tracker) AdmissionRefused(name string) {
	id := t.incarnations[name].ID
	t.incarnations[name], t.dirty = incarnation{ID: id, Refused: id}, true
}

// HasRefused reports whether a node's engine has refused the command to enable client traffic. Such
// a refusal lasts until the engine loads the bucket again, so the result is false once the tracker
// has seen a reload.
func (t *Tracker) HasRefused(name string) bool {
	last := t.incarnations[name]
	return last.Refused != "" && last.Refused == last.ID
}

// RefusedIncarnations returns the nodes whose engines have refused the command to let clients into
// the bucket, and haven't let any in since. It maps each node to the ID of the last [incarnation]
// of the bucket that refused.
func (t *Tracker) RefusedIncarnations() map[string]string {
	ids := map[string]string{}
	for name, last := range t.incarnations {
		if last.Refused != "" {
			ids[name] = last.Refused
		}
	}
	return ids
}

// Refusing returns those of the given nodes whose engines have refused the command to enable client
// traffic, and haven't served clients since.
func (t *Tracker) Refusing(nodes []string) []string {
	return lists.Keep(nodes, func(name string) bool { return t.incarnations[name].Refused != "" })
}

// WithoutRefusing adapts a topology to the given nodes, whose engines refuse to enable client
// traffic. The manager opens no streams to such nodes, so their replicas can't confirm durable
// writes.
//
// If the other copies are a majority, the topology is returned unchanged. Otherwise the result has
// empty slots in place of those replicas. The active then sees that no majority is possible, and
// rejects durable writes at once instead of letting them time out.
func WithoutRefusing(topology vbmap.Chain, refusing []string) vbmap.Chain {
	if without := Topology(topology, func(node string) bool { return slices.Contains(refusing, node) }); !Durable(without) {
		return without
	}
	return topology
}

// ForgetRefusal undoes the record that [Tracker.AdmissionRefused] has made for a node. Call it once
// the node lets clients in again, or once it is no longer one of the bucket's servers and has
// unloaded the bucket.
func (t *Tracker) ForgetRefusal(name string) {
	if last := t.incarnations[name]; last.Refused != "" {
		last.Refused = ""
		t.incarnations[name], t.dirty = last, true
	}
}

// isShutSinceRefusal reports whether a node has certainly served no clients since its engine
// refused to enable client traffic. Unlike [Tracker.HasRefused], it can remain true after the
// engine has restarted.
func (t *Tracker) isShutSinceRefusal(name string) bool {
	return t.incarnations[name].Refused != "" && t.wasNeverAdmitted(name)
}
