package orchestrator

import (
	"cmp"
	"context"
	"errors"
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

// orchestrator handles all requests to the cluster. It starts rebalances, failovers and janitor
// runs as its [orchestratorMachine] decides, and announces the results.
type orchestrator struct {
	actors.Base
	*Control
	machine *orchestratorMachine
	callers *callers
	run     *runningRebalance
	// closers wait for the running rebalance's takeovers, because the manager is closing.
	closers []actors.From

	// janitorReport is the janitor's last report, and janitorTimer starts its next periodic run.
	janitorReport cluster.JanitorReport
	janitorTimer  actors.Timer
	// confirmingTTLs means that [orchestrator.confirmTTLs] is running.
	confirmingTTLs bool

	// retryAt is when the pending retry is due.
	retry   *retryMachine
	retryAt time.Time
	// inherited is the ID of a rebalance that the previous manager left unfinished, and that this
	// manager is continuing. It is cleared when the continued rebalance ends, or when this manager
	// gives up on continuing it.
	inherited string
}

// Name is the name under which the orchestrator's process is registered.
const Name = "orchestrator"

// These are some of the messages that the orchestrator handles. Others include [operationCall],
// [controlCall], and a [wish] or a [turn] whose caller the orchestrator fills in.
type (
	startCall struct {
		run   *Run
		order rebalancer.Order
	}
	stateCall struct{}
	// pendingRetryCall asks for the *[cluster.PendingRetry]. cancelRetryCall cancels
	// the pending retry.
	pendingRetryCall struct{}
	cancelRetryCall  struct{}
	// idleCall asks whether the orchestrator is idle, and fails if an operation is running. If
	// orYielding is set, an automatic rebuild or failback doesn't count, because those can be
	// interrupted.
	idleCall    struct{ orYielding bool }
	stopOverdue struct{ run string }
	// commandRecorded reports the result of saving a stop, pause or resume command in the store.
	// err is nil if the command was saved.
	commandRecorded struct {
		from actors.From
		call controlCall
		err  error
	}
	// throttleChanged means that the cluster has a new throttle.
	throttleChanged struct{}
	// replicationChanged is an event of a replication of any bucket.
	replicationChanged struct{ event dcp.Event }
	janitorTick        struct{}
	settingsChanged    struct{}
	// replicationsCrashed is the timer message of [awaitCrashes].
	replicationsCrashed struct{}
	// nodeMoved means that a node has got a new address.
	nodeMoved struct{ to cluster.Node }
	// maintenanceChanged means that a maintenance window may have opened or ended.
	maintenanceChanged struct{}
)

// Init starts the workers of all buckets in the store, and then the janitor.
func (o *orchestrator) Init(c *actors.Context) error {
	c.TrapExits()
	o.NodesReturned.Forward(c.Self(), nil)
	o.NodesChanged.Forward(c.Self(), func(event cluster.NodeChanged) any {
		if event.Before.State == cluster.NodeDown && event.After.State == cluster.NodeUp {
			return nodes.NodeReturned{Node: event.After.Node}
		}
		return nil
	})
	if err := o.awaitNewBuckets(c.Ctx()); err != nil { // only an earlier orchestrator has counted them
		return err
	}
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
	stored, _, err := o.Members.Read(c.Ctx())
	if err != nil {
		return err
	}
	if stored.Failover != nil { // an earlier orchestrator did not complete it
		o.log.Warn("failover_resumed", "nodes", stored.Failover.Nodes)
		o.requestOperation(c, o.callers.newID(), o.failoverCall(*stored.Failover))
	}
	o.ReplicationEvents.Forward(c.Self(), func(e dcp.Event) any { return replicationChanged{e} })
	o.janitorTimer = c.SendAfter(o.Settings.Load().JanitorInterval, janitorTick{})
	o.followMaintenance(c)
	o.perform(c, o.machine.handleStart(interrupted))
	if next != nil {
		o.resume(c, left, next)
	}
	return nil
}

func (o *orchestrator) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch m := msg.(type) {
	case startCall:
		o.start(c, o.callers.add(from), &runningRebalance{Run: m.run, order: m.order})
	case controlCall:
		o.recordControl(c, from, m)
	case throttleChanged:
		o.handleThrottleChanged(c, from)
	case settingsChanged:
		o.janitorTimer.Stop()
		o.janitorTimer = c.SendAfter(o.Settings.Load().JanitorInterval, janitorTick{})
		o.performRetry(c, o.retry.configure(o.Settings.Load().Retry))
		from.Reply(nil)
	case wish:
		o.perform(c, o.machine.wantJanitor(m.by(o.callers.add(from))))
	case turn:
		m.caller = o.callers.add(from)
		o.perform(c, o.machine.awaitTurn(m))
	case operationCall:
		o.requestOperation(c, o.callers.add(from), m)
	case pendingRetryCall:
		from.Reply(o.pendingRetry(c))
	case maintenanceChanged:
		o.followMaintenance(c)
		from.Reply(nil)
	case cancelRetryCall:
		o.performRetry(c, o.retry.cancel())
		from.Reply(nil)
	case stateCall:
		from.Reply(o.machine.state)
	case idleCall:
		if m.orYielding && o.machine.canYield() {
			from.Reply(nil)
			break
		}
		from.Fail(o.machine.whyBusy())
	case closeCall:
		o.handleClose(c, from)
	case urgentCall:
		caller := o.callers.add(from)
		o.callers.urgent[caller] = m.call
		o.perform(c, o.machine.yield(caller))
	default:
		return o.Base.HandleCall(c, from, msg)
	}
	return nil
}

// start starts a rebalance, which cancels a pending retry. It returns false if the machine refuses.
func (o *orchestrator) start(c *actors.Context, caller int, run *runningRebalance) bool {
	effects, accepted := o.machine.start(caller, run.id, run.order.Kind)
	if accepted {
		run.started, run.state.Keep = c.Clock().Now(), run.order.Keep
		run.kind = run.order.Kind
		run.isPaused.Store(run.order.Paused)
		run.origin = cluster.Origin{Who: run.order.Who, Reason: run.order.Reason}
		if run.order.Plan != nil {
			run.state.Keep = planner.NodeNames(run.order.Plan)
		}
		o.run = run
		o.performRetry(c, o.retry.handleStarted(run.id))
	}
	o.perform(c, effects)
	if accepted && run.order.Paused {
		o.perform(c, o.machine.control(o.callers.newID(), run.id, rebalancer.PauseMoves{Paused: true}))
	}
	return accepted
}

// recordControl handles a command to a rebalance. If rebalances are resumed after a manager's
// crash, it first saves a stop, pause or resume command in the store, so that the command survives
// the crash too.
func (o *orchestrator) recordControl(c *actors.Context, from actors.From, m controlCall) {
	var record func(*unfinishedRebalance)
	switch command := m.command.(type) {
	case nil:
		record = func(u *unfinishedRebalance) { u.Stopping, u.StoppedBy = true, cmp.Or(u.StoppedBy, m.stoppedBy) }
	case rebalancer.PauseMoves:
		record = func(u *unfinishedRebalance) { u.Paused = command.Paused }
	}
	if record == nil || !o.Resumes() {
		o.control(c, from, m)
		return
	}
	c.Go(func(ctx context.Context) any {
		return commandRecorded{from, m, o.records.recordCommand(ctx, m.run, record)}
	})
}

func (o *orchestrator) control(c *actors.Context, from actors.From, m controlCall) {
	if m.command == nil {
		if o.machine.isMoving() && o.run.id == m.run {
			o.run.stoppedBy = m.stoppedBy
		}
		o.perform(c, o.machine.stop(o.callers.add(from), m.run))
	} else {
		o.perform(c, o.machine.control(o.callers.add(from), m.run, m.command))
	}
}

// handleThrottleChanged passes a new throttle on to the running rebalance, and records it for the
// next manager.
func (o *orchestrator) handleThrottleChanged(c *actors.Context, from actors.From) {
	throttle := o.Throttle.Load()
	o.log.Info("throttle_changed", "moves_per_node", throttle.MovesPerNode, "bytes_per_second", throttle.BytesPerSecond)
	if o.run != nil && o.run.pid != nil {
		c.Send(o.run.pid, rebalancer.ThrottleChanged{})
	}
	if o.run == nil || !o.Resumes() {
		from.Reply(nil)
		return
	}
	run, commanded := o.run.id, o.Settings.Load().Commanded(throttle)
	c.Go(func(ctx context.Context) any {
		if err := o.records.recordCommand(ctx, run, func(u *unfinishedRebalance) { u.Throttle = commanded }); err != nil {
			o.log.Info("throttle_not_recorded", "rebalance_id", run, "err", err) // the rebalance has ended, or has only just begun
		}
		from.Reply(nil)
		return nil
	})
}

func (o *orchestrator) requestOperation(c *actors.Context, caller int, call operationCall) {
	o.callers.operations[caller] = call
	if len(call.failing) > 0 {
		o.perform(c, o.machine.failover(caller))
	} else {
		o.perform(c, o.machine.change(caller))
	}
}

func (o *orchestrator) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case rebalancer.Ended:
		o.handleRebalanceEnd(c, m.Report)
		c.Exit(m.PID, actors.Normal) // late commands expect a normal exit; see controlResult
	case interruption:
		o.perform(c, o.machine.interrupt(m.kind, ErrNodeStopping))
	case bucketBegun:
		o.machine.beginBucket()
		o.publishState()
	case bucketEnded:
		o.perform(c, o.machine.endBucket())
	case endStep:
		m.step(c, m.report)
	case commandRecorded:
		// Storing the command fails with ErrNotFound or ErrConflict if the rebalance has already
		// ended. That needs no warning.
		if m.err != nil && !errors.Is(m.err, store.ErrNotFound) && !errors.Is(m.err, store.ErrConflict) {
			o.log.Warn("order_not_recorded", "rebalance_id", m.call.run, "err", m.err)
		}
		o.control(c, m.from, m.call)
	case actors.Exit:
		if o.run != nil && !o.run.over && m.PID == o.run.pid {
			o.handleRebalancerDied(c, m.Reason)
		}
	case actors.Response:
		o.handleAnswer(c, m)
	case operationEnded:
		o.handleOperationEnded(c, m)
	case retryChecked:
		o.performRetry(c, o.retry.handleCheck(m.check, m.err))
	case retryDue:
		o.performRetry(c, o.retry.handleDue(m.timer))
	case maintenanceChanged:
		o.followMaintenance(c)
	case stopOverdue:
		o.perform(c, o.machine.stopOverdue(m.run))
	case ttlsModified:
		o.confirmTTLs(c)
	case ttlsChecked:
		o.confirmingTTLs = false
		if m.again {
			c.SendAfter(ttlRetryInterval, ttlsModified{})
		}
	case janitorTick:
		o.confirmTTLs(c)
		o.janitorTimer = c.SendAfter(o.Settings.Load().JanitorInterval, janitorTick{})
		o.perform(c, o.machine.handleTick(o.failedOverIsUp()))
	case replicationChanged:
		// A held stream can't open until the janitor has compared the vbucket's copies.
		switch m.event.(type) {
		case dcp.ReplicationCrashed, dcp.ReplicationGaveUp, dcp.StreamHeld:
			o.perform(c, o.machine.handleCrash())
		}
	case nodes.NodeReturned:
		if m.Restarted && o.run != nil && o.run.pid != nil {
			c.Send(o.run.pid, m)
		}
		o.perform(c, o.machine.handleNodeReturn(m.Restarted, len(o.Members.FailedOver()) > 0 || len(o.Eraser.Left()) > 0))
	case nodeMoved:
		o.handleNodeMoved(c, m)
	case replicationsCrashed:
		o.perform(c, o.machine.handleCrashesOver())
	default:
		return o.Base.HandleInfo(c, msg)
	}
	return nil
}

func (o *orchestrator) failedOverIsUp() bool {
	return len(o.Members.FailedOver()) > 0 && slices.ContainsFunc(o.NodeStatuses(), func(n cluster.NodeStatus) bool {
		member, _ := o.Members.Member(n.Node)
		return member.Membership == cluster.FailedOver && n.State == cluster.NodeUp
	})
}

// movedNodeInterval is how often to check whether a node is up at its new address.
const movedNodeInterval = time.Second

func (o *orchestrator) handleNodeMoved(c *actors.Context, m nodeMoved) {
	isUp := func(n cluster.NodeStatus) bool {
		return n.Node == m.to.Name && n.State == cluster.NodeUp && (n.Agent == nil || n.Agent.State == cluster.AgentConnected)
	}
	if now, _ := o.Members.Get(m.to.Name); IsReaddressed(now, m.to) { // the node has moved again
		return
	}
	effects, again := o.machine.handleMovedNode(slices.ContainsFunc(o.NodeStatuses(), isUp))
	o.perform(c, effects)
	if again {
		c.SendAfter(movedNodeInterval, m)
	}
}

// NodeMoved must be called when a member has got a new address. It doesn't wait.
func (c *Control) NodeMoved(to cluster.Node) { c.orchestrator().Send(nodeMoved{to}) }

// IsReaddressed reports whether two descriptions of a node differ in an address.
func IsReaddressed(from, to cluster.Node) bool {
	return from.Addr != to.Addr || from.Agent != to.Agent || from.SystemPort != to.SystemPort
}

// followMaintenance tells the machines if a maintenance window has opened or ended.
func (o *orchestrator) followMaintenance(c *actors.Context) {
	if isOpen := o.InMaintenance(); isOpen != o.machine.inMaintenance {
		o.perform(c, o.machine.setMaintenance(isOpen))
		o.performRetry(c, o.retry.setMaintenance(isOpen))
	}
}

func (o *orchestrator) perform(c *actors.Context, effects []orchestratorEffect) {
	o.publishState() // publish the state before answering callers, who may ask for it next
	for _, effect := range effects {
		switch e := effect.(type) {
		case startRebalance:
			o.startRebalance(c)
		case stopRebalance:
			o.log.Info("rebalance_stopping", "rebalance_id", e.Run)
			o.run.stopped = e.Why
			if next, waits := o.callers.operations[o.machine.waiting.ID]; waits {
				o.run.stopped = &cluster.StoppedByFailover{Nodes: next.failing}
			}
			c.Send(o.run.pid, rebalancer.Stop{})
			c.SendAfter(o.Limits.Stop, stopOverdue{e.Run})
		case controlRebalance:
			o.log.Info("rebalance_steered", "rebalance_id", o.run.id, "order", e.Command.String())
			if pause, ok := e.Command.(rebalancer.PauseMoves); ok {
				o.run.isPaused.Store(pause.Paused)
			}
			c.Request(o.run.pid, controlBackstop, e.Command, e)
		case killRebalance:
			c.Exit(o.run.pid, actors.Killed)
		case runJanitor:
			c.Request(c.System().Whereis(janitor.Name), janitorBackstop, e.Request, e)
		case awaitCrashes:
			c.SendAfter(e.After, replicationsCrashed{})
		case handleCallAgain:
			from, call := o.callers.takeUrgent(e.ID)
			if err := o.HandleCall(c, from, call); err != nil {
				from.Fail(err)
			}
		case rescheduleJanitor:
			o.janitorTimer.Stop()
			o.janitorTimer = c.SendAfter(e.After, janitorTick{})
		case cancelJanitor, interruptJanitor:
			c.Request(c.System().Whereis(janitor.Name), interruptBackstop, janitor.Interrupt{}, e)
		case startOperation:
			if e.Operation.State == cluster.FailingOver && e.Operation.Run == "" {
				o.performRetry(c, o.retry.cancel())
			}
			o.callers.begin(c, e.Operation, o.awaitNewBuckets)
		case answerCaller:
			o.callers.answer(e.ID, o.janitorReport, e.Err)
		}
	}
	o.publishState()
}

// publishState publishes the current state.
func (o *orchestrator) publishState() {
	o.Snapshot.setState(o.machine.state)
	o.isCreatingBucket.Store(o.machine.newBuckets > 0)
	if o.run != nil {
		o.run.state.ShowState(o.machine.state)
	}
}

// These timeouts should never expire. They only exist so that no request can wait for ever.
const (
	// controlBackstop is the timeout of a command to the rebalancer. It is long because a command
	// that aborts a move waits until the move has ended.
	controlBackstop = time.Hour
	// janitorBackstop bounds a run of the janitor, whose steps all have shorter timeouts.
	janitorBackstop = time.Hour
	// interruptBackstop is the timeout for interrupting the janitor. The janitor should stop much
	// sooner, because everything that it waits for can be cancelled.
	interruptBackstop = time.Minute
)

func (o *orchestrator) startRebalance(c *actors.Context) {
	run := o.run
	o.Snapshot.addRun(run.Run)
	o.log.Info("rebalance_started", "rebalance_id", run.id, "keep", run.order.Keep)
	started := cluster.RebalanceStarted{ID: run.id, RetryOf: run.retryOf, At: run.started, Who: run.order.Who, Reason: run.order.Reason}
	o.Runs.Publish(RunEvent{run.kind, started})
	o.Events.Publish(started)
	process := rebalancer.New(o.Rebalances, o.records, run.id, run.order, c.Self(), run.state)
	pid, err := c.StartLink(process, actors.WithKind("rebalancer"))
	if err != nil {
		o.handleRebalancerDied(c, err)
		return
	}
	run.pid = pid
}

func (o *orchestrator) handleRebalancerDied(c *actors.Context, reason error) {
	o.handleRebalanceEnd(c, o.run.crashReport(reason, o.machine.state == cluster.Stopping, c.Clock().Now()))
}

// handleAnswer handles answers from the janitor and the rebalancer. Each request is tagged with the
// state machine's effect that caused it. The answer to a cancelJanitor effect needs no action.
func (o *orchestrator) handleAnswer(c *actors.Context, r actors.Response) {
	switch e := r.Tag.(type) {
	case controlRebalance:
		o.perform(c, []orchestratorEffect{answerCaller{ID: e.ID, Err: controlResult(r)}})
	case interruptJanitor:
		o.perform(c, o.machine.handleJanitorInterrupted())
	case runJanitor:
		if report, ok := r.Value.(cluster.JanitorReport); ok {
			o.janitorReport = report
			o.perform(c, o.machine.handleJanitorReported(report, o.Settings.Load().JanitorInterval))
		}
		o.perform(c, o.machine.handleJanitorDone(r.Err))
	}
}

// Terminate stops the rebalancer. The processes are linked, but a normal exit doesn't propagate
// over a link.
func (o *orchestrator) Terminate(c *actors.Context, _ error) {
	if o.run != nil && o.run.pid != nil {
		c.Exit(o.run.pid, actors.Shutdown)
	}
}

func (o *orchestrator) handleOperationEnded(c *actors.Context, m operationEnded) {
	if m.operation.Run != "" {
		o.finish(c, o.run.completeFailoverReport(m, c.Clock().Now()))
		return
	}
	if !o.callers.answer(m.operation.ID, m.value, m.err) && m.err != nil {
		o.log.Warn("failover_failed", "err", m.err)
	}
	o.perform(c, o.machine.handleOperationEnded(m.operation.ID))
}

// reportInterrupted publishes a report for a rebalance that the previous orchestrator left
// unfinished. It must run before the janitor, because the report needs the rebalance's target map,
// which the janitor removes.
func (o *orchestrator) reportInterrupted(c *actors.Context) (report cluster.Report, next *unfinishedRebalance, found bool, err error) {
	left, found, err := o.records.interruptedReport(c.Ctx(), c.Clock().Now())
	report = left.Report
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
		o.Snapshot.addReport(report)
		o.Runs.Publish(RunEvent{left.Kind, cluster.RebalanceEnded{Report: report}})
		o.Events.Publish(cluster.RebalanceEnded{Report: report})
	}
	o.Snapshot.reset()
	o.publishState()
	return report, left.Unfinished, found, nil
}
