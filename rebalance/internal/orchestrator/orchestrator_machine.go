package orchestrator

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// orchestratorMachine decides what the cluster does next: one rebalance, failover or change of
// members at a time, and the janitor's repairs only in between: see janitor_machine.go. It has no
// goroutine, clock or logger.
type orchestratorMachine struct {
	state cluster.State
	janitorState

	// run is the current rebalance, and kind is its kind.
	run  string
	kind rebalancer.Kind
	// deferred lists the callers that are waiting for the current rebalance to yield.
	deferred []int
	// isClosing is set once the manager has begun to close.
	isClosing bool

	// newBuckets is the number of new buckets that are being stored, or that the janitor has yet to
	// set up. No rebalance starts until it is 0, because the rebalance could miss such a bucket,
	// and would keep the janitor from setting it up.
	newBuckets int
	// turns lists the callers that are waiting for a short operation to end.
	turns []turn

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
	// too long. Why is set if the rebalance yields, or is interrupted.
	stopRebalance struct {
		Run string
		Why error
	}
	// killRebalance kills the rebalancer's process.
	killRebalance struct{}
	// answerCaller sends the reply to a waiting caller. If that caller requested a janitor run, the
	// reply is the janitor's last report.
	answerCaller struct {
		ID  int
		Err error
	}
)

func (startRebalance) isOrchestratorEffect() {}
func (stopRebalance) isOrchestratorEffect()  {}
func (killRebalance) isOrchestratorEffect()  {}
func (answerCaller) isOrchestratorEffect()   {}

func newOrchestratorMachine() *orchestratorMachine { return &orchestratorMachine{state: cluster.Idle} }

// start handles a request for a rebalance, and reports whether it is accepted. It is accepted even
// while the janitor runs: the rebalance then waits for the janitor.
func (m *orchestratorMachine) start(caller int, run string, kind rebalancer.Kind) (effects []orchestratorEffect, accepted bool) {
	refusal := m.whyBusy()
	switch {
	case m.isClosing:
		refusal = cluster.ErrClosed
	case refusal == nil && m.newBuckets > 0:
		refusal = ErrBucketBeingCreated
	}
	if refusal != nil {
		return []orchestratorEffect{answerCaller{ID: caller, Err: refusal}}, false
	}
	m.state, m.run, m.kind = cluster.Rebalancing, run, kind
	effects = append([]orchestratorEffect{startRebalance{}, answerCaller{ID: caller}}, answerAll(m.queued, cluster.ErrRebalanceRunning)...)
	m.queued = nil
	return effects, true
}

// stop handles a request to stop a rebalance. A rebalance that has ended counts as stopped.
func (m *orchestratorMachine) stop(caller int, run string) []orchestratorEffect {
	effects := []orchestratorEffect{answerCaller{ID: caller}}
	if m.isMoving() && m.run == run {
		m.state = cluster.Stopping
		effects = append(effects, stopRebalance{Run: run})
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
		return m.wantJanitor(wishFailed)
	case cluster.Stopped:
		return m.wantJanitor(wishStopped)
	case cluster.Partial:
		return m.wantJanitor(wishAborted)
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

// An automatic rebuild or failback must not hold up an operator's rebalance, or a node that is
// being added back. So it yields to those requests: the automatic run is stopped, and the request
// is handled as soon as that run has ended. The rebuild or failback stays pending, so it starts
// again later, unless the request cancels it.

// handleCallAgain handles the call of a caller that has waited for a rebalance to yield.
type handleCallAgain struct{ ID int }

func (handleCallAgain) isOrchestratorEffect() {}

func (m *orchestratorMachine) canYield() bool { return m.run != "" && m.kind.Yields() }

// yield handles a call that takes priority over an automatic rebuild or failback.
func (m *orchestratorMachine) yield(caller int) []orchestratorEffect {
	if !m.canYield() {
		return []orchestratorEffect{handleCallAgain{caller}}
	}
	m.deferred = append(m.deferred, caller)
	return m.interrupt(m.kind, ErrYielded)
}

// interrupt stops the running rebalance if it is of the given kind.
func (m *orchestratorMachine) interrupt(kind rebalancer.Kind, why error) []orchestratorEffect {
	if !m.isMoving() || m.kind != kind {
		return nil
	}
	m.state = cluster.Stopping
	return []orchestratorEffect{stopRebalance{Run: m.run, Why: why}}
}

// endYield follows handleRebalanceEnd. A waiting failover has begun by now, and makes the deferred
// calls fail.
func (m *orchestratorMachine) endYield() (effects []orchestratorEffect) {
	for _, caller := range m.deferred {
		effects = append(effects, handleCallAgain{caller})
	}
	m.deferred = nil
	return effects
}

// A change of members and the creation of a bucket are short, and tools start several at a time. So
// a request that either of them has refused waits here for its turn, and then starts over.

// turn is a caller that waits until no change of members runs. If it was refused with
// [ErrBucketBeingCreated], it also waits for the new buckets.
type turn struct {
	caller        int
	awaitsBuckets bool
}

func (m *orchestratorMachine) awaitTurn(t turn) []orchestratorEffect {
	m.turns = append(m.turns, t)
	return m.grantTurns()
}

func (m *orchestratorMachine) grantTurns() (effects []orchestratorEffect) {
	var waiting []turn
	for _, t := range m.turns {
		if m.state == cluster.ChangingMembers || (t.awaitsBuckets && m.newBuckets > 0) {
			waiting = append(waiting, t)
		} else {
			effects = append(effects, answerCaller{ID: t.caller})
		}
	}
	m.turns = waiting
	return effects
}

// beginBucket handles a new bucket that is about to be stored. It is followed by endBucket.
func (m *orchestratorMachine) beginBucket() { m.newBuckets++ }

func (m *orchestratorMachine) endBucket() []orchestratorEffect {
	m.newBuckets--
	return m.grantTurns()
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
	return []orchestratorEffect{stopRebalance{Run: m.run}}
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
	m.requeueCallers()
	after := wishFailover
	if o.State == cluster.ChangingMembers {
		after = wishMembers
	}
	// The run after the operation covers the wishes that nobody waits for.
	m.queued = append(slices.DeleteFunc(m.queued, func(w wish) bool { return !w.hasCaller() }), after)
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
		return append(m.beginWaiting(), m.grantTurns()...)
	}
	return append(m.next(), m.grantTurns()...)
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
