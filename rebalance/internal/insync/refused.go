package insync

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// If an engine can't write to its disk during a bucket's warm-up, it refuses the command to admit
// clients. It keeps refusing for the whole incarnation, even once the disk has room again. This
// package then says that the incarnation has refused admission.
//
// Such an incarnation has acknowledged no write, and has had no stream. So the replicas of its
// actives miss nothing, however long the incarnation runs, and ending the incarnation loses
// nothing.

// AdmissionRefused records that the manager told a node's engine to let clients into the bucket,
// and that the engine refused. It will keep refusing until it loads the bucket again. So the node
// can't have served clients, and the earlier call of [Tracker.Admitting] is undone.
func (t *Tracker) AdmissionRefused(name string) {
	id := t.incarnations[name].ID
	t.incarnations[name], t.dirty = incarnation{ID: id, Refused: id}, true
}

// HasRefused reports whether a node's engine has refused the command to let clients in, and isn't
// known to have loaded the bucket again since.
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

// Refusing returns those of the given nodes that have refused admission, and haven't been admitted
// since.
func (t *Tracker) Refusing(nodes []string) []string {
	return lists.Keep(nodes, func(name string) bool { return t.incarnations[name].Refused != "" })
}

// WithoutRefusing adapts a topology to nodes whose engines refuse the command to admit clients. The
// argument refusing lists those nodes. Their replicas get no streams, and so can't confirm durable
// writes.
//
// If the other copies are a majority, that does no harm, and the topology is returned unchanged.
// Otherwise the result leaves those replicas out, so that the active rejects durable writes at
// once, instead of letting them wait in vain.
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

// isShutSinceRefusal reports whether a node's engine has refused the command to let clients in, and
// is certain not to have let any in since, even after a restart.
func (t *Tracker) isShutSinceRefusal(name string) bool {
	return t.incarnations[name].Refused != "" && t.wasNeverAdmitted(name)
}
