package rebalance

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// Rebalance starts spreading the buckets evenly over the requested nodes, and returns without
// waiting. It fails:
//
//   - with [ErrRebalanceRunning] if a rebalance is running;
//   - with a *[PlanChangedError] if the request has a plan that no longer fits the cluster;
//   - with a *[NotActiveError] if the request names a failed-over node;
//   - with [ErrNoNodesLeft] if the request removes all active nodes;
//   - with an error that wraps store.ErrNotFound if the request names an unknown bucket;
//   - with a *[NoRoomError] if nodes lack memory or disk space for the new copies, unless
//     [Request].Force is set. Rebalance waits up to 5 s for the nodes to report their free memory
//     and disk space.
//
// A rebalance that the manager has started by itself, to rebuild replicas or to move actives back
// to a node, doesn't stand in the way. It is stopped in favour of the request, unless the request
// is refused for another reason.
func (c *Cluster) Rebalance(ctx context.Context, request Request) (*Run, error) {
	run, err := askRetrying(ctx, c, func(ctx context.Context) (*orchestrator.Run, error) {
		return c.control.Rebalance(ctx, deep.Copy(request))
	})
	return (*Run)(run), err
}

// Janitor makes the janitor check all buckets now and returns its report. It fails with
// [ErrRebalanceRunning] while a rebalance runs.
func (c *Cluster) Janitor(ctx context.Context) (JanitorReport, error) {
	return askRetrying(ctx, c, c.control.Repair)
}

// State returns what the cluster is doing. The result is a single word, and cheap to poll. For
// nodes, buckets and advice, use [Cluster.Status].
func (c *Cluster) State(ctx context.Context) (State, error) {
	return ask(ctx, c, c.control.State)
}

// SetThrottle throttles rebalances from now on, including the current one, until the cluster is
// closed. Moves in progress are not affected. Use [Cluster.KeepThrottle] if the throttle should
// also apply after the next [Open].
func (c *Cluster) SetThrottle(ctx context.Context, throttle Throttle) error {
	return c.do(ctx, func(ctx context.Context) error { return c.control.SetThrottle(ctx, throttle) })
}

// Plan returns what [Cluster.Rebalance] would do with the same request, and changes nothing. It
// only contacts the nodes to count their documents; if a node does not answer, the plan's estimates
// are incomplete.
//
// A real rebalance repairs each bucket first, but Plan starts from the bucket's current map. If you
// pass the plan to Rebalance and a repair has changed that map, the plan no longer fits, and is
// refused.
//
// Plan fails with [ErrRebalanceRunning] or a similar error while another operation is running, and
// with a *[NoActive] for a vbucket that cannot be moved.
func (c *Cluster) Plan(ctx context.Context, request Request) (*Plan, error) {
	return askRetrying(ctx, c, func(ctx context.Context) (*Plan, error) { return c.control.Plan(ctx, deep.Copy(request)) })
}

// PendingRetry returns the rebalance that will be retried, nil if there is none.
func (c *Cluster) PendingRetry(ctx context.Context) (*PendingRetry, error) {
	return ask(ctx, c, c.control.PendingRetry)
}

// CancelRetry cancels the automatic retry of a failed rebalance. If the retry is already running,
// it continues, but won't be retried if it fails. It is not an error if there is nothing to cancel.
//
// Starting another rebalance or a failover also cancels the retry.
func (c *Cluster) CancelRetry(ctx context.Context) error {
	return c.do(ctx, c.control.CancelRetry)
}

// KeepThrottle is like [Cluster.SetThrottle], but the throttle survives a restart of the manager.
// It takes precedence over [Config].Throttle until you change that field. KeepThrottle writes to
// the store, so a program that adjusts the throttle often should use SetThrottle.
func (c *Cluster) KeepThrottle(ctx context.Context, throttle Throttle) error {
	return c.change(ctx, func(ctx context.Context) error { return c.control.KeepThrottle(ctx, throttle) })
}

// CurrentRun returns the handle on the current rebalance, or nil.
// For one that has ended, use [Cluster.Run].
func (c *Cluster) CurrentRun() *Run { return (*Run)(c.control.CurrentRun()) }

// Run returns the handle on the rebalance with the given ID. If that rebalance was interrupted and
// then restarted, it returns the handle on the restarted one.
//
// Handles only exist for the current rebalance, and for recent ones since the cluster was opened.
// For any other ID, Run returns nil, but [Cluster.Report] may still have the report. To get the
// current rebalance without knowing its ID, use [Cluster.CurrentRun].
func (c *Cluster) Run(id string) *Run { return (*Run)(c.control.Run(id)) }

// Reports returns the reports of the last five rebalances at most, newest first, including those
// from before the cluster was opened. A report may appear here before [Cluster.State] shows that
// its rebalance is over.
func (c *Cluster) Reports(ctx context.Context) ([]Report, error) {
	return ask(ctx, c, c.reports.All)
}

// Report returns the report of the rebalance with the given ID, if it is among those that
// [Cluster.Reports] returns. Otherwise the error wraps [ErrNoReport].
func (c *Cluster) Report(ctx context.Context, id string) (*Report, error) {
	reports, err := c.Reports(ctx)
	if err != nil {
		return nil, err
	}
	for i := range reports {
		if reports[i].ID == id {
			return &reports[i], nil
		}
	}
	return nil, fmt.Errorf("%w: %q", ErrNoReport, id)
}

// maxMaintenance is the longest maintenance window allowed. It is ample for any real maintenance,
// yet short enough that a forgotten window doesn't go unnoticed.
const maxMaintenance = 7 * 24 * time.Hour

// StartMaintenance opens a maintenance window of the given length, which can be up to a week.
// During the window, the manager suspends all automatic work:
//
//   - failing nodes over, rebuilding their replicas, and adding them back;
//   - moving a node's actives away before it shuts down;
//   - running the janitor, and recreating buckets on nodes that have lost them;
//   - retrying failed rebalances;
//   - compacting files, and comparing copies in the background.
//
// So if a node dies or stops during the window, its active vbuckets go offline. Most work that has
// already begun is finished, but a handover is aborted. Replication continues. When the window
// ends, the suspended work resumes. Calling StartMaintenance during a window sets a new end time.
//
// Operations that you request explicitly work as usual. A rebalance or failover still makes the
// repairs that it needs before it starts and after it ends.
//
// A KV engine that is restarted during maintenance serves no clients until the window ends, or
// until [Cluster.Janitor] is called.
//
// The window survives a restart of the manager. A reason attached to ctx with [WithOrigin]
// overrides the reason argument.
func (c *Cluster) StartMaintenance(ctx context.Context, length time.Duration, reason string) (Maintenance, error) {
	if length <= 0 || length > maxMaintenance {
		return Maintenance{}, fmt.Errorf("rebalance: the maintenance window is %v, must be more than 0 and at most %v",
			length, maxMaintenance)
	}
	origin, now := cluster.OriginOf(ctx, "", reason), time.Now().UTC().Round(0)
	next := Maintenance{Since: now, Until: now.Add(length), Who: origin.Who, Reason: origin.Reason}
	if running := c.maintenance.Now(); running != nil {
		next.Since = running.Since
	}
	return next, c.do(ctx, func(ctx context.Context) error { return c.setMaintenance(ctx, next) })
}

// EndMaintenance ends the maintenance window early. It is not an error if no window is open.
func (c *Cluster) EndMaintenance(ctx context.Context) error {
	return c.change(ctx, func(ctx context.Context) error {
		if !c.maintenance.On() {
			return nil
		}
		return c.setMaintenance(ctx, Maintenance{})
	})
}

func (c *Cluster) setMaintenance(ctx context.Context, next Maintenance) error {
	if err := c.maintenance.Save(ctx, next); err != nil {
		return err
	}
	// The new maintenance window has been saved, so the orchestrator must be told about it even if
	// the caller's context has ended meanwhile.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.limits.Query)
	defer cancel()
	defer c.fences.Announce(ctx)
	return errors.Join(c.maintenance.Announce(ctx), c.control.MaintenanceChanged(ctx))
}

// Maintenance returns the current maintenance window, or nil if there is none.
func (c *Cluster) Maintenance() *Maintenance { return deep.Copy(c.maintenance.Now()) }

// Run is the handle on one rebalance. Its methods may be called from any goroutine, and also after
// the rebalance has ended.
type Run orchestrator.Run

func (r *Run) start() *orchestrator.Run { return (*orchestrator.Run)(r) }

// Started is when the rebalance was accepted.
func (r *Run) Started() time.Time { return r.start().Started() }

// ID identifies the rebalance in its report and in every line of its log.
func (r *Run) ID() string { return r.start().ID() }

// Warning returns a line for each bucket that the rebalance will leave with too few copies, like
// [Plan].Warning. The line says which writes will then fail. The result is usually empty. Warnings
// are set for the runs that [Cluster.Rebalance] and [Cluster.GracefulFailover] start.
func (r *Run) Warning() string { return r.start().Warning() }

// Progress yields the progress each time it changes, until the rebalance ends. A slow consumer
// skips outdated values, but always gets the last one.
func (r *Run) Progress() iter.Seq[Progress] { return copies(r.start().Progress()) }

// Wait waits until the rebalance has ended, and returns its report. A failed rebalance is not an
// error of Wait, so check the report's Outcome.
//
// Wait only fails if ctx ends, if the cluster is closed first, or if the orchestrator dies. The
// orchestrator is the manager's process that runs rebalances. The error is [ErrClosed] in the
// second case, and the orchestrator's exit reason in the third.
func (r *Run) Wait(ctx context.Context) (*Report, error) {
	report, err := r.start().Wait(ctx)
	return deep.Copy(report), err
}

// Stop stops the rebalance and waits until it has ended. Moves that are already switching to their
// new chain finish first. It is not an error if the rebalance has already ended; the report has the
// outcome. An origin attached to ctx with [WithOrigin] becomes the report's StoppedBy.
func (r *Run) Stop(ctx context.Context) error { return r.start().Stop(ctx) }

// Pause keeps the rebalance from starting more moves, in this bucket and the next ones. Moves in
// progress are finished. When Pause returns, no further move will start. Pausing twice is not an
// error.
//
// A pause lasts until [Run.Resume] is called or the rebalance ends: a paused rebalance can still be
// stopped, or fail. If it fails, its retry begins paused. The janitor does not run during a pause.
// Pause fails with [ErrNotRunning] if the rebalance has ended or is being stopped.
func (r *Run) Pause(ctx context.Context) error {
	return r.start().Steer(ctx, rebalancer.PauseMoves{Paused: true})
}

// Resume resumes a paused rebalance. It is not an error if the rebalance is not paused. It fails
// with the same errors as [Run.Pause].
func (r *Run) Resume(ctx context.Context) error {
	return r.start().Steer(ctx, rebalancer.PauseMoves{Paused: false})
}

// AbortMove aborts the move of one vbucket of the current bucket, or cancels it if it has not
// started. The vbucket stays as it was: same chain, same streams, same topology. The janitor
// deletes unfinished copies after the rebalance. The other moves continue, and the rebalance ends
// as [Partial].
//
// AbortMove returns when the move has ended. It fails with an *[AbortRefused] if the vbucket is not
// being moved or is already switching to its new chain, and with [ErrNotRunning] if the rebalance
// has ended. Aborting a move twice is not an error.
func (r *Run) AbortMove(ctx context.Context, bucket string, vb uint16) error {
	return r.start().Steer(ctx, rebalancer.AbortMove{Bucket: bucket, VB: vb})
}
