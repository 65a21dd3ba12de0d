package orchestrator

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// retries runs failed rebalances again, as its [retryMachine] decides. It is a part of the orchestrator's process, which
// passes on retryChecked and retryDue.
type retries struct {
	*Control
	log     *slog.Logger
	machine *retryMachine
	// left is the rebalance that the last manager left behind, until it has ended or was given up.
	left string

	// at is when the next retry starts.
	at time.Time
}

type (
	retryChecked struct {
		check retryCheck
		err   error
	}
	retryDue struct{ timer int }
)

// ended handles the end of a rebalance. A retry uses the same nodes.
func (r *retries) ended(c *actors.Context, request rebalancer.Order, report cluster.Report) {
	r.forgetLeft()
	if len(request.Keep) == 0 && len(request.Graceful) == 0 {
		request.Keep = report.Nodes.Keep
	}
	r.perform(c, r.machine.ended(report.ID, report.Outcome, request, report.Type))
}

// resume restarts a rebalance that the last manager left behind.
func (r *retries) resume(c *actors.Context, report cluster.Report, u *unfinished) {
	r.left = report.ID
	r.log.Info("rebalance_goes_on", "rebalance_id", report.ID)
	r.perform(c, r.machine.interrupted(retryOperation{
		First: cmp.Or(u.First, report.ID), Request: u.request(report), Type: report.Type, Check: u.Check,
	}))
}

// forgetLeft deletes the record of the last manager's rebalance, unless a later one has replaced it.
func (r *retries) forgetLeft() {
	if r.left != "" {
		r.records.forget(r.left)
		r.left = ""
	}
}

// started handles the start of a rebalance, or of a failover if run is empty. It cancels a pending retry.
func (r *retries) started(c *actors.Context, run string) { r.perform(c, r.machine.started(run)) }

// configure changes whether and how often failed rebalances are retried. A retry that is already scheduled keeps its time.
func (r *retries) configure(c *actors.Context, config cluster.RetryConfig) {
	r.perform(c, r.machine.configure(config))
}

func (r *retries) cancel(c *actors.Context) { r.perform(c, r.machine.cancel()) }

// checked handles the state of the cluster. It returns the rebalance to start now, nil if there is none. If that rebalance cannot start, the caller must
// call refused.
func (r *retries) checked(c *actors.Context, m retryChecked) *runningRebalance {
	return r.perform(c, r.machine.checked(m.check, m.err))
}

// refused gives up a retry that could not start, because another operation is running.
func (r *retries) refused(c *actors.Context) { r.perform(c, r.machine.refused()) }

func (r *retries) due(c *actors.Context, m retryDue) { r.perform(c, r.machine.due(m.timer)) }

// perform carries out effects. It returns the rebalance to start, nil if there is none.
func (r *retries) perform(c *actors.Context, effects []retryEffect) (start *runningRebalance) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case readRetryCheck:
			c.Go(func(ctx context.Context) any {
				check, err := workercmd.WithTimeout(ctx, r.Limits.Query, func(ctx context.Context) (retryCheck, error) {
					return checkCluster(ctx, r.Members, r.Buckets, e.Request)
				})
				return retryChecked{check, err}
			})
		case armRetry:
			r.at = c.Clock().Now().Add(e.After)
			if r.left == "" {
				r.log.Info("rebalance_retry_pending", "after", e.After)
			}
			c.SendAfter(e.After, retryDue{e.Timer})
		case startRetry:
			start = &runningRebalance{Run: newRun(c.Self(), r.Parts), request: e.Operation.Request}
			start.retryOf = e.Operation.First
			start.request.First = e.Operation.First
			r.machine.retrying(start.id)
		case retryGivenUp:
			r.log.Info("rebalance_retry_given_up", "rebalance_id", e.First, "reason", e.Why)
			r.forgetLeft()
		}
	}
	r.Snapshot.retrying(r.pending(c))
	return start
}

// pending returns the pending retry, nil if there is none.
func (r *retries) pending(c *actors.Context) *cluster.PendingRetry {
	pending := r.machine.pending()
	if pending != nil && pending.State == cluster.RetryPending {
		pending.At = r.at
		pending.RetryAfter = cluster.Seconds(max(0, r.at.Sub(c.Clock().Now()).Seconds()))
	}
	return pending
}
