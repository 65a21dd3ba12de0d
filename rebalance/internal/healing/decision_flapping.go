package healing

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file decides what happens to a node that keeps going down, each time too briefly for a
// failover. A [flapStep] moves its actives away while it is up, which loses no write and takes no
// copy away. The node gets them back with a failback.
//
// The health checks say that a node is flapping, but not whose fault that is. If the leader's own
// link is bad, or the whole network is, moving actives would only add to the trouble. So [flaps]
// counts the outages that were the node's own.

// quietGap is how long a node that is up may send nothing before its network is in doubt. The
// health checks ask every second.
const quietGap = 2500 * time.Millisecond

// flaps remembers the recent outages of the nodes. The zero value has seen none.
type flaps struct {
	// disturbed is the last time at which the trouble wasn't confined to a minority of the nodes.
	disturbed time.Time
	nodes     map[string]nodeFlaps
}

type nodeFlaps struct {
	// since is when the current outage began. It is zero if the node is up.
	since time.Time
	// isConfirmed means that the current outage wasn't only seen by the leader. isPlanned means
	// that the engine was stopped on purpose.
	isConfirmed, isPlanned bool
	// own has the beginnings of the latest outages that are over, and were the node's own fault.
	own []time.Time
}

// observe processes the next snapshot, and sets its field Flapping.
func (fl *flaps) observe(f *facts) {
	if f.isDisturbed() {
		fl.disturbed = f.At
	}
	nodes := map[string]nodeFlaps{}
	f.Flapping = nil
	for _, n := range f.Nodes {
		seen := fl.nodes[n.Name]
		switch {
		case n.Gone() || n.Starting():
			if seen.since.IsZero() {
				seen.since = n.Since
			}
			seen.isConfirmed = seen.isConfirmed || n.isDown()
			seen.isPlanned = seen.isPlanned || n.WasShutDown || n.isStopping()
		case n.State == cluster.NodeUp:
			if seen.isConfirmed && !seen.isPlanned && fl.disturbed.Before(seen.since) {
				seen.own = append(seen.own[max(len(seen.own)+1-health.FlapOutages, 0):], seen.since)
			}
			seen = nodeFlaps{own: seen.own}
		}
		if !n.IsFlapping {
			seen.own = slices.DeleteFunc(seen.own, func(at time.Time) bool { return f.At.Sub(at) > health.FlapWindow })
		} else if len(seen.own) == health.FlapOutages {
			f.Flapping = append(f.Flapping, n.Name)
		}
		nodes[n.Name] = seen
	}
	fl.nodes = nodes
}

// isDisturbed reports whether most nodes are down, or the leader can't hear a majority of them. A
// short fault of the network may only outlast the health checks' timeout for one node, so a node
// that has merely been quiet counts as unheard.
func (f *facts) isDisturbed() bool {
	heard := f.names(func(n node) bool {
		return (n.State == cluster.NodeUp && f.At.Sub(n.Heard) < quietGap) || (n.State == cluster.NodeDown && !n.Silent())
	})
	return 2*len(heard) <= len(f.Nodes) || !f.hasMajority()
}

// offerFlapHandover proposes to move the actives off a node that is flapping. That needs the
// settings for a failback, or the node would never get them back. Nothing moves if most nodes are
// flapping, because they probably share the cause.
func (d *decision) offerFlapHandover() {
	if !addsBack(d.Settings) || 2*len(d.Flapping) > len(d.Nodes) {
		return
	}
	for _, name := range lists.Exclude(d.Flapping, d.FailedOver...) {
		d.offerEvacuation(flapStep, name, "because "+name+" keeps going down")
	}
}
