package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// Run is the handle on one rebalance. Its methods may be called from any goroutine, and also after
// the rebalance has ended.
type Run struct {
	id           string
	orchestrator *actors.PID
	state        *rebalancer.RunState
	started      time.Time       // set before the handle is shared
	retryOf      string          // as in [cluster.Report]
	origin       cluster.Origin  // set before the handle is shared
	kind         rebalancer.Kind // set before the handle is shared
	warning      string          // set before the handle is shared
	parts        *Parts
	isPaused     atomic.Bool
}

// RunEvent reports the start or the end of a rebalance, together with the kind of the rebalance.
// Its field Event is a [cluster.RebalanceStarted] or a [cluster.RebalanceEnded].
type RunEvent struct {
	Kind  rebalancer.Kind
	Event cluster.Event
}

func newRun(orchestrator *actors.PID, parts *Parts) *Run {
	return &Run{id: nodes.RandomHex(8), orchestrator: orchestrator, state: rebalancer.NewRunState(), parts: parts}
}

// Warning implements rebalance.Run.Warning.
func (r *Run) Warning() string { return r.warning }

// Started is when the rebalance was accepted.
func (r *Run) Started() time.Time { return r.started }

// IsPaused reports whether the rebalance is paused, or was paused when it ended.
func (r *Run) IsPaused() bool { return r.isPaused.Load() }

// ID returns the ID of the rebalance, which appears in its report and in all its log lines.
func (r *Run) ID() string { return r.id }

// Progress yields the progress each time it changes, until the rebalance ends. A slow consumer
// skips outdated values, but always gets the last one.
func (r *Run) Progress() iter.Seq[cluster.Progress] {
	return func(yield func(cluster.Progress) bool) {
		for seen := 0; ; {
			over := !r.orchestrator.Alive() // checked before the state is read, so that the last change is not missed
			view := r.state.View()
			if view.Version != seen {
				seen = view.Version
				if !yield(view.Progress) {
					return
				}
			}
			if over || view.Report != nil {
				return
			}
			select {
			case <-view.Changed:
			case <-r.orchestrator.Done():
			}
		}
	}
}

// Wait returns the report once the rebalance has ended, whatever the outcome. It fails only if ctx
// ends or the orchestrator dies; in the latter case, the error is the orchestrator's exit reason.
func (r *Run) Wait(ctx context.Context) (*cluster.Report, error) {
	return r.await(ctx, false)
}

// await is like [Run.Wait]. If orRecorded is set, await returns as soon as the running rebalance is
// recorded in the store, even if it hasn't ended. The report may then be nil.
func (r *Run) await(ctx context.Context, orRecorded bool) (*cluster.Report, error) {
	for {
		view := r.state.View()
		if view.Report != nil || (orRecorded && view.Recorded) {
			return view.Report, nil
		}
		select {
		case <-view.Changed:
		case <-r.orchestrator.Done():
			if view := r.state.View(); view.Report != nil {
				return view.Report, nil
			}
			return nil, r.parts.ClosedError(fmt.Errorf("rebalance %s: orchestrator died: %w", r.id, r.orchestrator.Reason()))
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// Stop stops the rebalance and waits until it has ended. Moves whose switch has begun complete
// first. It is not an error if the rebalance had already ended; the report says how.
func (r *Run) Stop(ctx context.Context) error {
	if r.state.View().Report != nil {
		return nil
	}
	call := controlCall{run: r.id}
	if origin := cluster.OriginOf(ctx, "", ""); origin != (cluster.Origin{}) {
		call.stoppedBy = &origin
	}
	if _, err := r.orchestrator.Call(ctx, call); err != nil {
		return r.parts.ClosedError(err)
	}
	_, err := r.Wait(ctx)
	return err
}

// Steer sends the rebalance a command. It fails with [cluster.ErrNotRunning] if the
// rebalance has ended.
func (r *Run) Steer(ctx context.Context, command rebalancer.Command) error {
	if r.state.View().Report != nil {
		return cluster.ErrNotRunning
	}
	_, err := r.orchestrator.Call(ctx, controlCall{run: r.id, command: command})
	return r.parts.ClosedError(err)
}

// controlCall asks the orchestrator to forward a command to a running rebalance. A nil command
// stops the rebalance.
type controlCall struct {
	run     string
	command rebalancer.Command
	// stoppedBy is the origin of a stop, if it has one.
	stoppedBy *cluster.Origin
}

// controlResult returns the error from the rebalancer's response to a command. If the rebalancer
// had already exited when the command arrived, the error wraps [cluster.ErrNotRunning].
func controlResult(r actors.Response) error {
	if errors.Is(r.Err, actors.NoProcess) || errors.Is(r.Err, actors.Normal) {
		return fmt.Errorf("%w: %w", cluster.ErrNotRunning, r.Err)
	}
	return r.Err
}

// runningRebalance is the current rebalance.
type runningRebalance struct {
	*Run
	order rebalancer.Order
	pid   *actors.PID
	// The field over means that the rebalance has ended, and that its report is being saved.
	over bool
	// isSuspended means that the rebalancer has stopped because the manager is closing.
	isSuspended bool
	// stopped is the reason why the manager itself has stopped the rebalance. It is nil if the
	// rebalance wasn't stopped, or if a caller stopped it with [Run.Stop].
	stopped error
	// stoppedBy is as in [cluster.Report].
	stoppedBy *cluster.Origin
	// report is the report of a graceful failover's rebalance, kept while its nodes are being
	// failed over.
	report cluster.Report
}

// crashReport builds the report of a rebalance whose process has died.
func (r *runningRebalance) crashReport(reason error, stopping bool, now time.Time) cluster.Report {
	view := r.state.View()
	report, last := view.Draft, view.Progress
	report.ID = r.id
	report.Started = r.started
	report.Ended = now
	report.Who, report.Reason = r.order.Who, r.order.Reason
	report.Outcome, report.Err = cluster.Failed, &cluster.RebalanceError{Err: reason}
	if stopping {
		report.Outcome, report.Err = cluster.Stopped, cluster.ErrStopped
	}
	report.MovesPlanned = last.MovesPlanned
	report.Moves = last.MovesDone
	report.Fraction = last.Fraction
	report.Items, report.Bytes = last.Items, last.Bytes
	progress.FinishReport(&report)
	return report
}

// completeFailoverReport completes the report of a graceful failover.
func (r *runningRebalance) completeFailoverReport(m operationEnded, now time.Time) cluster.Report {
	report := r.report
	report.Failover, _ = m.value.(*cluster.FailoverReport)
	err := m.err
	if report.Failover != nil {
		err = report.Failover.Err
	}
	if err != nil {
		report.Outcome, report.Err = cluster.Failed, &cluster.RebalanceError{Err: err}
	}
	report.Ended = now
	progress.FinishReport(&report)
	return report
}
