package autofailover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const (
	// longestDelay bounds the doubling of add_back_after.
	longestDelay = 24 * time.Hour
	// rebuildYields is how long a rebuild that is due waits for a node that is about to be added
	// back. That node only has to catch up, whereas a rebuild copies whole vbuckets.
	rebuildYields = time.Minute
)

// returnMachine decides when to add back nodes that were failed over automatically. Its timers
// restart with each new manager.
type returnMachine struct {
	seen  time.Time
	nodes map[string]*pendingReturn
	// running are the nodes of the attempt or rebalance that is in progress, if any. preparing
	// means that the attempt has no result yet.
	running   []string
	preparing bool
	// basis is the stored state at the start of the running attempt, and unhealthy lists the nodes
	// that were unhealthy at that time.
	basis     catalog.Healing
	unhealthy []string
	// buckets lists the buckets that the attempt covers. left maps each node to the buckets that it
	// has to rejoin later.
	buckets []string
	left    map[string][]string
	// statuses has the status of each pending return.
	statuses []cluster.Return
}

// pendingReturn is a node whose return is pending.
type pendingReturn struct {
	// failedOver is the time of the failover, and identifies it. healthySince is zero while the
	// node is unhealthy.
	failedOver, healthySince time.Time
	// failures counts the failed attempts, cause is the last error, and retry is the earliest time
	// for the next attempt.
	failures int
	cause    error
	retry    time.Time
	// postponed are the buckets in which an attempt has failed. They are tried after all others.
	postponed []string
}

// isHealthy reports whether a node is fit to take data: it is neither down, full nor flapping. A
// lack of memory doesn't count, because it only affects the bucket that has run out.
func (n node) isHealthy() bool {
	return n.up() && n.Connected && (n.Problem == "" || n.Problem == cluster.NodeFull && n.FullBuckets != "")
}

// addsBack reports whether nodes are added back automatically.
func addsBack(s cluster.AutoFailoverSettings) bool {
	return s.Mode == cluster.AutoFailoverOn && s.AddBackAfter > 0
}

// delayOf returns how long a node must be healthy before it is added back. The delay doubles with
// each earlier failover or crash.
func delayOf(s cluster.AutoFailoverSettings, earlier int) time.Duration {
	delay := s.AddBackAfter.Duration()
	for range earlier {
		delay = min(2*delay, longestDelay)
	}
	return delay
}

// observe processes the next snapshot, and updates m.statuses.
func (m *returnMachine) observe(f *facts) {
	known, suspended := m.nodes, f.At.Sub(m.seen) > suspendGap
	m.seen, m.nodes, m.statuses = f.At, map[string]*pendingReturn{}, nil
	if !addsBack(f.Settings) {
		return
	}
	for _, p := range f.Returns {
		r, n := known[p.Node], f.member(p.Node)
		if r == nil || !r.failedOver.Equal(p.Since) {
			r = &pendingReturn{failedOver: p.Since}
		}
		m.nodes[p.Node] = r
		next := cluster.Return{Node: p.Node, Running: slices.Contains(m.running, p.Node)}
		switch {
		case !n.isHealthy():
			r.healthySince = time.Time{}
		case r.healthySince.IsZero() || suspended:
			r.healthySince = f.At
		}
		switch {
		case next.Running:
		case n.isHealthy():
			next.At = latest(r.healthySince.Add(delayOf(f.Settings, p.Earlier)), r.retry)
			if err := cmp.Or(f.returnObstacle(p), r.cause); err != nil {
				next.Obstacle = err.Error()
			}
		case n.State == cluster.NodeUp:
			next.Obstacle = cmp.Or(n.Reason, "its agent does not answer")
		}
		if err := f.damage(p); err != nil && !next.Running {
			next.Obstacle, next.Manual = err.Error(), true
		}
		m.statuses = append(m.statuses, next)
	}
}

// start returns the node to add back now, or "". Call it after observe, unless a failover or
// rebuild is starting, and pass the attempt's result to handleAttempt.
func (m *returnMachine) start(f *facts) string {
	if m.running != nil || m.preparing {
		return ""
	}
	for i, next := range m.statuses {
		if next.At.IsZero() || f.At.Before(next.At) || f.returnObstacle(f.Returns[i]) != nil {
			continue
		}
		// Include the other nodes that have been added back, or the rebalance would be refused
		// because of their diverged copies.
		others := lists.Intersect(f.addedBackNodes(), f.names(node.isHealthy))
		m.running, m.preparing, m.basis = lists.Union([]string{next.Node}, others), true, f.Healing
		m.unhealthy = f.unhealthyNodes(f.Buckets...)
		m.chooseBuckets(f)
		m.statuses[i] = cluster.Return{Node: next.Node, Running: true}
		return next.Node
	}
	return ""
}

// chooseBuckets chooses the buckets of an attempt. Buckets that have waited for the node instead of
// failing it over come last: they only need a rebalance if replicas were promoted when the node
// restarted.
func (m *returnMachine) chooseBuckets(f *facts) {
	p, r := f.Return(m.running[0]), m.nodes[m.running[0]]
	free := slices.DeleteFunc(slices.Clone(f.Buckets), func(doc store.BucketDoc) bool { return f.rejoinObstacle(p, doc) != nil })
	if len(except(except(free, p.Without), r.postponed)) == 0 {
		r.postponed = lists.Intersect(r.postponed, p.Without)
	}
	free = except(free, r.postponed)
	m.buckets = namesOf(except(free, p.Without))
	for _, doc := range named(free, p.Without) {
		if catalog.Needs(doc, p.Node) {
			m.buckets = append(m.buckets, doc.Name)
		}
	}
	m.left = map[string][]string{}
	order := f.returnOrder(m.running, m.buckets)
	for _, name := range m.running {
		pending := namesOf(except(f.Buckets, f.Return(name).Without))
		m.left[name] = lists.Keep(pending, func(bucket string) bool { return !slices.Contains(order.Returning[bucket], name) })
	}
}

func namesOf(docs []store.BucketDoc) (names []string) {
	for _, doc := range docs {
		names = append(names, doc.Name)
	}
	return names
}

// shouldAbandon reports whether to cancel the running attempt, which blocks failovers and the
// janitor while it saves diverged changes.
func (m *returnMachine) shouldAbandon(f *facts) bool {
	return m.preparing && (f.Maintenance || len(lists.Exclude(f.unhealthyNodes(f.Buckets...), m.unhealthy...)) > 0)
}

// errPreempted ends an attempt without counting it as a failure: something more urgent has come up,
// or an operator has intervened.
var errPreempted = errors.New("the add-back was preempted")

// handleAttempt records the result of an attempt. After a success, the rebalance has started, and
// may even have ended.
func (m *returnMachine) handleAttempt(err error, now time.Time) {
	switch m.preparing = false; {
	case errors.Is(err, errPreempted):
		m.running = nil
	case err != nil:
		m.handleFailure(err, now)
	}
}

// handleRebalanceEnd records the end of the add-back rebalance, and returns the nodes
// that it was for.
func (m *returnMachine) handleRebalanceEnd(r *cluster.Report) (nodes []string) {
	nodes = m.running
	if r.Outcome == cluster.Failed && !hasYielded(r) {
		m.handleFailure(r.Err, r.Ended)
	}
	m.running = nil
	return nodes
}

// handleFailure schedules a retry for the nodes of the attempt, with the same backoff as a rebuild.
// If a single bucket caused the failure, the other buckets continue without a delay.
func (m *returnMachine) handleFailure(err error, now time.Time) {
	bucket := failedBucket(err)
	for _, name := range m.running {
		r := m.nodes[name]
		if r == nil {
			continue
		}
		isNew := slices.Contains(m.buckets, bucket) && !slices.Contains(r.postponed, bucket)
		if isNew {
			r.postponed = append(r.postponed, bucket)
		}
		if !isNew || len(lists.Exclude(m.buckets, lists.Union(r.postponed, m.basis.Return(name).Without)...)) == 0 {
			r.cause, r.retry = err, now.Add(firstRetry<<min(r.failures, retryDoublings))
			r.failures++
		}
	}
	m.running = nil
}

// holdsRebuild returns why a rebuild that is due should wait, or nil.
func (m *returnMachine) holdsRebuild(f *facts) error {
	limit := f.Dates.rebuildAt(f.Settings, f.Rebuild).Add(rebuildYields)
	for _, next := range m.statuses {
		if f.member(next.Node).Loading && f.At.After(limit) { // a warm-up may take hours
			continue
		}
		if next.Running || next.Obstacle == "" && !next.At.IsZero() && !next.At.After(limit) {
			return fmt.Errorf("%s is back, and adding it back is faster than rebuilding its replicas", next.Node)
		}
	}
	return nil
}

// member returns an active or a failed-over member.
func (f *facts) member(name string) node {
	all := slices.Concat(f.Nodes, f.Away)
	if i := slices.IndexFunc(all, func(n node) bool { return n.Name == name }); i >= 0 {
		return all[i]
	}
	return node{}
}

// addedBackNodes returns the nodes that were added back automatically, but not rebalanced in yet.
// They still count towards max_nodes.
func (f *facts) addedBackNodes() []string {
	return lists.Exclude(f.names(func(n node) bool { return f.Expects(n.Name) }), f.FailedOver...)
}

// damage returns an error if the node's return needs an operator in every bucket that the node has
// yet to rejoin.
func (f *facts) damage(p catalog.PendingReturn) error {
	_, err := unobstructed(except(f.Buckets, p.Without), func(doc store.BucketDoc) error { return f.damageIn(p, doc) })
	return err
}

// damageIn returns why a node's return to a bucket needs an operator, or nil.
func (f *facts) damageIn(p catalog.PendingReturn, doc store.BucketDoc) error {
	mayHave := func(loss cluster.PossibleLoss) bool { return f.mayHaveWrites(p, loss) }
	hasOldCopies := !slices.Contains(p.Without, doc.Name) && !slices.Contains(p.Emptied, doc.Name)
	switch {
	case slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return c.Active() == vbmap.Undefined }):
		return fmt.Errorf("vbuckets of %q are lost", doc.Name)
	case slices.Contains(f.Conflicts, doc.Name):
		return fmt.Errorf("vbuckets of %q are in conflict", doc.Name)
	case hasOldCopies && slices.ContainsFunc(f.Losses[doc.Name], mayHave):
		return fmt.Errorf("durable writes to %q may have been lost, "+
			"and the node may have some that would not be saved with its diverged changes", doc.Name)
	case slices.Contains(f.incompleteFailovers(doc), p.Node):
		return fmt.Errorf("the failover of %s is not complete", p.Node)
	}
	return nil
}

// mayHaveWrites reports whether the returning node's old copies may contain the possibly lost
// writes that loss describes. Once the node has been added back, changes made after its failover
// are ignored, because its old copies can't contain them.
func (f *facts) mayHaveWrites(p catalog.PendingReturn, loss cluster.PossibleLoss) bool {
	return p.Precedes(loss.Found) && (slices.Contains(f.FailedOver, p.Node) || !loss.Since.After(f.Dates.of(p.Since)))
}

// rejoinObstacle returns why a healthy node can't get its vbuckets of a bucket back yet, or nil.
func (f *facts) rejoinObstacle(p catalog.PendingReturn, doc store.BucketDoc) error {
	if n := f.member(p.Node); n.IsFullFor(doc.Name) {
		return errors.New(n.Reason)
	}
	return cmp.Or(f.damageIn(p, doc), f.bucketObstacle(doc))
}

// returnObstacle returns why a healthy node can't rejoin any bucket yet, or nil.
func (f *facts) returnObstacle(p catalog.PendingReturn) error {
	switch err := f.damage(p); {
	case err != nil:
		return err
	case f.Rebuilding && (p.AwaitsRebuild || f.State != cluster.Rebalancing):
		return errors.New("the replicas are being rebuilt")
	case f.Rebuilding: // the rebuild would yield
		idle := *f
		idle.Rebuilding, idle.State = false, cluster.Idle
		return idle.returnObstacle(p)
	}
	_, err := unobstructed(except(f.Buckets, p.Without), func(doc store.BucketDoc) error { return f.rejoinObstacle(p, doc) })
	return cmp.Or(f.rebuildObstacle(), err)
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
