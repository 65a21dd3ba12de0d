package orchestrator

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// orchestratorMachine decides what the cluster does next: one rebalance, failover or change of
// members at a time, and the janitor's repairs only in between. It has no goroutine, clock or
// logger.
type orchestratorMachine struct {
	state cluster.State
	// run is the current rebalance.
	run string

	janitorRunning bool
	// thisRunFor lists the callers that are waiting for the janitor's current run to end.
	// nextRunFor lists those that are waiting for its next run.
	thisRunFor, nextRunFor []int
	// rerun is the reason for the janitor run that is queued, or "" if none is queued. rerunOf
	// lists the buckets that the queued run has to cover; nil means all.
	rerun   string
	rerunOf []string
	// outdated is true if a janitor run with the reason [janitor.ReasonOutdated] is queued. Such a
	// run does only one thing: it stops a returning node from serving outdated copies. That is
	// urgent, so it is the only kind of run that may start during a rebalance.
	outdated bool
	// retries is how many more times a failed janitor run is retried without waiting for the usual
	// interval. It is set when an engine restarts, because the engine refuses clients until the
	// janitor has admitted them.
	retries int
	// inMaintenance means that a maintenance window is open, so the janitor does not run
	// automatically.
	inMaintenance bool
	// followUps is how many more periodic janitor runs are allowed despite the maintenance window.
	// They finish the repair of a node whose address has changed during the window.
	followUps int

	// operation is the current failover or membership change. begun is false while that operation
	// is still waiting for the janitor to stop.
	operation operation
	begun     bool
	// waiting is the failover that starts next. Its ID is 0 if there is none.
	waiting operation
}

// orchestratorEffect is an action that an [orchestratorMachine] asks the [orchestrator] to carry
// out.
type orchestratorEffect interface{ isOrchestratorEffect() }

type (
	// startRebalance starts the rebalance. Its end is reported to
	// orchestratorMachine.handleRebalanceEnd.
	startRebalance struct{}
	// stopRebalance stops the rebalance, and calls orchestratorMachine.stopOverdue if that takes
	// too long.
	stopRebalance struct{ Run string }
	// killRebalance kills the rebalancer's process.
	killRebalance struct{}
	// runJanitor starts a janitor run. Its end is reported to
	// orchestratorMachine.handleJanitorDone.
	runJanitor struct {
		Reason string
		// Buckets limits the run to these buckets; nil means all.
		Buckets []string
	}
	// rescheduleJanitor restarts the timer for the next periodic janitor run, with the given delay.
	rescheduleJanitor struct{ After time.Duration }
	// cancelJanitor cancels the current run so that the next one can start. Its end is still
	// reported to orchestratorMachine.handleJanitorDone.
	cancelJanitor struct{}
	// answerCaller sends the reply to a waiting caller. If that caller requested a janitor run, the
	// reply is the janitor's last report.
	answerCaller struct {
		ID  int
		Err error
	}
)

func (startRebalance) isOrchestratorEffect()    {}
func (stopRebalance) isOrchestratorEffect()     {}
func (killRebalance) isOrchestratorEffect()     {}
func (runJanitor) isOrchestratorEffect()        {}
func (rescheduleJanitor) isOrchestratorEffect() {}
func (cancelJanitor) isOrchestratorEffect()     {}
func (answerCaller) isOrchestratorEffect()      {}

// These are reasons for running the janitor, in addition to those that package janitor defines.
const (
	reasonFailed      = "rebalance failed"
	reasonStopped     = "rebalance stopped"
	reasonAborted     = "moves aborted"
	reasonCrashed     = "link lost"
	reasonStart       = "start"
	reasonCreated     = "bucket created"
	reasonFlushed     = "bucket flushed"
	reasonMembers     = "members changed"
	reasonMaintenance = "maintenance ended"
	reasonInterrupted = "rebalance interrupted"
)

// isAutomatic reports whether a janitor run was requested by the manager itself, not by a command.
func isAutomatic(reason string) bool {
	return reason == janitor.ReasonPeriodic || reason == reasonCrashed || reason == reasonStart || reason == janitor.ReasonReturned
}

// setMaintenance handles the beginning and the end of a maintenance window. At the end the janitor
// runs, to catch up on everything it has missed.
func (m *orchestratorMachine) setMaintenance(on bool) []orchestratorEffect {
	m.inMaintenance, m.followUps = on, 0
	if !on {
		return m.wantJanitor(0, reasonMaintenance)
	}
	if isAutomatic(m.rerun) {
		m.rerun = ""
	}
	return nil
}

func newOrchestratorMachine() *orchestratorMachine { return &orchestratorMachine{state: cluster.Idle} }

// start handles a request for a rebalance, and reports whether it is accepted. It is accepted even
// while the janitor runs: the rebalance then waits for the janitor.
func (m *orchestratorMachine) start(caller int, run string) (effects []orchestratorEffect, accepted bool) {
	if m.state != cluster.Idle {
		return []orchestratorEffect{answerCaller{ID: caller, Err: m.whyBusy()}}, false
	}
	m.state = cluster.Rebalancing
	m.run = run
	m.rerun = ""
	effects = []orchestratorEffect{startRebalance{}, answerCaller{ID: caller}}
	for _, late := range m.nextRunFor {
		effects = append(effects, answerCaller{ID: late, Err: cluster.ErrRebalanceRunning})
	}
	m.nextRunFor = nil
	return effects, true
}

// stop handles a request to stop a rebalance. A rebalance that has ended counts as stopped.
func (m *orchestratorMachine) stop(caller int, run string) []orchestratorEffect {
	effects := []orchestratorEffect{answerCaller{ID: caller}}
	if m.isMoving() && m.run == run {
		m.state = cluster.Stopping
		effects = append(effects, stopRebalance{run})
	}
	return effects
}

// stopOverdue kills a rebalance that takes too long to stop.
func (m *orchestratorMachine) stopOverdue(run string) []orchestratorEffect {
	if m.state == cluster.Stopping && m.run == run {
		return []orchestratorEffect{killRebalance{}}
	}
	return nil
}

// handleRebalanceEnd handles the end of the rebalance.
func (m *orchestratorMachine) handleRebalanceEnd(run string, outcome cluster.Outcome) []orchestratorEffect {
	if m.state == cluster.Idle || m.run != run {
		return nil
	}
	if m.operation.ID != 0 && m.operation.Run == run {
		return m.handleOperationEnded(m.operation.ID) // this is the end of a graceful failover
	}
	m.state, m.run = cluster.Idle, ""
	if m.waiting.ID != 0 {
		return m.beginWaiting()
	}
	switch outcome {
	case cluster.Failed:
		return m.wantJanitor(0, reasonFailed)
	case cluster.Stopped:
		return m.wantJanitor(0, reasonStopped)
	case cluster.Partial:
		return m.wantJanitor(0, reasonAborted)
	}
	return m.next()
}

// whyBusy returns why a new operation cannot start now, or nil if the state is [cluster.Idle].
func (m *orchestratorMachine) whyBusy() error {
	switch m.state {
	case cluster.Idle:
		return nil
	case cluster.FailingOver:
		return cluster.ErrFailoverRunning
	case cluster.ChangingMembers:
		return cluster.ErrMembersChanging
	}
	return cluster.ErrRebalanceRunning
}

// wantJanitor requests a janitor run. caller is 0 if no caller waits. buckets limits the run to
// those buckets; empty means all. If the janitor is already running, it runs once more afterwards,
// because buckets that it has already checked may have changed.
func (m *orchestratorMachine) wantJanitor(caller int, reason string, buckets ...string) []orchestratorEffect {
	if caller == 0 && m.inMaintenance && isAutomatic(reason) {
		if reason != janitor.ReasonPeriodic || m.followUps == 0 {
			return nil
		}
		m.followUps--
	}
	if reason == janitor.ReasonOutdated && m.isMoving() { // that run touches no copy that a move may use
		m.outdated = true
		return m.next()
	}
	if reason == janitor.ReasonOutdated && m.rerun != "" {
		return nil // the run that is already queued covers this
	}
	if m.state != cluster.Idle {
		if caller == 0 {
			// The janitor can't run during a rebalance or similar operation, so automatic requests
			// are normally dropped. But a node's return or the end of maintenance is reported only
			// once, so queue those requests.
			if reason == janitor.ReasonReturned || reason == reasonMaintenance || reason == janitor.ReasonOutdated {
				m.runOnceMore(reason, nil)
			}
			return nil
		}
		return []orchestratorEffect{answerCaller{ID: caller, Err: m.whyBusy()}}
	}
	if caller != 0 {
		m.nextRunFor = append(m.nextRunFor, caller)
	}
	if m.janitorRunning && reason == janitor.ReasonPeriodic {
		return nil
	}
	m.runOnceMore(reason, buckets)
	return m.next()
}

// runOnceMore queues another janitor run for the given buckets, or for all buckets if the list is
// nil. If a run is already queued, the two requests are merged into one.
func (m *orchestratorMachine) runOnceMore(reason string, buckets []string) {
	switch {
	case m.rerun == "":
	case buckets == nil || m.rerunOf == nil:
		buckets = nil
	default:
		buckets = lists.Union(m.rerunOf, buckets)
	}
	m.rerun, m.rerunOf = reason, buckets
}

// handleNodeReturn requests a janitor run when a node can be reached again.
//
// If the node's engine has restarted, it refuses clients until the janitor has checked it. So a
// janitor run that is already in progress is cancelled, to start the new one sooner. Callers that
// were waiting for the cancelled run get the new run's report.
func (m *orchestratorMachine) handleNodeReturn(restarted bool) []orchestratorEffect {
	if restarted {
		m.retries = restartRetries
	}
	effects := m.wantJanitor(0, janitor.ReasonReturned)
	if restarted && m.state == cluster.Idle && m.rerun == janitor.ReasonReturned {
		m.nextRunFor, m.thisRunFor = append(m.thisRunFor, m.nextRunFor...), nil
		effects = append(effects, cancelJanitor{})
	}
	return effects
}

// maxFollowUps limits the extra janitor runs after a node's address has changed during a
// maintenance window, when the janitor is otherwise off. Without a limit, a replica that never
// catches up would keep the janitor running for the whole window.
const maxFollowUps = 30

// handleMovedNodeUp runs the janitor when a node has become reachable at its new address during a
// maintenance window. No automatic run would repair the node, because the window suspends those
// runs.
func (m *orchestratorMachine) handleMovedNodeUp() []orchestratorEffect {
	m.retries, m.followUps = restartRetries, maxFollowUps
	return m.wantJanitor(0, reasonMembers)
}

// catchUpInterval is the longest time between two janitor runs while replicas are catching up with
// their actives. The cluster only counts as healthy again once a janitor run has seen that they
// have caught up. A long interval would delay that.
const catchUpInterval = 2 * time.Second

// restartRetries is how many times a failed janitor run is retried promptly after an engine has
// restarted. Further attempts wait for the usual interval.
const restartRetries = 3

// handleJanitorReported handles the report of a janitor run. interval is the usual time
// between two runs.
func (m *orchestratorMachine) handleJanitorReported(report cluster.JanitorReport, interval time.Duration) []orchestratorEffect {
	soon := slices.ContainsFunc(report.Buckets, func(b cluster.JanitorBucketReport) bool { return b.CatchingUp > 0 })
	switch {
	case m.rerun != "": // this run may have begun before the restart, and another one follows
	case report.Problem() == nil:
		m.retries = 0
	case m.retries > 0:
		m.retries--
		soon = true
	}
	if !soon && m.rerun == "" {
		m.followUps = 0
	}
	if soon && catchUpInterval < interval {
		return []orchestratorEffect{rescheduleJanitor{catchUpInterval}}
	}
	return nil
}

// handleJanitorDone handles the end of a janitor run.
func (m *orchestratorMachine) handleJanitorDone(err error) (effects []orchestratorEffect) {
	for _, caller := range m.thisRunFor {
		effects = append(effects, answerCaller{ID: caller, Err: err})
	}
	m.janitorRunning, m.thisRunFor = false, nil
	return append(effects, m.next()...)
}

// next starts the queued janitor run, if there is one and it may start.
func (m *orchestratorMachine) next() []orchestratorEffect {
	hasNothingElse := m.state == cluster.Idle && m.rerun == ""
	if m.outdated && (m.isMoving() || hasNothingElse) && !m.janitorRunning {
		m.janitorRunning, m.outdated = true, false
		return []orchestratorEffect{runJanitor{Reason: janitor.ReasonOutdated}}
	}
	if m.state != cluster.Idle || m.janitorRunning || m.rerun == "" {
		return nil
	}
	if m.rerunOf == nil {
		m.outdated = false // a run for all buckets also handles outdated copies
	}
	run := runJanitor{m.rerun, m.rerunOf}
	m.janitorRunning, m.rerun = true, ""
	m.thisRunFor, m.nextRunFor = slices.Clone(m.nextRunFor), nil
	return []orchestratorEffect{run}
}

// A failover has priority: it stops a rebalance and interrupts the janitor, which may be waiting
// for the very nodes that are being failed over. A change of members only starts when no other
// operation is running.

// operation is a failover or a change of members, with the ID of its caller.
type operation struct {
	ID    int
	State cluster.State // FailingOver or ChangingMembers
	// Run is only set for the failover that ends a graceful failover. It is the ID of the rebalance
	// that has moved the active copies off the nodes beforehand.
	Run string
}

type (
	// interruptJanitor stops the janitor. Once it has stopped, or at once if it isn't running, the
	// orchestrator calls orchestratorMachine.handleJanitorInterrupted.
	interruptJanitor struct{}
	// startOperation starts a failover or a change of members, and answers its caller at the end.
	// The end is reported to orchestratorMachine.handleOperationEnded.
	startOperation struct{ Operation operation }
)

func (interruptJanitor) isOrchestratorEffect() {}
func (startOperation) isOrchestratorEffect()   {}

// failover handles a request for a failover. Only one can run at a time.
func (m *orchestratorMachine) failover(caller int) []orchestratorEffect {
	wanted := operation{ID: caller, State: cluster.FailingOver}
	if m.state == cluster.FailingOver || m.waiting.ID != 0 {
		return []orchestratorEffect{answerCaller{ID: caller, Err: cluster.ErrFailoverRunning}}
	}
	if m.state == cluster.Idle {
		return m.begin(wanted)
	}
	m.waiting = wanted
	if !m.isMoving() {
		return nil
	}
	m.state = cluster.Stopping
	return []orchestratorEffect{stopRebalance{m.run}}
}

// failoverAfter handles the end of a graceful failover's rebalance, and starts the failover of its
// nodes. It returns false if the rebalance was stopped meanwhile.
func (m *orchestratorMachine) failoverAfter(caller int, run string) ([]orchestratorEffect, bool) {
	if !m.isMoving() || m.run != run {
		return nil, false
	}
	return m.begin(operation{ID: caller, State: cluster.FailingOver, Run: run}), true
}

// change handles a request to run work in the state [cluster.ChangingMembers]. Despite its name,
// that state is also used for other work that must run alone, such as a flush.
func (m *orchestratorMachine) change(caller int) []orchestratorEffect {
	if m.state != cluster.Idle {
		return []orchestratorEffect{answerCaller{ID: caller, Err: m.whyBusy()}}
	}
	return m.begin(operation{ID: caller, State: cluster.ChangingMembers})
}

// begin makes o the current operation, and interrupts the janitor so that the operation can start.
// Callers that were waiting for the interrupted janitor run now wait for the next one.
func (m *orchestratorMachine) begin(o operation) []orchestratorEffect {
	m.state, m.operation = o.State, o
	if m.janitorRunning {
		m.nextRunFor = append(m.thisRunFor, m.nextRunFor...)
		m.thisRunFor = nil
	}
	m.rerun, m.rerunOf = janitor.ReasonFailover, nil
	if o.State == cluster.ChangingMembers {
		m.rerun = reasonMembers
	}
	return []orchestratorEffect{interruptJanitor{}}
}

func (m *orchestratorMachine) beginWaiting() []orchestratorEffect {
	o := m.waiting
	m.waiting = operation{}
	return m.begin(o)
}

// handleJanitorInterrupted is called when the janitor has stopped.
func (m *orchestratorMachine) handleJanitorInterrupted() []orchestratorEffect {
	if m.operation.ID == 0 || m.begun {
		return nil
	}
	m.begun = true
	return []orchestratorEffect{startOperation{m.operation}}
}

// handleOperationEnded handles the end of a failover or change.
func (m *orchestratorMachine) handleOperationEnded(id int) []orchestratorEffect {
	if m.operation.ID == 0 || m.operation.ID != id {
		return nil
	}
	m.state = cluster.Idle
	m.run = ""
	m.operation = operation{}
	m.begun = false
	if m.waiting.ID != 0 {
		return m.beginWaiting()
	}
	return m.next()
}

// A running rebalance can be paused and resumed, and single moves can be aborted. The commands are
// passed on to the rebalancer, which runs the moves. A paused rebalance still counts as running: no
// other can start, and the janitor repairs nothing.

// controlRebalance forwards a command to the rebalance, and returns the answer to the caller.
type controlRebalance struct {
	ID      int
	Command rebalancer.Command
}

func (controlRebalance) isOrchestratorEffect() {}

// isMoving reports whether a rebalance is running and not being stopped.
func (m *orchestratorMachine) isMoving() bool {
	return m.state == cluster.Rebalancing || m.state == cluster.Paused
}

// control forwards a command to a rebalance, unless the rebalance is being stopped.
func (m *orchestratorMachine) control(caller int, run string, command rebalancer.Command) []orchestratorEffect {
	if !m.isMoving() || m.run != run {
		return []orchestratorEffect{answerCaller{ID: caller, Err: cluster.ErrNotRunning}}
	}
	if pause, ok := command.(rebalancer.PauseMoves); ok {
		m.state = cluster.Rebalancing
		if pause.Paused {
			m.state = cluster.Paused
		}
	}
	return []orchestratorEffect{controlRebalance{ID: caller, Command: command}}
}
