package client

import (
	"context"
	"errors"
	"io"
	"iter"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// maxOutage is how long the client keeps following a rebalance while no manager answers.
	maxOutage = 5 * time.Minute
	// retryInterval is the interval between attempts to reach a manager.
	retryInterval = 100 * time.Millisecond
)

// Follow yields the updates of a rebalance until it has ended; the last one has its report or a
// problem. If Follow yields an error, the sequence ends there, and the outcome of the rebalance is
// unknown.
func (c *Client) Follow(ctx context.Context, id string) iter.Seq2[Update, error] {
	return func(yield func(Update, error) bool) {
		for update, err := range stream[Update](ctx, c, path("/rebalances", id, "progress")) {
			last := err != nil || update.Report != nil || update.Problem != nil
			if !yield(update, err) || last {
				return
			}
		}
		yield(Update{}, c.noAnswer(ctx, io.ErrUnexpectedEOF))
	}
}

// FollowOn is like [Client.Follow], for a rebalance that survives the loss of its manager. If the
// manager is lost, FollowOn waits for the next manager to resume the rebalance, and yields an error
// if no manager answers for five minutes. The callback waiting, which may be nil, is called with
// the cause once per outage. Use FollowOn instead of Follow if [Started].Resumes is set.
func (c *Client) FollowOn(ctx context.Context, id string, waiting func(why error)) iter.Seq2[Update, error] {
	return func(yield func(Update, error) bool) {
		answered, notified := time.Now(), false
		for {
			interrupted, lost := false, error(nil)
			for update, err := range c.Follow(ctx, id) {
				interrupted = update.Report != nil && update.Report.Outcome == cluster.Interrupted
				switch {
				case err != nil:
					lost = err
				case update.Problem != nil:
					lost = update.Problem
				case !interrupted:
					answered, notified = time.Now(), false
					if !yield(update, nil) || update.Report != nil {
						return
					}
				}
			}
			var refused *Problem
			if interrupted || (errors.As(lost, &refused) && refused.Code == CodeNoRebalance) {
				var report *cluster.Report
				if report, lost = c.reportUnlessPending(ctx, id); report != nil {
					yield(Update{Report: report}, nil)
					return
				}
				if lost == nil {
					answered = time.Now()
				}
			}
			if (errors.As(lost, &refused) && !isTemporary(refused)) || ctx.Err() != nil || time.Since(answered) > maxOutage {
				yield(Update{}, lost)
				return
			}
			if lost != nil && !notified && waiting != nil {
				notified = true
				waiting(lost)
			}
			timing.Sleep(ctx, retryInterval)
		}
	}
}

// isTemporary reports whether a refusal may be due to a change of leader, so that the request is
// worth repeating.
func isTemporary(p *Problem) bool {
	return p.Code == CodeClosing || p.Code == CodeFailed || p.Code == CodeNotLeader
}

// reportUnlessPending returns the final report of an interrupted rebalance, or nil if a manager has
// yet to resume that rebalance.
//
// A resumed rebalance runs under a new ID, and its report has the original ID in RetryOf. So this
// returns the newest report whose ID or RetryOf matches.
func (c *Client) reportUnlessPending(ctx context.Context, id string) (*cluster.Report, error) {
	if pending, err := c.PendingRetry(ctx); err != nil || pending.RebalanceID == id {
		return nil, err
	}
	reports, err := c.Reports(ctx)
	if err != nil {
		return nil, err
	}
	for _, report := range reports {
		if report.ID == id || report.RetryOf == id {
			return &report, nil
		}
	}
	// There is no such report. Ask for it anyway, so that the caller gets the manager's own error.
	return c.Report(ctx, id)
}
