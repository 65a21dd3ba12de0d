package healing

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// offerClockHandover proposes to move the actives off a node whose clock is wrong, because they may
// expire documents too early. The node keeps its copies as replicas, which expire nothing. They
// may store wrong expiries, though: see [findings.Bucket.Suspect].
//
// Unlike the other automatic steps, this one doesn't depend on the settings for automatic failover.
// It loses no write, and without it documents are lost.
func (d *decision) offerClockHandover() {
	for _, name := range d.names(func(n node) bool { return n.WrongClock != 0 && !slices.Contains(d.FailedOver, n.Name) }) {
		d.offerEvacuation(clockStep, name, "because the clock of "+name+" is wrong")
	}
}

// offerEvacuation proposes a step of the given kind that moves the actives off a node that keeps
// running: see [kind.evacuates].
func (d *decision) offerEvacuation(k kind, name, reason string) {
	s := d.memory.nextAttempt(subject{k, name}, func(failed round) *step {
		order := rebalancer.Handover.Order(reason, nil)
		for _, doc := range except(d.Buckets, failed.buckets) {
			obstacles := slices.Concat(d.unhealthyNodes(doc), d.incompleteFailovers(doc))
			if k == diskStep { // its bad disk makes the node unhealthy
				obstacles = lists.Exclude(obstacles, name)
			}
			var spared []string
			if k == flapStep { // or two flapping nodes would keep passing the same actives to each other
				spared = d.Flapping
			}
			if swaps := d.successors(name, doc, spared...); swaps != nil && len(obstacles) == 0 {
				order.Buckets, order.Failbacks = append(order.Buckets, doc.Name), append(order.Failbacks, swaps...)
			}
		}
		if order.Buckets == nil {
			return nil
		}
		return &step{kind: k, nodes: []string{name}, order: order, interrupts: true}
	})
	if s != nil {
		d.offer(s)
	}
}
