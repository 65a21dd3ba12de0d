package healing

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides where a node's actives move before its engine stops, and in which buckets the
// node can then be failed over.

// handoverOrder returns the order for the rebalance that moves a node's actives to their replicas.
// The order lists no buckets if no active can be moved.
func (f *facts) handoverOrder(name string) rebalancer.Order {
	order := rebalancer.Handover.Order("because "+name+" is stopping", nil)
	for _, doc := range f.Buckets {
		if swaps := f.successors(name, doc); swaps != nil && f.handoverObstacle(name, doc) == nil {
			order.Buckets = append(order.Buckets, doc.Name)
			order.Failbacks = append(order.Failbacks, swaps...)
		}
	}
	// The rebalance handles the buckets one at a time, and must finish before the node's deadline.
	// Put the buckets whose replicas are in sync first, so that a wait for a lagging replica can't
	// use up their time.
	order.Buckets = lists.Union(lists.Intersect(order.Buckets, f.InSync), order.Buckets)
	return order
}

// canLeave reports whether a node can be failed over in at least one of its buckets.
func (f *facts) canLeave(name string) bool {
	obstacles := f.leaveObstacles(name)
	return slices.ContainsFunc(f.bucketsOf(name), func(bucket string) bool { return obstacles[bucket] == nil })
}

// handoverObstacle returns why a node can't hand over a bucket, or nil. If it returns an error, the
// node keeps its actives, and stays in the bucket.
func (f *facts) handoverObstacle(name string, doc store.BucketDoc) error {
	losesMajority := func(c vbmap.Chain) bool { return c.Contains(name) && !insync.Majority(len(c.Members())-1, len(c)) }
	if unhealthy := lists.Exclude(f.unhealthyNodes(doc), name); len(unhealthy) > 0 {
		return notAllUp(unhealthy)
	}
	if slices.Contains(f.MinDurable, doc.Name) && slices.ContainsFunc(doc.Map, losesMajority) {
		return errors.New("too few copies would be left for its minimum durability")
	}
	return cmp.Or(f.otherCopies(doc, []string{name}, failover.Part{}), f.damage(doc))
}

// leaveObstacles returns why a node can't be failed over, for each bucket in which it has to stay.
func (f *facts) leaveObstacles(name string) map[string]error {
	obstacles := map[string]error{}
	for _, doc := range f.Buckets {
		if err := f.leaveObstacle(name, doc); err != nil {
			obstacles[doc.Name] = err
		}
	}
	return obstacles
}

// activesLeftError counts the actives that a node still has in a bucket.
type activesLeftError int

func (n activesLeftError) Error() string {
	return fmt.Sprintf("the moves have ended with %s left", printable.Count(int(n), "active"))
}

// leaveObstacle returns why a stopping node can't be removed from a bucket's map now, or nil. Its
// actives must move away first, or their latest writes could be lost. If that is the only obstacle,
// the error is an [activesLeftError].
func (f *facts) leaveObstacle(name string, doc store.BucketDoc) error {
	found := f.Findings[doc.Name]
	err := cmp.Or(f.handoverObstacle(name, doc), found.Refusal(doc, found.Needing(doc.Map, name)))
	if actives := len(activesOn(doc, name)); err == nil && actives > 0 {
		return activesLeftError(actives)
	}
	return err
}

func activesOn(doc store.BucketDoc, name string) (vbs []uint16) {
	for vb, chain := range doc.Map {
		if chain.Active() == name {
			vbs = append(vbs, uint16(vb))
		}
	}
	return vbs
}

// successors chooses, for each of a node's actives in a bucket, the replica that will take over
// from it. It spreads the actives evenly over the other nodes.
//
// A replica isn't eligible if its node is full or has a wrong clock, or if it is unreadable or may
// have wrong documents. Nor are the replicas on the spared nodes. Vbuckets with no eligible replica
// are left out of the result. A flapping node is only chosen if there is no other.
func (f *facts) successors(name string, doc store.BucketDoc, spared ...string) (swaps []catalog.Failback) {
	unfit := slices.Concat(f.names(func(n node) bool { return n.IsFullFor(doc.Name) || n.WrongClock != 0 }), spared, []string{name})
	shares := map[string][]uint16{}
	for _, vb := range activesOn(doc, name) {
		fit := lists.Keep(lists.Exclude(doc.Map[vb], unfit...), f.Findings[doc.Name][vb].IsFit)
		if stable := lists.Exclude(fit, f.Flapping...); len(stable) > 0 {
			fit = stable
		}
		if len(fit) > 0 {
			next := slices.MinFunc(fit, func(a, b string) int { return cmp.Compare(len(shares[a]), len(shares[b])) })
			shares[next] = append(shares[next], vb)
		}
	}
	for _, next := range slices.Sorted(maps.Keys(shares)) {
		swaps = append(swaps, catalog.Failback{Node: next, Bucket: doc.Name, VBuckets: shares[next]})
	}
	return swaps
}
