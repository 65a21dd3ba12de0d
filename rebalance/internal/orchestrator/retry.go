package orchestrator

import (
	"cmp"
	"context"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// This file restarts rebalances that have failed, or that the previous manager left unfinished.
// [retryMachine] decides whether and when to do so, and this file carries out its effects.

type (
	retryChecked struct {
		check retryCheck
		err   error
	}
	retryDue struct{ timer int }
)

// considerRetry tells the [retryMachine] that a rebalance has ended. A retry uses the same nodes.
func (o *orchestrator) considerRetry(c *actors.Context, request rebalancer.Order, report cluster.Report) {
	o.forgetInherited()
	if len(request.Keep) == 0 && request.Kind != rebalancer.GracefulFailover {
		request.Keep = report.Nodes.Keep
	}
	o.performRetry(c, o.retry.handleRebalanceEnd(report.ID, report.Outcome, request, report.Type))
}

// resume restarts a rebalance that the previous manager left unfinished.
func (o *orchestrator) resume(c *actors.Context, report cluster.Report, u *unfinishedRebalance) {
	if u.Throttle != nil {
		o.Throttle.Store(u.Throttle)
	}
	o.inherited = report.ID
	o.log.Info("rebalance_goes_on", "rebalance_id", report.ID)
	o.performRetry(c, o.retry.handleInterrupted(retryOperation{
		First: cmp.Or(u.First, report.ID), Request: u.order(report), Type: report.Type, Check: u.Check,
	}))
}

// forgetInherited deletes the stored record of the rebalance that the previous manager left
// unfinished, so that no later manager continues it. If the store has the record of a later
// rebalance by now, that record stays.
func (o *orchestrator) forgetInherited() {
	if o.inherited != "" {
		o.records.forget(o.inherited)
		o.inherited = ""
	}
}

// performRetry carries out the effects of the retry machine.
func (o *orchestrator) performRetry(c *actors.Context, effects []retryEffect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case readRetryCheck:
			c.Go(func(ctx context.Context) any {
				ctx, cancel := context.WithTimeout(ctx, o.Limits.Query)
				defer cancel()
				check, err := o.readRetryCheck(ctx, e.Request)
				return retryChecked{check, err}
			})
		case armRetry:
			o.retryAt = c.Clock().Now().Add(e.After)
			if o.inherited == "" {
				o.log.Info("rebalance_retry_pending", "after", e.After)
			}
			c.SendAfter(e.After, retryDue{e.Timer})
		case startRetry:
			o.startRetry(c, e.Operation)
		case retryGivenUp:
			o.log.Info("rebalance_retry_given_up", "rebalance_id", e.First, "reason", e.Why)
			o.forgetInherited()
		}
	}
	o.Snapshot.setRetry(o.pendingRetry(c), o.retry.wanted.Request.Kind)
}

// startRetry starts a rebalance again, or gives up if another operation is running.
func (o *orchestrator) startRetry(c *actors.Context, op retryOperation) {
	run := &runningRebalance{Run: newRun(c.Self(), o.Parts), order: op.Request}
	run.retryOf, run.order.First = op.First, op.First
	o.retry.recordRetry(run.id)
	if !o.start(c, o.callers.newID(), run) {
		o.performRetry(c, o.retry.handleRefusal())
	}
}

// pendingRetry returns the pending retry, nil if there is none.
func (o *orchestrator) pendingRetry(c *actors.Context) *cluster.PendingRetry {
	pending := o.retry.pending()
	if pending != nil && pending.State == cluster.RetryPending {
		pending.At = o.retryAt
		pending.RetryAfter = cluster.Seconds(max(0, o.retryAt.Sub(c.Clock().Now()).Seconds()))
	}
	return pending
}
