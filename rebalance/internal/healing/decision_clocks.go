package healing

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// offerClockHandover proposes to move the actives off a node whose clock is wrong, because they may
// expire documents too early. The node keeps its copies as replicas, which expire nothing.
//
// Unlike the other automatic steps, this one doesn't depend on the settings for automatic failover.
// It loses no write, and without it documents are lost.
func (d *decision) offerClockHandover() {
	for _, name := range d.names(func(n node) bool { return n.WrongClock != 0 && !slices.Contains(d.FailedOver, n.Name) }) {
		s := d.memory.nextAttempt(subject{clockStep, name}, func(failed round) *step {
			order := rebalancer.Handover.Order("because the clock of "+name+" is wrong", nil)
			for _, doc := range except(d.Buckets, failed.buckets) {
				if swaps := d.successors(name, doc); swaps != nil && d.bucketObstacle(doc) == nil {
					order.Buckets, order.Failbacks = append(order.Buckets, doc.Name), append(order.Failbacks, swaps...)
				}
			}
			if order.Buckets == nil {
				return nil
			}
			return &step{kind: clockStep, nodes: []string{name}, order: order, interrupts: true}
		})
		if s != nil {
			d.offer(s)
		}
	}
}
