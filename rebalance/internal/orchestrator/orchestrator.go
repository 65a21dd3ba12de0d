package orchestrator

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
)

// orchestrator handles all requests to the cluster. It starts rebalances, failovers and janitor runs as its [orchestratorMachine] decides, and announces
// the results.
type orchestrator struct {
	actors.Base
	*Control
	retries *retries
	log     *slog.Logger

	machine *orchestratorMachine
	callers *callers
	// janitorReport is the janitor's last report.
	janitorReport cluster.JanitorReport

	// janitorTimer starts the next periodic run of the janitor.
	janitorTimer actors.Timer

	run          *runningRebalance
	crashPending bool
	// maintained is the last seen maintenance window, and maintenanceTimer identifies the current timer for its end. heldRetry is a retry that became due
	// during the window.
	maintained       *cluster.Maintenance
	maintenanceTimer int
	heldRetry        *retryDue
}

// crashPause combines several crashes into one janitor run, for example when a node dies.
const crashPause = 500 * time.Millisecond

// Name is the name of the process.
const Name = "orchestrator"

// The messages of the orchestrator. It also takes a [janitor.Request], which runs when nothing else does.
type (
	startCall struct {
		run     *Run
		request rebalancer.Order
	}
	stateCall struct{}
	// pendingRetryCall returns the *[cluster.PendingRetry], cancelRetryCall cancels it.
	pendingRetryCall struct{}
	cancelRetryCall  struct{}
	// idleCall fails if an operation is running, and names that operation.
	idleCall    struct{}
	stopOverdue struct{ run string }
	// orderRecorded means that an order to a rebalance was recorded for the next manager, or that this failed with err. Without a
	// command, it is an order to stop.
	orderRecorded struct {
		from    actors.From
		run     string
		command rebalancer.Command
		err     error
	}
	// throttleChanged means that the cluster has a new throttle.
	throttleChanged struct{}
	// replicationChanged is an event of a replication of any bucket.
	replicationChanged struct{ event dcp.Event }
	janitorTick        struct{}
	// settingsChanged means that the settings have changed.
	settingsChanged     struct{}
	replicationsCrashed struct{}
	// maintenanceChanged means that a maintenance window was opened, changed or closed. maintenanceDue means that it may have expired.
	maintenanceChanged struct{}
	maintenanceDue     struct{ timer int }
)

// Init starts the workers of all buckets in the store, and then the janitor.
func (o *orchestrator) Init(c *actors.Context) error {
	c.TrapExits()
	o.NodesReturned.Forward(c.Self(), nil)
	o.NodesChanged.Forward(c.Self(), func(is cluster.NodeChanged) any {
		if is.Before.State == cluster.NodeDown && is.After.State == cluster.NodeUp {
			return nodes.NodeReturned{Node: is.After.Node}
		}
		return nil
	})
	o.machine, o.callers = newOrchestratorMachine(), newCallers(o.Failovers)
	docs, err := o.Buckets.List(c.Ctx())
	if err != nil {
		return err
	}
	left, next, interrupted, err := o.reportInterrupted(c)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		err := o.Workers.Start(c.Ctx(), doc.Name, doc.Servers)
		if errors.Is(err, cluster.ErrUnknownNode) { // the janitor reports it again, and does what it can without the node
			o.log.Warn("members_not_started", "bucket", doc.Name, "err", err)
		} else if err != nil {
			return err
		}
	}
	cluster, _, err := o.Members.Read(c.Ctx())
	if err != nil {
		return err
	}
	if cluster.Failover != nil {
		o.resumeFailover(c, *cluster.Failover)
	}
	o.ReplicationEvents.Forward(c.Self(), func(e dcp.Event) any { return replicationChanged{e} })
	o.janitorTimer = c.SendAfter(o.Settings.Load().JanitorInterval, janitorTick{})
	o.maintain(c)
	reason := reasonStart
	switch {
	case o.maintained != nil && interrupted:
		reason = reasonInterrupted
	case o.maintained != nil:
		reason = janitor.ReasonResume
	}
	o.perform(c, o.machine.wantJanitor(0, reason)) // even without buckets: it asks the nodes which cluster they belong to
	if next != nil {
		if next.Throttle != nil {
			o.Throttle.Store(next.Throttle)
		}
		o.retries.resume(c, left, next)
	}
	return nil
}

func (o *orchestrator) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch m := msg.(type) {
	case startCall:
		o.start(c, from, m)
	case stopCall:
		if o.Resumes() {
			c.Go(func(ctx context.Context) any {
				return orderRecorded{from, m.run, nil, o.records.order(ctx, m.run, func(next *unfinished) { next.Stopping = true })}
			})
			break
		}
		o.perform(c, o.machine.stop(o.callers.add(from), m.run))
	case controlCall:
		if pause, ok := m.command.(rebalancer.PauseMoves); ok && o.Resumes() {
			c.Go(func(ctx context.Context) any {
				return orderRecorded{from, m.run, pause, o.records.order(ctx, m.run, func(next *unfinished) { next.Paused = pause.Paused })}
			})
			break
		}
		o.perform(c, o.machine.control(o.callers.add(from), m.run, m.command))
	case throttleChanged:
		o.log.Info("throttle_changed", "moves_per_node", o.Throttle.Load().MovesPerNode,
			"bytes_per_second", o.Throttle.Load().BytesPerSecond)
		if o.run != nil && o.run.pid != nil {
			c.Send(o.run.pid, rebalancer.ThrottleChanged{})
		}
		if o.run == nil || !o.Resumes() {
			from.Reply(nil)
			break
		}
		run, throttle := o.run.id, o.Settings.Load().Commanded(o.Throttle.Load())
		c.Go(func(ctx context.Context) any {
			if err := o.records.order(ctx, run, func(next *unfinished) { next.Throttle = throttle }); err != nil {
				o.log.Info("throttle_not_recorded", "rebalance_id", run, "err", err) // the rebalance has ended, or has only just begun
			}
			from.Reply(nil)
			return nil
		})
	case settingsChanged:
		o.janitorTimer.Stop()
		o.janitorTimer = c.SendAfter(o.Settings.Load().JanitorInterval, janitorTick{})
		o.retries.configure(c, o.Settings.Load().Retry)
		from.Reply(nil)
	case janitor.Request:
		o.perform(c, o.machine.wantJanitor(o.callers.add(from), m.Reason, m.Buckets...))
	case failoverCall:
		id := o.callers.add(from)
		o.callers.failover(id, m)
		o.perform(c, o.machine.failover(id))
	case changeCall:
		id := o.callers.add(from)
		o.callers.change(id, m.change)
		o.perform(c, o.machine.change(id))
	case pendingRetryCall:
		from.Reply(o.retries.pending(c))
	case maintenanceChanged:
		o.maintain(c)
		from.Reply(nil)
	case cancelRetryCall:
		o.retries.cancel(c)
		from.Reply(nil)
	case stateCall:
		from.Reply(o.machine.state)
	case idleCall:
		from.Fail(o.machine.busy())
	default:
		return o.Base.HandleCall(c, from, msg)
	}
	return nil
}

func (o *orchestrator) start(c *actors.Context, from actors.From, m startCall) {
	effects, accepted := o.machine.start(o.callers.add(from), m.run.id)
	if accepted {
		o.take(c, &runningRebalance{Run: m.run, request: m.request})
	}
	o.perform(c, effects)
}

// retry starts a rebalance that no caller waits for, unless something else is running.
func (o *orchestrator) retry(c *actors.Context, run *runningRebalance) {
	effects, accepted := o.machine.start(o.callers.nobody(), run.id)
	if !accepted {
		o.retries.refused(c)
		return
	}
	o.take(c, run)
	o.perform(c, effects)
	if run.request.Paused {
		o.perform(c, o.machine.control(o.callers.nobody(), run.id, rebalancer.PauseMoves{Paused: true}))
	}
}

// take makes an accepted rebalance the current one, and cancels a pending retry.
func (o *orchestrator) take(c *actors.Context, run *runningRebalance) {
	run.started, run.state.Keep = c.Clock().Now(), run.request.Keep
	run.origin = cluster.Origin{Who: run.request.Who, Reason: run.request.Reason}
	if run.request.Plan != nil {
		run.state.Keep = planner.NodeNames(run.request.Plan)
	}
	o.run = run
	o.retries.started(c, run.id)
}

func (o *orchestrator) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case rebalancer.Ended:
		o.ended(c, m.Report)
		c.Exit(m.PID, actors.Normal) // late commands expect a normal exit; see controlResult
	case endStep:
		m.step(c, m.report)
	case orderRecorded:
		if m.err != nil && !errors.Is(m.err, store.ErrNotFound) && !errors.Is(m.err, store.ErrConflict) { // otherwise the rebalance has ended
			o.log.Warn("order_not_recorded", "rebalance_id", m.run, "err", m.err)
		}
		if m.command != nil {
			o.perform(c, o.machine.control(o.callers.add(m.from), m.run, m.command))
		} else {
			o.perform(c, o.machine.stop(o.callers.add(m.from), m.run))
		}
	case actors.Exit:
		o.rebalancerDied(c, m)
	case actors.Response:
		o.answered(c, m)
	case operationEnded:
		o.operationEnded(c, m)
	case retryChecked:
		if run := o.retries.checked(c, m); run != nil {
			o.retry(c, run)
		}
	case retryDue:
		if o.maintained != nil {
			o.heldRetry = &m
			break
		}
		o.retries.due(c, m)
	case maintenanceDue:
		if m.timer == o.maintenanceTimer {
			o.maintain(c)
		}
	case stopOverdue:
		o.perform(c, o.machine.stopOverdue(m.run))
	case janitorTick:
		o.janitorTimer = c.SendAfter(o.Settings.Load().JanitorInterval, janitorTick{})
		o.perform(c, o.machine.wantJanitor(0, janitor.ReasonPeriodic))
		if o.machine.moving() && o.failedOverIsUp() { // the attempt at its return may have failed
			o.perform(c, o.machine.wantJanitor(0, janitor.ReasonOutdated))
		}
	case replicationChanged:
		o.replicationChanged(c, m.event)
	case nodes.NodeReturned:
		if m.Restarted && o.run != nil && o.run.pid != nil {
			c.Send(o.run.pid, m)
		}
		o.perform(c, o.machine.returned(m.Restarted))
		if (o.maintained != nil || o.machine.moving()) && (len(o.Members.FailedOver()) > 0 || len(o.Eraser.Left()) > 0) {
			o.perform(c, o.machine.wantJanitor(0, janitor.ReasonOutdated))
		}
	case replicationsCrashed:
		o.crashPending = false
		o.perform(c, o.machine.wantJanitor(0, reasonCrashed))
	default:
		return o.Base.HandleInfo(c, msg)
	}
	return nil
}

func (o *orchestrator) failedOverIsUp() bool {
	return slices.ContainsFunc(o.NodeStatuses(), func(n cluster.NodeStatus) bool {
		member, _ := o.Members.Member(n.Node)
		return member.Membership == cluster.FailedOver && n.State == cluster.NodeUp
	})
}

// replicationChanged runs the janitor after a crash, and when a stream waits for copies to be compared.
func (o *orchestrator) replicationChanged(c *actors.Context, event dcp.Event) {
	switch event.(type) {
	case dcp.ReplicationCrashed, dcp.ReplicationGaveUp, dcp.StreamHeld:
		if !o.crashPending {
			o.crashPending = true
			c.SendAfter(crashPause, replicationsCrashed{})
		}
	}
}

// maintenanceCheck is how often to check whether a maintenance window has ended, because the host may have been suspended meanwhile.
const maintenanceCheck = time.Minute

// maintain handles the opening, change or end of a maintenance window.
func (o *orchestrator) maintain(c *actors.Context) {
	before, now := o.maintained, o.Maintenance.Now()
	o.maintained = now
	o.maintenanceTimer++
	if now != nil {
		c.SendAfter(min(time.Until(now.Until), maintenanceCheck), maintenanceDue{o.maintenanceTimer})
	}
	switch {
	case now == before:
	case now != nil:
		o.log.Warn("maintenance_started", "until", now.Until, "who", now.Who, "reason", now.Reason)
		o.Events.Publish(cluster.MaintenanceStarted{Maintenance: *now})
		o.perform(c, o.machine.maintain(true))
	default:
		o.log.Info("maintenance_ended")
		c.Go(func(ctx context.Context) any {
			if err := o.Maintenance.Expire(ctx, before); err != nil {
				o.log.Warn("maintenance_not_saved", "err", err)
			}
			return nil
		})
		o.Events.Publish(cluster.MaintenanceEnded{At: c.Clock().Now()})
		o.perform(c, o.machine.maintain(false))
		if o.heldRetry != nil {
			o.retries.due(c, *o.heldRetry)
			o.heldRetry = nil
		}
	}
}

func (o *orchestrator) perform(c *actors.Context, effects []orchestratorEffect) {
	o.show() // publish the state before answering callers, who may ask for it next
	for _, effect := range effects {
		switch e := effect.(type) {
		case startRebalance:
			o.startRebalance(c)
		case stopRebalance:
			o.log.Info("rebalance_stopping", "rebalance_id", e.Run)
			o.run.stopped = o.stopCause()
			c.Send(o.run.pid, rebalancer.Stop{})
			c.SendAfter(o.Limits.Stop, stopOverdue{e.Run})
		case controlRebalance:
			o.log.Info("rebalance_steered", "rebalance_id", o.run.id, "order", e.Command.String())
			c.Request(o.run.pid, controlBackstop, e.Command, controlTag{e.ID})
		case killRebalance:
			c.Exit(o.run.pid, actors.Killed)
		case runJanitor:
			request := janitor.Request{Reason: e.Reason, Buckets: e.Buckets, Unattended: len(o.machine.thisRunFor) == 0}
			c.Request(c.System().Whereis(janitor.Name), janitorBackstop, request, e)
		case rescheduleJanitor:
			o.janitorTimer.Stop()
			o.janitorTimer = c.SendAfter(e.After, janitorTick{})
		case breakOffJanitor, interruptJanitor:
			c.Request(c.System().Whereis(janitor.Name), interruptBackstop, janitor.Interrupt{}, e)
		case startOperation:
			o.startOperation(c, e.Operation)
		case answerCaller:
			o.callers.answer(e.ID, o.janitorReport, e.Err)
		}
	}
	o.show()
}

// show publishes the current state.
func (o *orchestrator) show() {
	o.Snapshot.show(o.machine.state)
	if o.run != nil {
		o.run.state.ShowState(o.machine.state)
	}
}

// controlBackstop bounds the wait for an aborted move, which has watchdogs of its own.
const controlBackstop = time.Hour

// janitorBackstop bounds a run of the janitor, whose steps all have stricter limits.
const janitorBackstop = time.Hour

func (o *orchestrator) startRebalance(c *actors.Context) {
	run := o.run
	o.Snapshot.began(run.Run)
	o.log.Info("rebalance_started", "rebalance_id", run.id, "keep", run.request.Keep)
	o.Events.Publish(cluster.RebalanceStarted{ID: run.id, RetryOf: run.retryOf, At: run.started, Who: run.request.Who, Reason: run.request.Reason})
	pid, err := c.StartLink(rebalancer.New(o.Rebalances, run.id, run.request, c.Self(), run.state), actors.WithKind("rebalancer"))
	if err != nil {
		o.ended(c, run.broken(err, o.machine.state == cluster.Stopping, c.Clock().Now()))
		return
	}
	run.pid = pid
}

func (o *orchestrator) rebalancerDied(c *actors.Context, exit actors.Exit) {
	if o.run != nil && !o.run.over && exit.PID == o.run.pid {
		o.ended(c, o.run.broken(exit.Reason, o.machine.state == cluster.Stopping, c.Clock().Now()))
	}
}

// answered handles answers from the janitor and the rebalancer.
func (o *orchestrator) answered(c *actors.Context, r actors.Response) {
	if tag, ok := r.Tag.(controlTag); ok {
		o.perform(c, []orchestratorEffect{answerCaller{ID: tag.id, Err: controlResult(r)}})
		return
	}
	switch r.Tag.(type) {
	case breakOffJanitor:
		return
	case interruptJanitor:
		o.perform(c, o.machine.janitorInterrupted())
		return
	}
	if report, ok := r.Value.(cluster.JanitorReport); ok {
		o.janitorReport = report
		o.perform(c, o.machine.janitorReported(report, o.Settings.Load().JanitorInterval))
	}
	o.perform(c, o.machine.janitorDone(r.Err))
}

// Terminate stops the rebalancer. The processes are linked, but a normal exit doesn't propagate over a link.
func (o *orchestrator) Terminate(c *actors.Context, _ error) {
	if o.run != nil && o.run.pid != nil {
		c.Exit(o.run.pid, actors.Shutdown)
	}
}

// interruptBackstop bounds the wait for the janitor to stop. All its waits can be cancelled.
const interruptBackstop = time.Minute

func (o *orchestrator) startOperation(c *actors.Context, op operation) {
	if op.State == cluster.FailingOver && op.Run == "" {
		o.retries.started(c, "")
	}
	o.callers.begin(c, op)
}

// resumeFailover continues a failover that an earlier orchestrator did not complete.
func (o *orchestrator) resumeFailover(c *actors.Context, request cluster.FailoverRequest) {
	id := o.callers.nobody()
	o.callers.failover(id, failoverCall{request: request})
	o.log.Warn("failover_resumed", "nodes", request.Nodes)
	o.perform(c, o.machine.failover(id))
}

func (o *orchestrator) operationEnded(c *actors.Context, m operationEnded) {
	if m.operation.Run != "" {
		o.finish(c, o.run.failedOver(m, c.Clock().Now()))
		return
	}
	if !o.callers.answer(m.operation.ID, m.value, m.err) && m.err != nil {
		o.log.Warn("failover_failed", "err", m.err)
	}
	o.perform(c, o.machine.operationEnded(m.operation.ID))
}

// reportInterrupted reports on a rebalance that the last orchestrator left behind. It has to come before the janitor, which
// removes that rebalance's target.
func (o *orchestrator) reportInterrupted(c *actors.Context) (report cluster.Report, next *unfinished, found bool, err error) {
	report, next, found, err = o.records.interrupted(c.Ctx(), c.Clock().Now())
	if err != nil {
		return report, nil, false, err
	}
	if found {
		o.log.Warn("rebalance_interrupted", "rebalance_id", report.ID, "moves", report.Moves, "moves_planned", report.MovesPlanned)
		for _, run := range o.Snapshot.handles() {
			if run.id == report.ID {
				run.state.End(&report)
			}
		}
		o.Snapshot.ended(report)
		o.Events.Publish(cluster.RebalanceEnded{Report: report})
	}
	o.Snapshot.lost()
	o.Snapshot.show(o.machine.state)
	return report, next, found, nil
}

// stopCause returns the reason if the rebalance is being stopped for a failover.
func (o *orchestrator) stopCause() error {
	if nodes, ok := o.callers.failing[o.machine.waiting.ID]; ok {
		return &cluster.StoppedByFailover{Nodes: nodes}
	}
	return nil
}
