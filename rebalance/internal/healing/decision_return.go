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
//   - A [returnStep] adds back a node that was failed over automatically, and rebalances.
//   - A [failbackStep] moves actives back to a node that now has their replicas. The node may have
//     lost writes in a crash, so that the janitor promoted other copies. Or its actives were moved
//     away for a planned stop or because of a fault, but it was never failed over.

// addsBack reports whether nodes are added back automatically.
func addsBack(s cluster.AutoFailoverSettings) bool {
	return s.Mode == cluster.AutoFailoverOn && s.AddBackAfter > 0
}

// isHealthy reports whether a node is fit to take data: it is not down, stopping, full or flapping,
// and its clock is right. A node that only lacks memory for some buckets still counts as healthy,
// because the other buckets aren't affected.
func (n node) isHealthy() bool {
	return n.up() && n.Connected && !n.isStopping() && n.WrongClock == 0 &&
		(n.Problem == "" || (n.Problem == cluster.NodeFull && n.FullBuckets != ""))
}

// fitAt returns when a node will have been healthy for long enough to get its vbuckets back, or the
// zero time if it is unhealthy. The second argument counts the node's previous failovers or
// crashes. Each of them doubles the required time.
func (f *facts) fitAt(name string, earlier int) time.Time {
	if since, isHealthy := f.HealthySince[name]; isHealthy {
		return since.Add(doubled(f.Settings.AddBackAfter.Duration(), earlier, 24*time.Hour))
	}
	return time.Time{}
}

// plannedReturn is the status of a node that is to get its vbuckets back automatically after a
// failover, with the running or next [step] towards that, if any.
type plannedReturn struct {
	cluster.Return
	step *step
}

// planReturns works out when and how each automatically failed-over node will be added back, and
// puts the results in d.returns. It must run before any step is proposed, because other steps
// depend on these plans. For example, there is no point in rebuilding replicas if their node is
// about to come back.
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
	r := plannedReturn{Node: p.Node, At: d.fitAt(p.Node, p.Earlier)}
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
		// The node isn't writing to its disk, and some maps still list it. Restarting it to cure
		// the problem would lose its latest changes, which are only in memory. So an operator has
		// to move its vbuckets away first.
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

// returnOf builds the next [step] that gives a failed-over node its vbuckets back. The second
// argument lists buckets to leave out, because an earlier attempt failed in them. The result is nil
// if only those buckets are left.
func (f *facts) returnOf(p catalog.PendingReturn, failed []string) *step {
	free, _ := unobstructed(except(f.Buckets, failed), func(doc store.BucketDoc) error { return f.rejoinObstacle(p, doc) })
	buckets := namesOf(except(free, p.Without))
	if buckets == nil && failed != nil {
		return nil
	}
	// The buckets in p.Without may have nothing to move, so do the others first.
	for _, doc := range named(free, p.Without) {
		if catalog.Needs(doc, p.Node) {
			buckets = append(buckets, doc.Name)
		}
	}
	// A rebalance refuses to run if a node has diverged copies that it isn't allowed to discard. So
	// extend that permission to the other healthy nodes that have been added back, but not yet
	// rebalanced in.
	nodes := lists.Union([]string{p.Node}, lists.Intersect(f.addedBackNodes(), f.names(node.isHealthy)))
	interrupts := !p.AwaitsRebuild && f.lacksReplicas(buckets)
	return &step{kind: returnStep, nodes: nodes, order: f.returnOrder(nodes, buckets), interrupts: interrupts}
}

// offerReturns proposes a step for each failed-over node that is due to be added back and given its
// vbuckets. The argument selects one of two priorities:
//
//   - If true, it proposes the urgent steps, which restore missing replicas.
//   - If false, it proposes the others, which only move vbuckets back to their original nodes.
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

// abandonsReturn reports whether to cancel the adding back of a failed-over node before its
// rebalance has started. That work can block failovers and the janitor, so it gives way if another
// node becomes unhealthy or is about to stop. A maintenance window cancels it too.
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

// returnOrder describes the rebalance that moves vbuckets back to the given nodes, in the given
// buckets. The rebalance may discard a node's old copies that have diverged from the actives, but
// only in the buckets that the node is rejoining.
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

// isObsolete reports whether a [catalog.Failback] can be dropped, because it is no longer wanted or
// has nothing left to move back.
//
// A stopping node's failback is recorded before its actives move away, so having nothing to move
// back doesn't yet make it obsolete. The same goes for a node that is flapping, whose clock is
// wrong, or whose disk is bad.
func (f *facts) isObsolete(p catalog.Failback) bool {
	docs, n := named(f.Buckets, []string{p.Bucket}), f.member(p.Node)
	isGivingUp := n.isStopping() || n.WrongClock != 0 || n.BadDisk || slices.Contains(f.Flapping, n.Name)
	return !addsBack(f.Settings) || slices.Contains(f.Leaving.Nodes, p.Node) || len(docs) == 0 || (!isGivingUp && !mayOwe(docs[0], p))
}

// mayOwe reports whether a [catalog.Failback] may still have actives to move back.
//
// Usually the map shows that. But a vbucket with an unfinished move counts too. If the move was
// interrupted after its takeover, the map won't show the new active until the next repair.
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
	doc, found := named(f.Buckets, []string{p.Bucket})[0], f.Findings[p.Bucket]
	// A failback runs only once, and would skip a replica that is about to be compared. An open
	// finding is no reason to wait, because it usually lasts until an operator acts.
	awaitsComparison := func(vb uint16) bool {
		return found[vb].HadSlowClock(p.Node) && !found[vb].IsOpen() && doc.Map[vb].Contains(p.Node)
	}
	return !slices.ContainsFunc(p.VBuckets, awaitsComparison) && f.bucketObstacle(doc) == nil
}
