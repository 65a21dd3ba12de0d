package autofailover

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A failed rebuild is retried until it succeeds, because durable writes may depend on it. The backoff starts at firstRetry, and
// doubles retryDoublings times.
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

// unhealthy returns the nodes that buckets need, and that are not up or whose agents don't answer.
func (f *facts) unhealthy() []string {
	return f.names(func(n node) bool {
		needed := slices.ContainsFunc(f.Buckets, func(doc store.BucketDoc) bool { return catalog.Needs(doc, n.Name) })
		return needed && (!n.up() || !n.Connected)
	})
}

// rebuildObstacle returns why a rebuild has to wait, or nil. Adding load to an unhealthy cluster could bring down more nodes.
func (f *facts) rebuildObstacle() error {
	switch unhealthy := f.unhealthy(); {
	case f.Maintenance:
		return errors.New("a maintenance window is open")
	case f.Held != nil:
		return f.Held
	case len(unhealthy) > 0:
		return fmt.Errorf("not all remaining nodes are up: %s", strings.Join(unhealthy, ", "))
	case len(f.Unfinished) > 0:
		return fmt.Errorf("the failover of %s is not complete", strings.Join(f.Unfinished, ", "))
	case f.State != cluster.Idle:
		return fmt.Errorf("the manager is busy: %s", f.State)
	}
	return nil
}

// errOnlyFailedLeft means that every replica that is still missing has already failed to build.
var errOnlyFailedLeft = errors.New("only replicas that have failed are left to build")

// rebuildOrder returns the next part of the rebuild, which leaves out full nodes and the copies that have failed. Its Rebuild is
// [planner.NoRebuild] if the rebuild is done.
func (f *facts) rebuildOrder(members []cluster.Node, failed []planner.Copy) (rebalancer.Order, error) {
	full := f.names(func(n node) bool { return n.Problem == cluster.NodeFull || n.Problem == cluster.NodeDiskFailing })
	order := rebalancer.Order{Request: cluster.Request{Who: automaticOrigin, Reason: "to rebuild the replicas"}, Avoid: planner.Avoid{Nodes: full, Copies: failed}}
	order.Avoid.Leaving = f.Leaving.Emptying()
	possible := func(avoid planner.Avoid) bool {
		which, _ := planner.NextRebuild(f.Buckets, members, avoid)
		return which != planner.NoRebuild
	}
	switch order.Rebuild, order.Buckets = planner.NextRebuild(f.Buckets, members, order.Avoid); {
	case order.Rebuild != planner.NoRebuild:
	case possible(planner.Avoid{Nodes: full}):
		return order, errOnlyFailedLeft
	case possible(planner.Avoid{}):
		return order, fmt.Errorf("the missing replicas can only go to nodes that are full or have a failing disk: %s", strings.Join(full, ", "))
	}
	return order, nil
}

// failedCopy returns the new copy that a rebuild has failed to build, unless a whole node is to blame.
func failedCopy(err error) (_ planner.Copy, found bool) {
	bucket, inBucket := errors.AsType[*cluster.RebalanceError](err)
	move, inMove := errors.AsType[*cluster.MoveError](err)
	if !inBucket || !inMove || errors.As(err, new(*cluster.NodeDownError)) {
		return planner.Copy{}, false
	}
	failed := planner.Copy{Bucket: bucket.Bucket, VB: move.VB, Node: move.To}
	if on, named := errors.AsType[*cluster.NodeError](move); named && on.Node != move.From { // a move may build several copies
		failed.Node = on.Node
	}
	return failed, true
}

// retryLater counts a failure of the rebuild, and starts its backoff.
func retryLater(h *catalog.Healing, at time.Time, cause error) {
	if h.Rebuild != nil {
		h.Rebuild = &catalog.PendingRebuild{Since: at.UTC().Round(0), Failures: h.Rebuild.Failures + 1}
		h.AddFailoverStep(at, fmt.Sprintf("the rebuild has failed, and will be tried again: %v", cause))
	}
}

// rebalanceEnded updates the state after any rebalance. allHealthy means that it has covered all buckets, and that all active members are up.
// continues is the result of [schedule.ended].
func rebalanceEnded(h *catalog.Healing, r *cluster.Report, allHealthy, continues bool) {
	switch {
	case r.Who != automaticOrigin:
		if r.Outcome == cluster.Complete && r.Type != cluster.GracefulFailoverType && allHealthy && h.Count > 0 {
			h.Count = 0
			h.AddFailoverStep(r.Ended, "a rebalance is complete, which has reset the count")
		}
	case h.Rebuild == nil, r.Outcome == cluster.Interrupted, errors.As(r.Err, new(*cluster.StoppedByFailover)): // the rebuild will be restarted
	case r.Outcome == cluster.Complete: // the next step finds out whether there is more to build
		h.AddFailoverStep(r.Ended, fmt.Sprintf("rebalance %s has built replicas for %s", r.ID, count(r.Moves, "vbucket")))
	case r.Outcome != cluster.Failed:
		h.EndRebuild(r.Ended, "the rebuild was stopped, so the replicas are left to the next rebalance")
	case continues:
		h.AddFailoverStep(r.Ended, fmt.Sprintf("a replica could not be built, so the rebuild goes on with other nodes and vbuckets: %v", r.Err))
	default:
		retryLater(h, r.Ended, r.Err)
	}
}
