package insync

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// An engine that can't write to its disk during warm-up refuses to admit clients for that whole
// incarnation, even once the disk has room again. Such an incarnation has acknowledged no write and
// has had no stream. So its replicas miss nothing, however long the incarnation runs, and ending it
// loses nothing.

// AdmissionRefused undoes [Tracker.Admitting], because the node's incarnation can never be
// admitted.
func (t *Tracker) AdmissionRefused(name string) {
	id := t.incarnations[name].ID
	t.incarnations[name], t.dirty = incarnation{ID: id, Refused: id}, true
}

// HasRefused reports whether a node's last known incarnation has refused admission.
func (t *Tracker) HasRefused(name string) bool {
	last := t.incarnations[name]
	return last.Refused != "" && last.Refused == last.ID
}

// RefusedIncarnations returns the ID of the last incarnation that has refused admission, for each
// node that hasn't been admitted since.
func (t *Tracker) RefusedIncarnations() map[string]string {
	ids := map[string]string{}
	for name, last := range t.incarnations {
		if last.Refused != "" {
			ids[name] = last.Refused
		}
	}
	return ids
}

// Refusing returns those of nodes that have refused admission, and haven't been admitted since.
func (t *Tracker) Refusing(nodes []string) []string {
	return lists.Keep(nodes, func(name string) bool { return t.incarnations[name].Refused != "" })
}

// WithoutRefusing drops the replicas on refusing nodes from a topology if the others are no
// majority. The active then rejects durable writes, instead of letting them wait in vain.
func WithoutRefusing(topology vbmap.Chain, refusing []string) vbmap.Chain {
	if without := Topology(topology, func(node string) bool { return slices.Contains(refusing, node) }); !Durable(without) {
		return without
	}
	return topology
}

// ForgetRefusal clears the record that a node has refused admission. Call it once the node has been
// admitted, or has left the bucket and ended its incarnation.
func (t *Tracker) ForgetRefusal(name string) {
	if last := t.incarnations[name]; last.Refused != "" {
		last.Refused = ""
		t.incarnations[name], t.dirty = last, true
	}
}

// isShutSinceRefusal reports whether a node has provably admitted no clients since it refused
// admission.
func (t *Tracker) isShutSinceRefusal(name string) bool {
	return t.incarnations[name].Refused != "" && t.wasNeverAdmitted(name)
}
