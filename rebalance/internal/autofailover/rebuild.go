package autofailover

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A rebuild that has failed is tried again until it succeeds, because durable writes may depend on it. The first pause is firstRetry, and it
// doubles retryDoublings times.
const (
	firstRetry     = 30 * time.Second
	retryDoublings = 4
)

// rebuildAt returns when the replicas are due to be rebuilt, or zero if they are not.
func rebuildAt(s cluster.AutoFailoverSettings, pending *catalog.PendingRebuild) time.Time {
	switch {
	case pending == nil || s.Mode != cluster.AutoFailoverOn || s.RebuildAfter == cluster.Never:
		return time.Time{}
	case pending.Failures > 0:
		return pending.Since.Add(firstRetry << min(pending.Failures-1, retryDoublings))
	}
	return pending.Since.Add(s.RebuildAfter.Duration())
}

// rebuildDue reports whether a rebuild should start now, unless there is an obstacle.
func (f *frame) rebuildDue() bool {
	at := rebuildAt(f.Settings, f.Rebuild)
	return !at.IsZero() && !f.At.Before(at) && !f.Rebuilding
}

// rebuildObstacle returns why a rebuild has to wait. Filling the survivors of an unsound cluster is how one failure becomes three.
func (f *frame) rebuildObstacle() error {
	unwell := f.names(func(n node) bool {
		needed := slices.ContainsFunc(f.Buckets, func(doc store.BucketDoc) bool { return catalog.Needs(doc, n.Name) })
		return needed && (!n.up() || !n.Connected)
	})
	switch {
	case f.Maintenance:
		return errors.New("a maintenance window is open")
	case f.Held != nil:
		return f.Held
	case len(unwell) > 0:
		return fmt.Errorf("not all remaining nodes are up: %s", strings.Join(unwell, ", "))
	case len(f.Unfinished) > 0:
		return fmt.Errorf("the failover of %s is not complete", strings.Join(f.Unfinished, ", "))
	case f.State != cluster.Idle:
		return fmt.Errorf("the manager is busy: %s", f.State)
	}
	return nil
}

// rebalanceEnded updates the state after any rebalance. allWell means that it has covered all buckets, and that all active members are up.
func rebalanceEnded(h *catalog.Healing, r *cluster.Report, allWell bool) {
	switch {
	case r.Who != who:
		if r.Outcome == cluster.Complete && r.Type != cluster.GracefulFailoverType && allWell && h.Count > 0 {
			h.Count = 0
			h.TellFailover(r.Ended, "a rebalance is complete, which has reset the count")
		}
	case h.Rebuild == nil, r.Outcome == cluster.Interrupted, errors.As(r.Err, new(*cluster.StoppedByFailover)): // it starts again
	case r.Outcome == cluster.Complete: // the next step finds out whether there is more to build
		h.TellFailover(r.Ended, fmt.Sprintf("rebalance %s has built replicas for %s", r.ID, count(r.Moves, "vbucket")))
	case r.Outcome != cluster.Failed:
		h.EndRebuild(r.Ended, "the rebuild was stopped, so the replicas are left to the next rebalance")
	default:
		h.Rebuild = &catalog.PendingRebuild{Since: r.Ended.UTC().Round(0), Failures: h.Rebuild.Failures + 1}
		h.TellFailover(r.Ended, fmt.Sprintf("the rebuild has failed, and will be tried again: %v", r.Err))
	}
}
