package healing

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides when a node gets its vbuckets back. There are two ways:
//
//   - A return is for a node that was failed over automatically. The node is added back, and a
//     rebalance gives it its share of the vbuckets again.
//   - A failback is for a node that is still in its chains, but has lost actives to their replicas.
//     Either its engine has restarted before it was failed over, and the janitor has promoted
//     replicas that were ahead. Or a handover has ended without a failover.

// addsBack reports whether nodes are added back automatically.
func addsBack(s cluster.AutoFailoverSettings) bool {
	return s.Mode == cluster.AutoFailoverOn && s.AddBackAfter > 0
}

// isHealthy reports whether a node is fit to take data: it is not down, stopping, full or flapping.
// A node that only lacks memory for some buckets still counts as healthy, because the other buckets
// aren't affected.
func (n node) isHealthy() bool {
	return n.up() && n.Connected && !n.isStopping() && (n.Problem == "" || (n.Problem == cluster.NodeFull && n.FullBuckets != ""))
}

// fitAt returns when a node will have been healthy for long enough to get its vbuckets back, or
// zero if it is unhealthy. The argument earlier counts the node's earlier failovers or crashes.
// Each of them doubles the delay.
func (f *facts) fitAt(name string, earlier int) time.Time {
	if since, isHealthy := f.HealthySince[name]; isHealthy {
		return since.Add(doubled(f.Settings.AddBackAfter.Duration(), earlier, 24*time.Hour))
	}
	return time.Time{}
}

// plannedReturn is the status of a pending return, and its running or next step, if any.
type plannedReturn struct {
	cluster.Return
	step *step
}

// planReturns sets d.returns. It runs before any step is offered, because other steps have to know
// about the returns. For example, a rebuild waits for a node that is about to return.
func (d *decision) planReturns() {
	for _, p := range d.Returns {
		if s := d.memory.running[returnStep]; s != nil && slices.Contains(s.nodes, p.Node) {
			d.returns = append(d.returns, plannedReturn{cluster.Return{Node: p.Node, Running: true}, s})
		} else if addsBack(d.Settings) {
			d.returns = append(d.returns, d.planReturn(p))
		}
	}
}

func (d *decision) planReturn(p catalog.PendingReturn) plannedReturn {
	r := plannedReturn{Return: cluster.Return{Node: p.Node, At: d.fitAt(p.Node, p.Earlier)}}
	if p.Planned {
		r.At = d.HealthySince[p.Node]
	}
	pending := except(d.Buckets, p.Without)
	_, damage := unobstructed(pending, func(doc store.BucketDoc) error { return d.damageIn(p, doc) })
	_, err := unobstructed(pending, func(doc store.BucketDoc) error { return d.rejoinObstacle(p, doc) })
	switch n := d.member(p.Node); {
	case damage != nil:
		r.Manual = true
		err = damage
	case n.State != cluster.NodeUp, n.isStopping():
		err = nil
	case n.Problem == cluster.NodeNotPersisting && d.State != cluster.FailingOver && len(catalog.InChains(d.Buckets, []string{p.Node})) > 0:
		// The node isn't writing to its disk, and is still in some buckets. Its latest changes to
		// those buckets are only in memory, so a restart would lose them. An operator therefore has
		// to move those buckets' vbuckets away first.
		r.Manual, err = true, errors.New(n.Reason)
	case !n.isHealthy():
		err = errors.New(cmp.Or(n.Reason, "its agent does not answer"))
	case err == nil:
		r.step = d.memory.nextAttempt(subject{returnStep, p.Node}, func(failed round) *step { return d.returnOf(p, failed.buckets) })
		r.At = latest(r.At, d.memory.retryAt(r.step))
		err = d.obstacle(r.step)
		if !r.step.skipsFailed {
			err = cmp.Or(err, d.memory.failures[r.step.subject()].cause)
		}
	}
	if err != nil {
		r.Obstacle = err.Error()
	}
	return r
}

// returnOf returns the next step that gives a failed-over node its vbuckets back. The step leaves
// out the buckets in the argument failed. The result is nil if those were the only buckets left.
//
// The node's failover may have skipped some buckets, so that the node never left them. They only
// need a rebalance if replicas were promoted when the node restarted, so the step handles them
// last.
func (f *facts) returnOf(p catalog.PendingReturn, failed []string) *step {
	free, _ := unobstructed(except(f.Buckets, failed), func(doc store.BucketDoc) error { return f.rejoinObstacle(p, doc) })
	buckets := namesOf(except(free, p.Without))
	if buckets == nil && failed != nil {
		return nil
	}
	for _, doc := range named(free, p.Without) {
		if catalog.Needs(doc, p.Node) {
			buckets = append(buckets, doc.Name)
		}
	}
	// Other nodes may have been added back already, and may still have diverged copies. A rebalance
	// is refused while an active member has such copies, unless it may discard them. So the step
	// includes those nodes too, if they are healthy.
	nodes := lists.Union([]string{p.Node}, lists.Intersect(f.addedBackNodes(), f.names(node.isHealthy)))
	interrupts := !p.AwaitsRebuild && f.lacksReplicas(buckets)
	return &step{kind: returnStep, nodes: nodes, order: f.returnOrder(nodes, buckets), interrupts: interrupts}
}

// offerReturns offers the steps that add failed-over nodes back and give them their vbuckets, as
// far as those steps are due. If the argument restoreReplicas is true, it only offers the steps for
// buckets that lack replicas. Otherwise it offers the remaining steps, which only restore the
// placement and are less urgent.
func (d *decision) offerReturns(restoreReplicas bool) {
	for i, r := range d.returns {
		isDue := r.step != nil && !r.Running && !d.At.Before(r.At)
		if isDue && d.lacksReplicas(r.step.order.Buckets) == restoreReplicas && d.offer(r.step) {
			d.returns[i].Return = cluster.Return{Node: r.Node, Running: true}
		}
	}
}

func (f *facts) lacksReplicas(buckets []string) bool {
	return slices.ContainsFunc(named(f.Buckets, buckets), planner.LacksReplicas)
}

// abandonsReturn reports whether to cancel a running [returnStep] before it has started its
// rebalance. In that phase the step saves the returning node's diverged changes, which blocks
// failovers and the janitor. So it is cancelled if another node becomes unhealthy, if a maintenance
// window opens, or if it is in the way of a node that is about to stop.
func (d *decision) abandonsReturn() bool {
	s := d.memory.running[returnStep]
	return s != nil && (d.Maintenance || d.stopsHealing ||
		len(lists.Exclude(d.unhealthyNodes(d.Buckets...), s.basis.unhealthyNodes(s.basis.Buckets...)...)) > 0)
}

// rejoinObstacle returns why a healthy node can't get its vbuckets of a bucket back yet, or nil.
func (f *facts) rejoinObstacle(p catalog.PendingReturn, doc store.BucketDoc) error {
	if n := f.member(p.Node); n.IsFullFor(doc.Name) {
		return errors.New(n.Reason)
	}
	return cmp.Or(f.damageIn(p, doc), f.bucketObstacle(doc))
}

// returnOrder returns the order for the rebalance that moves the vbuckets of the given buckets back
// to the given nodes. A node's diverged copies may only be discarded in the buckets that it
// rejoins.
func (f *facts) returnOrder(nodes, buckets []string) rebalancer.Order {
	order := rebalancer.Return.Order("to restore the placement", buckets)
	order.Returning, order.Leaving = map[string][]string{}, map[string][]string{}
	for _, doc := range named(f.Buckets, buckets) {
		order.Returning[doc.Name] = lists.Keep(nodes, func(name string) bool {
			p := f.Return(name)
			return !slices.Contains(p.Without, doc.Name) && f.rejoinObstacle(p, doc) == nil
		})
		order.Leaving[doc.Name] = f.Leaving.From(doc.Name, lists.Union(doc.Servers, order.Returning[doc.Name]))
		order.Keep = lists.Union(order.Keep, lists.Exclude(lists.Union(doc.Servers, nodes), order.Leaving[doc.Name]...))
	}
	return order
}

// isObsolete reports whether a failback is no longer wanted, or has nothing left to move. A
// handover stores its failbacks before it moves any active. So the failback of a stopping node is
// kept even if it has nothing to move yet.
func (f *facts) isObsolete(p catalog.Failback) bool {
	docs := named(f.Buckets, []string{p.Bucket})
	return !addsBack(f.Settings) || slices.Contains(f.Leaving.Nodes, p.Node) || len(docs) == 0 ||
		(!f.member(p.Node).isStopping() && !mayOwe(docs[0], p))
}

// mayOwe reports whether the failback p may still have actives to give back to its node. That is so
// if the map shows such an active on another node. It is also so if one of p's vbuckets was being
// moved: if the move was interrupted, the takeover may have happened, and the map will only show
// that after the next repair.
func mayOwe(doc store.BucketDoc, p catalog.Failback) bool {
	wasMoving := func(vb uint16) bool {
		return int(vb) < len(doc.Target) && doc.Target[vb].Active() != doc.Map[vb].Active()
	}
	return slices.ContainsFunc(p.VBuckets, wasMoving) || len(vbmap.Diff(doc.Map, planner.FailbackTarget(doc, p))) > 0
}

func (d *decision) offerFailback() {
	s := d.memory.nextAttempt(subject{kind: failbackStep}, func(failed round) *step {
		order := rebalancer.Failback.Order("to give a restarted node its actives back", nil)
		for _, p := range d.Failbacks {
			if !slices.Contains(failed.buckets, p.Bucket) && d.isDue(p) {
				order.Failbacks = append(order.Failbacks, p)
				order.Buckets = lists.Union(order.Buckets, []string{p.Bucket})
			}
		}
		if order.Failbacks == nil {
			return nil
		}
		return &step{kind: failbackStep, order: order}
	})
	if s != nil && len(d.memory.running) == 0 {
		d.offer(s)
	}
}

func (f *facts) isDue(p catalog.Failback) bool {
	switch at := f.fitAt(p.Node, f.CrashesOf(p.Node)-1); {
	case at.IsZero(), f.At.Before(at), f.isObsolete(p), f.member(p.Node).IsFullFor(p.Bucket):
		return false
	case slices.Contains(f.FailedOver, p.Node), !slices.Contains(f.InSync, p.Bucket), slices.Contains(f.Conflicts, p.Bucket):
		return false
	}
	return f.bucketObstacle(named(f.Buckets, []string{p.Bucket})[0]) == nil
}
