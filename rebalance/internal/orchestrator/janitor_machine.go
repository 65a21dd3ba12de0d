package orchestrator

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This is the part of the [orchestratorMachine] that decides when the janitor runs, and what for.

// janitorState is the state of that part.
type janitorState struct {
	// current has the wishes that the running janitor serves, and is empty if it isn't running. The
	// field queued has those for its next run. They are only merged when that run starts, so each
	// can still be withdrawn.
	current, queued []wish
	// outdated is true if a run for [wishOutdated] is queued. That is urgent, so it is the only
	// kind of run that may start during a rebalance.
	outdated bool
	// crashPending means that a replication has crashed, and the timer for its repair is running.
	crashPending bool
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
}

// wish is one reason to run the janitor.
type wish struct {
	// reason is only for logs and reports.
	reason string
	mode   janitor.Mode
	// buckets limits the wish to these buckets; nil means all.
	buckets []string
	// caller waits for the run's report. It is 0 if nobody does.
	caller int
	// isAutomatic marks the wishes that a maintenance window suspends.
	isAutomatic bool
	// outlasts marks the wishes that wait for the end of an operation, because their cause is only
	// reported once. Other wishes without a caller are dropped while an operation runs.
	outlasts bool
}

// The wishes. Those without a mode ask for a full repair.
var (
	wishDemand      = wish{reason: janitor.ReasonDemand, mode: janitor.EnableTraffic}
	wishPeriodic    = wish{reason: janitor.ReasonPeriodic, mode: janitor.Check, isAutomatic: true}
	wishStart       = wish{reason: "start", isAutomatic: true}
	wishCrashed     = wish{reason: "link lost", isAutomatic: true}
	wishReturned    = wish{reason: janitor.ReasonReturned, isAutomatic: true, outlasts: true}
	wishOutdated    = wish{reason: janitor.ReasonOutdated, mode: janitor.Demote, outlasts: true}
	wishResume      = wish{reason: "maintenance", mode: janitor.Resume}
	wishMaintenance = wish{reason: "maintenance ended", outlasts: true}
	wishFailover    = wish{reason: "failover", mode: janitor.AfterFailover}
	wishMembers     = wish{reason: "members changed"}
	wishFailed      = wish{reason: "rebalance failed"}
	wishStopped     = wish{reason: "rebalance stopped"}
	wishAborted     = wish{reason: "moves aborted"}
	wishInterrupted = wish{reason: "rebalance interrupted"}
)

// by returns the wish with a caller.
func (w wish) by(caller int) wish {
	w.caller = caller
	return w
}

func (w wish) hasCaller() bool { return w.caller != 0 }

// merge returns a request that does what each of the wishes asks for. It has the mode and the
// reason of the latest among the strongest wishes.
func merge(wishes []wish) janitor.Request {
	strongest := wishes[0]
	var buckets []string
	isForAll := false
	for _, w := range wishes {
		if w.mode >= strongest.mode {
			strongest = w
		}
		if w.mode != janitor.Demote { // any run does that, whichever buckets it repairs
			buckets, isForAll = lists.Union(buckets, w.buckets), isForAll || w.buckets == nil
		}
	}
	if isForAll {
		buckets = nil
	}
	return janitor.Request{
		Reason: strongest.reason, Mode: strongest.mode, Buckets: buckets, Unattended: !slices.ContainsFunc(wishes, wish.hasCaller),
	}
}

type (
	// runJanitor starts a janitor run. Its end is reported to
	// orchestratorMachine.handleJanitorDone.
	runJanitor struct{ Request janitor.Request }
	// rescheduleJanitor restarts the timer for the next periodic janitor run, with the given delay.
	rescheduleJanitor struct{ After time.Duration }
	// cancelJanitor cancels the current run so that the next one can start. Its end is still
	// reported to orchestratorMachine.handleJanitorDone.
	cancelJanitor struct{}
	// awaitCrashes calls orchestratorMachine.handleCrashesOver after the delay.
	awaitCrashes struct{ After time.Duration }
)

func (runJanitor) isOrchestratorEffect()        {}
func (rescheduleJanitor) isOrchestratorEffect() {}
func (cancelJanitor) isOrchestratorEffect()     {}
func (awaitCrashes) isOrchestratorEffect()      {}

// handleStart runs the janitor when the orchestrator starts, even without buckets, because the
// janitor also asks the nodes which cluster they belong to. The argument says whether the previous
// manager has left a rebalance unfinished.
func (m *orchestratorMachine) handleStart(wasInterrupted bool) []orchestratorEffect {
	switch {
	case !m.inMaintenance:
		return m.wantJanitor(wishStart)
	case wasInterrupted:
		return m.wantJanitor(wishInterrupted)
	}
	return m.wantJanitor(wishResume)
}

// setMaintenance handles the beginning and the end of a maintenance window. At the end the janitor
// runs, to catch up on everything it has missed.
func (m *orchestratorMachine) setMaintenance(on bool) []orchestratorEffect {
	m.inMaintenance, m.followUps = on, 0
	if !on {
		return m.wantJanitor(wishMaintenance)
	}
	m.queued = slices.DeleteFunc(m.queued, func(w wish) bool { return w.isAutomatic })
	return nil
}

// wantJanitor requests a janitor run. If the janitor is already running, it runs once more
// afterwards, because buckets that it has already checked may have changed.
func (m *orchestratorMachine) wantJanitor(w wish) []orchestratorEffect {
	if m.inMaintenance && w.isAutomatic {
		if w.mode != janitor.Check || m.followUps == 0 {
			return nil
		}
		m.followUps--
	}
	switch {
	case w.mode == janitor.Demote && m.isMoving(): // that run touches no copy that a move may use
		m.outdated = true
		return m.next()
	case m.state != cluster.Idle && w.hasCaller():
		return []orchestratorEffect{answerCaller{ID: w.caller, Err: m.whyBusy()}}
	case m.state != cluster.Idle && !w.outlasts, w.mode == janitor.Check && m.current != nil:
		return nil
	}
	isRepeated := func(earlier wish) bool { return !earlier.hasCaller() && earlier.reason == w.reason }
	m.queued = append(slices.DeleteFunc(m.queued, isRepeated), w) // so that events can't grow the queue
	return m.next()
}

// handleTick handles the timer for periodic runs. The argument says whether a failed-over node is
// up. The attempt to demote that node's copies when it returned may have failed.
func (m *orchestratorMachine) handleTick(failedOverIsUp bool) []orchestratorEffect {
	effects := m.wantJanitor(wishPeriodic)
	if m.isMoving() && failedOverIsUp {
		effects = append(effects, m.wantJanitor(wishOutdated)...)
	}
	return effects
}

// crashDelay is how long after the crash of a replication the janitor runs. The delay lets one run
// cover all the replications that crash when a node dies.
const crashDelay = 500 * time.Millisecond

// handleCrash handles a replication that needs repair.
func (m *orchestratorMachine) handleCrash() []orchestratorEffect {
	if m.crashPending {
		return nil
	}
	m.crashPending = true
	return []orchestratorEffect{awaitCrashes{crashDelay}}
}

func (m *orchestratorMachine) handleCrashesOver() []orchestratorEffect {
	m.crashPending = false
	return m.wantJanitor(wishCrashed)
}

// handleNodeReturn requests a janitor run when a node can be reached again. The second argument
// says whether any node may have copies that were failed over or erased while it was away.
//
// If the node's engine has restarted, it refuses clients until the janitor has checked it. So a
// janitor run that is already in progress is cancelled, to start the new one sooner.
func (m *orchestratorMachine) handleNodeReturn(restarted, mayBeOutdated bool) []orchestratorEffect {
	if restarted {
		m.retries = restartRetries
	}
	wasRunning := m.current != nil
	effects := m.wantJanitor(wishReturned)
	if restarted && wasRunning && m.state == cluster.Idle && !m.inMaintenance {
		m.requeueCallers()
		effects = append(effects, cancelJanitor{})
	}
	if mayBeOutdated && (m.inMaintenance || m.isMoving()) {
		effects = append(effects, m.wantJanitor(wishOutdated)...)
	}
	return effects
}

// requeueCallers lets the callers of a run that is about to be cancelled wait for the next run.
func (m *orchestratorMachine) requeueCallers() {
	var callers []wish
	for i, w := range m.current {
		if w.hasCaller() {
			callers, m.current[i].caller = append(callers, w), 0
		}
	}
	m.queued = append(callers, m.queued...)
}

// maxFollowUps limits the extra janitor runs after a node's address has changed during a
// maintenance window, when the janitor is otherwise off. Without a limit, a replica that never
// catches up would keep the janitor running for the whole window.
const maxFollowUps = 30

// handleMovedNode handles a node that has a new address. During a maintenance window, no automatic
// run would repair that node. So the janitor runs once the node is up and the cluster is idle.
// Until then, the second result asks for another call.
func (m *orchestratorMachine) handleMovedNode(isUp bool) (_ []orchestratorEffect, again bool) {
	if !m.inMaintenance || !isUp || m.state != cluster.Idle {
		return nil, m.inMaintenance
	}
	m.retries, m.followUps = restartRetries, maxFollowUps
	return m.wantJanitor(wishMembers), false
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
	case len(m.queued) > 0: // this run may have begun before the restart, and another one follows
	case report.Problem() == nil:
		m.retries = 0
	case m.retries > 0:
		m.retries--
		soon = true
	}
	if !soon && len(m.queued) == 0 {
		m.followUps = 0
	}
	if soon && catchUpInterval < interval {
		return []orchestratorEffect{rescheduleJanitor{catchUpInterval}}
	}
	return nil
}

// handleJanitorDone handles the end of a janitor run.
func (m *orchestratorMachine) handleJanitorDone(err error) []orchestratorEffect {
	effects := answerAll(m.current, err)
	m.current = nil
	return append(effects, m.next()...)
}

func answerAll(wishes []wish, err error) (effects []orchestratorEffect) {
	for _, w := range wishes {
		if w.hasCaller() {
			effects = append(effects, answerCaller{ID: w.caller, Err: err})
		}
	}
	return effects
}

// next starts the queued janitor run, if there is one and it may start.
func (m *orchestratorMachine) next() []orchestratorEffect {
	isIdle := m.state == cluster.Idle
	switch {
	case m.current != nil:
		return nil
	case isIdle && len(m.queued) > 0:
		m.current, m.queued = m.queued, nil
	case m.outdated && (isIdle || m.isMoving()):
		m.current = []wish{wishOutdated}
	default:
		return nil
	}
	request := merge(m.current)
	if request.Buckets == nil {
		m.outdated = false // any run for all buckets handles outdated copies
	}
	return []orchestratorEffect{runJanitor{request}}
}
