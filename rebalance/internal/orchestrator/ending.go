package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A rebalance ends in up to four steps: handleRebalanceEnd receives the report; nodes are failed
// over or removed, if the request asks for that; finish saves the report; and announceEnd announces
// it. Only then can another operation start.

// endStep is a message that the orchestrator sends itself while it ends a rebalance. Some steps of
// that, such as removing nodes or saving the report, run in a background goroutine. When the
// goroutine is done, this message makes the orchestrator call the next step with the report.
type endStep struct {
	step   func(c *actors.Context, report cluster.Report)
	report cluster.Report
}

// handleRebalanceEnd handles the rebalancer's report, or a substitute if the rebalancer died.
func (o *orchestrator) handleRebalanceEnd(c *actors.Context, report cluster.Report) {
	if o.run == nil || o.run.id != report.ID || o.run.over || o.suspends(report) {
		return
	}
	switch request := o.run.order; {
	case report.Outcome != cluster.Complete:
		o.finish(c, report)
	case request.Kind == rebalancer.GracefulFailover:
		o.beginFailover(c, report)
	case len(request.Remove) > 0:
		o.run.over = true
		c.Go(func(ctx context.Context) any {
			if err := o.removeNodes(ctx, request); err != nil {
				report.Outcome, report.Err = cluster.Failed, err
				progress.FinishReport(&report)
			}
			return endStep{o.finish, report}
		})
	default:
		o.finish(c, report)
	}
}

// beginFailover starts the failover at the end of a graceful failover's rebalance, unless the
// rebalance was stopped in the meantime. When the failover ends, an operationEnded message arrives,
// and finish is called.
func (o *orchestrator) beginFailover(c *actors.Context, report cluster.Report) {
	id := o.callers.newID()
	effects, ok := o.machine.failoverAfter(id, report.ID)
	if !ok {
		report.Outcome, report.Err = cluster.Stopped, cluster.ErrStopped
		progress.FinishReport(&report)
		o.finish(c, report)
		return
	}
	o.run.over, o.run.report = true, report
	request := cluster.FailoverRequest{Nodes: o.run.order.Graceful, Who: report.Who, Reason: report.Reason}
	drained := lists.Keep(request.Nodes, o.hasOnlyReplicas)
	o.callers.operations[id] = operationCall{failing: request.Nodes, work: func(ctx context.Context) (any, error) {
		result, err := o.Failovers.Run(ctx, catalog.Requested(request))
		if err == nil && result.Err == nil {
			o.Failovers.RecordDrained(ctx, drained)
		}
		return result, err
	}}
	o.perform(c, effects)
}

// hasOnlyReplicas reports whether a node whose actives have moved away has no old copies either,
// which could have changes that their actives lack.
func (o *orchestrator) hasOnlyReplicas(node string) bool {
	for _, repair := range o.Snapshot.View().Repairs {
		if len(repair.Bucket.KeptChanges.On(node)) > 0 {
			return false
		}
	}
	member, _ := o.Members.Member(node)
	return member.Membership == cluster.Active && !slices.Contains(o.Members.Latest().RejoiningNodes(), node)
}

// removeTimeout is the timeout for removing a node, which includes removing the cluster's identity
// from its engine.
const removeTimeout = 20 * time.Second

// removeNodes removes as many as it can of the nodes that the rebalance order asks to remove. It
// returns an error if a node remains and the rebalance must therefore count as failed.
func (o *orchestrator) removeNodes(ctx context.Context, order rebalancer.Order) (failure error) {
	for _, name := range order.Remove {
		_, err := workercmd.WithTimeout(ctx, removeTimeout, func(ctx context.Context) (struct{}, error) {
			if err := o.awaitNewBuckets(ctx); err != nil {
				return struct{}{}, err
			}
			return struct{}{}, o.RemoveNode(ctx, name, cluster.Removal{AllowLoss: order.AllowLoss})
		})
		if err == nil || errors.Is(err, cluster.ErrUnknownNode) {
			continue
		}
		o.log.Warn("node_not_removed", "node", name, "err", err)
		// The node couldn't be removed. That fails the rebalance, except in two cases:
		//
		//   - The rebalance only covered some buckets, and the other buckets still use the node.
		//   - The rebalance is one step of a reconciliation. The next step tries the removal again,
		//     and reports the result.
		isExpected := len(order.Buckets) > 0 && errors.As(err, new(*cluster.NodeInUseError))
		if failure == nil && !isExpected && order.Kind != rebalancer.Reconciliation {
			failure = fmt.Errorf("node %s was not removed: %w", name, err)
		}
	}
	return failure
}

// finish saves a rebalance's report, and announces its end.
//
// A success is announced only after the save, because until then a crash would leave the rebalance
// recorded as unfinished. The same goes for a stopped rebalance, if the next manager would
// otherwise resume it.
func (o *orchestrator) finish(c *actors.Context, report cluster.Report) {
	report.RetryOf = o.run.retryOf
	if report.Outcome == cluster.Stopped {
		report.StoppedBy = o.run.stoppedBy
	}
	if report.Outcome == cluster.Stopped && o.run.stopped != nil {
		report.Err = o.run.stopped
		progress.FinishReport(&report)
	}
	if report.Outcome == cluster.Failed || (report.Outcome == cluster.Stopped && !o.Resumes()) {
		o.announceEnd(c, report)
		o.records.save(report, func() {})
		return
	}
	o.run.over = true
	self := c.Self()
	o.records.save(report, func() { self.Send(endStep{o.announceEnd, report}) })
}

// announceEnd publishes a rebalance's report, and then lets the next operation start.
//
// The order of the steps matters. The report must be readable by the time the state becomes idle,
// and must be in the event log and the metrics by the time Wait returns.
func (o *orchestrator) announceEnd(c *actors.Context, report cluster.Report) {
	if o.run == nil || o.run.id != report.ID {
		return
	}
	// Nodes that were added back have kept their old copies for the moves to reuse. Let the janitor
	// delete the unused ones now, unless the rebalance failed because of diverged copies. In that
	// case the operator must decide what happens to them.
	if !errors.As(report.Err, new(*cluster.DivergedCopies)) {
		o.Janitor.EndReservations()
	}
	o.Snapshot.addReport(report)
	o.Runs.Publish(RunEvent{o.run.kind, cluster.RebalanceEnded{Report: report}})
	o.Events.Publish(cluster.RebalanceEnded{Report: report})
	o.run.state.End(&report)
	o.logEnd(report)
	request := o.run.order
	request.Paused = o.run.IsPaused()
	o.run = nil
	o.perform(c, o.machine.handleRebalanceEnd(report.ID, report.Outcome))
	if request.Kind.Resumes() {
		o.considerRetry(c, request, report)
	}
	o.perform(c, o.machine.endYield())
}

func (o *orchestrator) logEnd(report cluster.Report) {
	log := o.log.With("rebalance_id", report.ID, "moves", report.Moves, "moves_planned", report.MovesPlanned)
	switch report.Outcome {
	case cluster.Complete:
		log.Info("rebalance_complete")
	case cluster.Partial:
		log.Info("rebalance_partial", "err", report.Err)
	case cluster.Stopped:
		log.Info("rebalance_stopped")
	default:
		var down *cluster.NodeDownError
		if errors.As(report.Err, &down) && down.Err != nil {
			log = log.With("failed", down.Err)
		}
		log.Warn("rebalance_failed", "err", report.Err, "cause", report.Cause)
	}
}
