package autofailover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A failed rebuild is retried until it succeeds, because durable writes may depend on it. The
// backoff starts at firstRetry, and doubles retryDoublings times.
const (
	firstRetry     = 30 * time.Second
	retryDoublings = 4
)

// rebuildAt returns when the replicas are due to be rebuilt, or zero if they are not.
func (d dates) rebuildAt(s cluster.AutoFailoverSettings, pending *catalog.PendingRebuild) time.Time {
	switch {
	case pending == nil || s.Mode != cluster.AutoFailoverOn || s.RebuildAfter == cluster.Never:
		return time.Time{}
	case pending.Failures > 0:
		return d.of(pending.Since).Add(firstRetry << min(pending.Failures-1, retryDoublings))
	}
	return d.of(pending.Since).Add(s.RebuildAfter.Duration())
}

// rebuildDue reports whether a rebuild should start now, unless there is an obstacle.
func (f *facts) rebuildDue() bool {
	at := f.Dates.rebuildAt(f.Settings, f.Rebuild)
	return !at.IsZero() && !f.At.Before(at) && !f.Rebuilding
}

// unhealthyNodes returns the nodes that the buckets in docs need, and that are not up or whose
// agents don't answer.
func (f *facts) unhealthyNodes(docs ...store.BucketDoc) []string {
	return f.names(func(n node) bool {
		return (!n.up() || !n.Connected) && slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, n.Name) })
	})
}

// incompleteFailovers returns the nodes whose failover is incomplete in a bucket.
func (f *facts) incompleteFailovers(doc store.BucketDoc) []string {
	return lists.Intersect(lists.Exclude(f.Unfinished, f.AwaitedBy(doc, f.FailedOver)...), doc.Map.Nodes())
}

// bucketObstacle returns why no vbucket of a bucket can be moved now, or nil.
func (f *facts) bucketObstacle(doc store.BucketDoc) error {
	if unhealthy := f.unhealthyNodes(doc); len(unhealthy) > 0 {
		return fmt.Errorf("not all remaining nodes are up: %s", strings.Join(unhealthy, ", "))
	}
	if unfinished := f.incompleteFailovers(doc); len(unfinished) > 0 {
		return fmt.Errorf("the failover of %s is not complete", strings.Join(unfinished, ", "))
	}
	return nil
}

// unobstructed returns the buckets without an obstacle. If all have one, it returns the first
// obstacle.
func unobstructed(docs []store.BucketDoc, obstacle func(store.BucketDoc) error) ([]store.BucketDoc, error) {
	free := slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return obstacle(doc) != nil })
	if len(free) == 0 && len(docs) > 0 {
		return nil, obstacle(docs[0])
	}
	return free, nil
}

// named returns the buckets in docs whose names are in names; except returns the others.
func named(docs []store.BucketDoc, names []string) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return !slices.Contains(names, doc.Name) })
}

func except(docs []store.BucketDoc, names []string) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return slices.Contains(names, doc.Name) })
}

// rebuildObstacle returns why the rebuild of all buckets has to wait, or nil.
func (f *facts) rebuildObstacle() error {
	switch _, err := unobstructed(f.Buckets, f.bucketObstacle); {
	case f.Maintenance:
		return errors.New("a maintenance window is open")
	case f.Held != nil:
		return f.Held
	case err != nil:
		return err
	case f.Retrying:
		return errors.New("a rebalance is waiting for its retry")
	case f.State != cluster.Idle:
		return fmt.Errorf("the manager is busy: %s", f.State)
	}
	return nil
}

// errOnlyFailedLeft means that every replica that can be built now has already failed to build.
var errOnlyFailedLeft = errors.New("all remaining replicas have already failed to build")

// failures are the copies and the whole buckets that a rebuild has failed to build.
type failures struct {
	copies  []planner.Copy
	buckets []string
}

// roomCheck returns an error if the nodes lack the room to rebuild all the buckets in docs
// together.
type roomCheck func(docs []store.BucketDoc, order rebalancer.Order) error

// rebuildOrder returns the next part of the rebuild. It leaves out full nodes, earlier failures,
// and buckets that are obstructed or don't fit. If nothing else is left, the error says why. The
// order's Rebuild is [planner.NoRebuild] if the rebuild is done.
func (f *facts) rebuildOrder(members []cluster.Node, failed failures, checkRoom roomCheck) (rebalancer.Order, error) {
	full := map[string][]string{}
	for _, doc := range f.Buckets {
		full[doc.Name] = f.names(func(n node) bool { return n.IsFullFor(doc.Name) || n.Problem == cluster.NodeDiskFailing })
	}
	order := rebalancer.Order{
		Kind:    rebalancer.Rebuild,
		Request: cluster.Request{Who: automaticOrigin, Reason: "to rebuild the replicas"},
		Avoid:   planner.Avoid{Nodes: full, Copies: failed.copies, Leaving: f.Leaving.Emptying()},
	}
	docs, obstacle := unobstructed(f.Buckets, f.bucketObstacle)
	for {
		if order.Rebuild, order.Buckets = planner.NextRebuild(except(docs, failed.buckets), members, order.Avoid); order.Buckets == nil {
			break
		}
		fitting, err := withRoom(named(docs, order.Buckets), order, checkRoom)
		if err == nil {
			return fitting, nil
		}
		docs, obstacle = except(docs, order.Buckets), cmp.Or(obstacle, err)
	}
	canBuild := func(avoid planner.Avoid, docs ...store.BucketDoc) bool {
		which, _ := planner.NextRebuild(docs, members, avoid)
		return which != planner.NoRebuild
	}
	if canBuild(planner.Avoid{Nodes: full}, docs...) {
		return order, errOnlyFailedLeft
	}
	for _, doc := range f.Buckets {
		if obstacle == nil && (canBuild(planner.Avoid{}, doc) || len(f.incompleteFailovers(doc)) > 0) {
			obstacle = cmp.Or(f.bucketObstacle(doc), fmt.Errorf(
				"the missing replicas can only go to nodes that are full or have a failing disk: %s", strings.Join(full[doc.Name], ", ")))
		}
	}
	return order, obstacle
}

// withRoom returns order unchanged if all its buckets fit, or else restricts it to the first bucket
// that fits by itself. The buckets share the disks, so the others are checked again after that
// bucket has been rebuilt.
func withRoom(docs []store.BucketDoc, order rebalancer.Order, checkRoom roomCheck) (rebalancer.Order, error) {
	err := checkRoom(docs, order)
	if err == nil || len(docs) == 1 {
		return order, err
	}
	for i, doc := range docs {
		if checkRoom(docs[i:i+1], order) == nil {
			order.Buckets = []string{doc.Name}
			return order, nil
		}
	}
	return order, err
}

// failedBucket returns the bucket in which err occurred, or "" if the failure would affect other
// buckets too.
func failedBucket(err error) string {
	if short, ok := errors.AsType[*cluster.NoRoomError](err); ok {
		return short.Short[0].Bucket
	}
	if down, ok := errors.AsType[*cluster.NodeDownError](err); ok && down.Problem != cluster.NodeFull {
		return ""
	}
	if failed, ok := errors.AsType[*cluster.RebalanceError](err); ok {
		return failed.Bucket
	}
	if failed, ok := errors.AsType[*bucketError](err); ok {
		return failed.bucket
	}
	return ""
}

// hasYielded reports whether a rebalance has only ended to make way for something else: the next
// manager, a failover, an add-back, an operator's rebalance, or the admission of a restarted node
// that other buckets were waiting for.
func hasYielded(r *cluster.Report) bool {
	restarted, ok := errors.AsType[*cluster.NodeRestartedError](r.Err)
	return r.Outcome == cluster.Interrupted || errors.As(r.Err, new(*cluster.StoppedByFailover)) ||
		errors.Is(r.Err, orchestrator.ErrYielded) || ok && slices.Contains(r.Nodes.Failed, restarted.Node)
}

// failedCopies returns the new copies that a rebuild has failed to build, unless a
// whole node is to blame.
func failedCopies(err error) (copies []planner.Copy) {
	if diverged, ok := errors.AsType[*cluster.DivergedCopies](err); ok {
		for _, c := range diverged.Copies {
			copies = append(copies, planner.Copy{Bucket: diverged.Bucket, VB: c.VB, Node: c.Node})
		}
		return copies
	}
	bucket, inBucket := errors.AsType[*cluster.RebalanceError](err)
	move, inMove := errors.AsType[*cluster.MoveError](err)
	if !inBucket || !inMove || errors.As(err, new(*cluster.NodeDownError)) {
		return nil
	}
	failed := planner.Copy{Bucket: bucket.Bucket, VB: move.VB, Node: move.To}
	if on, named := errors.AsType[*cluster.NodeError](move); named && on.Node != move.From { // a move may build several copies
		failed.Node = on.Node
	}
	return []planner.Copy{failed}
}

// retryLater counts a failure of the rebuild, and starts its backoff.
func retryLater(h *catalog.Healing, at time.Time, cause error) {
	if h.Rebuild != nil {
		h.Rebuild = &catalog.PendingRebuild{Since: at.UTC().Round(0), Failures: h.Rebuild.Failures + 1}
		h.AddFailoverStep(at, fmt.Sprintf("the rebuild has failed, and will be tried again: %v", cause))
	}
}

// rebalanceBegan cancels the pending work that is superseded by an operator's rebalance, for the
// buckets that the rebalance covers.
func rebalanceBegan(h *catalog.Healing, e cluster.RebalanceBegan, docs []store.BucketDoc) {
	h.EndFailbacks(func(p catalog.Failback) bool { return slices.Contains(e.Buckets, p.Bucket) })
	if !slices.ContainsFunc(except(docs, e.Buckets), planner.LacksReplicas) {
		h.EndRebuild(e.At, "an operator has started a rebalance, which replaces the rebuild")
	}
}

// restoreRebuild undoes the cancellation of a rebuild if the operator's rebalance has failed before
// its first move, which amounts to a refusal.
func restoreRebuild(h *catalog.Healing, r *cluster.Report, replaced *catalog.PendingRebuild) {
	if replaced != nil && h.Rebuild == nil && r.Outcome == cluster.Failed && r.Moves == 0 {
		h.Rebuild = replaced
		h.AddFailoverStep(r.Ended, "that rebalance has failed before it moved anything, so the rebuild goes on")
	}
}

// rebalanceEnded updates h after any rebalance. allHealthy means that the rebalance covered all
// buckets, and that all active members are up. continues is the result of
// [schedule.handleRebalanceEnd].
func rebalanceEnded(h *catalog.Healing, r *cluster.Report, allHealthy, continues bool) {
	switch {
	case r.Who != automaticOrigin:
		balances := r.Type != cluster.GracefulFailoverType && r.Type != cluster.RebuildType
		if r.Outcome == cluster.Complete && balances && allHealthy && h.Count > 0 {
			h.Count = 0
			h.AddFailoverStep(r.Ended, "a rebalance is complete, which has reset the count")
		}
	case h.Rebuild == nil, hasYielded(r): // the rebuild will be restarted
	case r.Outcome == cluster.Complete: // the next step finds out whether there is more to build
		h.AddFailoverStep(r.Ended, fmt.Sprintf("rebalance %s has built replicas for %s", r.ID, count(r.Moves, "vbucket")))
	case r.Outcome != cluster.Failed:
		h.EndRebuild(r.Ended, "the rebuild was stopped, so the replicas are left to the next rebalance")
	case continues:
		h.AddFailoverStep(r.Ended,
			fmt.Sprintf("a replica could not be built, so the rebuild goes on with other nodes and vbuckets: %v", r.Err))
	default:
		retryLater(h, r.Ended, r.Err)
	}
}
