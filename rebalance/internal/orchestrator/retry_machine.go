package orchestrator

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// retryMachine decides whether and when a failed rebalance is retried: after a delay, and only if
// the cluster has not changed since. Only one retry can be pending. The machine has no goroutine,
// clock or logger.
type retryMachine struct {
	config cluster.RetryConfig
	state  cluster.RetryState
	// wanted is the operation to retry. While the retry is in progress, run holds its rebalance ID.
	wanted retryOperation
	run    string
	// timer identifies the current timer, so that outdated ones are ignored.
	timer int
	// checking says whether the state of the cluster is being read, and why: either to record the
	// state just after the failure, or to compare it with that record before the retry.
	checking retryChecking
	// inMaintenance means that a maintenance window is open. A retry that becomes due meanwhile
	// starts when the window ends, so its timer is kept in the field held.
	inMaintenance bool
	held          int
}

// retryOperation is a rebalance to retry.
type retryOperation struct {
	// First is the first failed rebalance, Attempts the number of retries so far.
	First    string
	Attempts int
	Request  rebalancer.Order
	Type     cluster.RebalanceType
	Check    retryCheck
	// Interrupted means that the rebalance is restarted because its manager was lost, rather than
	// because it failed.
	Interrupted bool
}

// retryCheck describes the cluster's state as text, for comparison. The retry of a failed rebalance
// is cancelled if this state has changed since the failure.
type retryCheck struct {
	// Each field is a list in text form:
	//   - Failed: the failed-over members.
	//   - Groups: the server groups and weights of the nodes that stay.
	//   - Buckets: the names, UUIDs and replica counts of all buckets.
	//   - Members: all members, if the operation to retry is a graceful failover.
	Failed  string `json:"failed,omitempty"`
	Groups  string `json:"groups,omitempty"`
	Buckets string `json:"buckets,omitempty"`
	Members string `json:"members,omitempty"`
}

type retryChecking uint8

const (
	notChecking retryChecking = iota
	checkingFailure
	checkingRetry
)

// retryEffect is an action that a [retryMachine] asks its process to carry out.
type retryEffect interface{ isRetryEffect() }

type (
	// readRetryCheck reads the state of the cluster. The result goes to retryMachine.handleCheck.
	readRetryCheck struct{ Request rebalancer.Order }
	// armRetry calls retryMachine.handleDue after the delay.
	armRetry struct {
		After time.Duration
		Timer int
	}
	// startRetry asks the orchestrator to start the rebalance again. The orchestrator must first
	// pass the new rebalance's ID to [retryMachine.recordRetry], so that the machine can tell the
	// retry from other rebalances.
	startRetry struct{ Operation retryOperation }
	// retryGivenUp reports that there will be no further retry.
	retryGivenUp struct {
		First string
		Why   string
	}
)

func (readRetryCheck) isRetryEffect() {}
func (armRetry) isRetryEffect()       {}
func (startRetry) isRetryEffect()     {}
func (retryGivenUp) isRetryEffect()   {}

// Reasons for no further retry.
const (
	retryExhausted = "exhausted"
	retryCancelled = "cancelled"
	retryChanged   = "the cluster has changed"
	retryUnknown   = "the state of the cluster could not be read"
	retryRefused   = "refused"
)

func newRetryMachine(config cluster.RetryConfig) *retryMachine {
	return &retryMachine{config: config, state: cluster.RetryNotPending}
}

// handleRebalanceEnd handles the end of a rebalance. If the request says that the rebalance was
// paused when it failed, its retry begins paused.
func (m *retryMachine) handleRebalanceEnd(
	run string, outcome cluster.Outcome, request rebalancer.Order, kind cluster.RebalanceType,
) []retryEffect {
	mine := m.state == cluster.RetryInProgress && run == m.run
	if outcome != cluster.Failed || request.Plan != nil || !m.config.Enabled {
		if mine {
			m.forget()
		}
		return nil
	}
	if !mine {
		effects := m.cancel()
		m.wanted = retryOperation{First: run, Request: request, Type: kind}
		m.checking = checkingFailure
		return append(effects, readRetryCheck{request})
	}
	if m.wanted.Attempts >= m.config.MaxAttempts {
		return m.drop(retryExhausted)
	}
	m.wanted.Request.Paused = request.Paused // the operator may have paused or resumed the retry
	return m.schedule()
}

// handleInterrupted handles a rebalance that the previous manager left unfinished. The rebalance is
// restarted at once, even if failed rebalances are not retried. The restart does not count as an
// attempt.
func (m *retryMachine) handleInterrupted(o retryOperation) []retryEffect {
	m.wanted, m.state = o, cluster.RetryPending
	m.wanted.Interrupted = true
	m.timer++
	return []retryEffect{armRetry{Timer: m.timer}}
}

func (m *retryMachine) schedule() []retryEffect {
	m.timer++
	m.state, m.run = cluster.RetryPending, ""
	return []retryEffect{armRetry{After: m.config.After, Timer: m.timer}}
}

// handleCheck handles the result of a [readRetryCheck]. Just after a rebalance has failed, it
// remembers the cluster's state. When the retry is due, it starts the retry if that state is
// unchanged.
func (m *retryMachine) handleCheck(check retryCheck, err error) []retryEffect {
	checking := m.checking
	m.checking = notChecking
	switch {
	case checking == notChecking:
		return nil
	case err != nil:
		return m.drop(retryUnknown)
	case checking == checkingFailure:
		m.wanted.Check = check
		return m.schedule()
	case check != m.wanted.Check:
		return m.drop(retryChanged)
	}
	if !m.wanted.Interrupted {
		m.wanted.Attempts++
	}
	now := m.wanted
	m.wanted.Interrupted = false // any further retry follows a failure
	return []retryEffect{startRetry{now}}
}

// handleDue handles the expiry of the timer for a pending retry.
func (m *retryMachine) handleDue(timer int) []retryEffect {
	if m.state != cluster.RetryPending || timer != m.timer || m.checking != notChecking {
		return nil
	}
	if m.inMaintenance {
		m.held = timer
		return nil
	}
	m.checking = checkingRetry
	return []retryEffect{readRetryCheck{m.wanted.Request}}
}

// setMaintenance handles the beginning and the end of a maintenance window.
func (m *retryMachine) setMaintenance(on bool) []retryEffect {
	m.inMaintenance = on
	return m.handleDue(m.held)
}

// recordRetry records that the pending retry is starting, as the rebalance with the given ID.
func (m *retryMachine) recordRetry(run string) { m.state, m.run = cluster.RetryInProgress, run }

// handleRefusal handles a retry that could not start.
func (m *retryMachine) handleRefusal() []retryEffect { return m.drop(retryRefused) }

// handleStarted is called when any rebalance starts. Unless that rebalance is the retry itself, the
// pending retry is cancelled.
func (m *retryMachine) handleStarted(run string) []retryEffect {
	if m.state == cluster.RetryInProgress && run == m.run {
		return nil
	}
	return m.cancel()
}

// configure applies a new configuration. If it turns retries off, a pending retry is dropped;
// otherwise that retry stays scheduled for the same time.
func (m *retryMachine) configure(config cluster.RetryConfig) []retryEffect {
	m.config = config
	if config.Enabled || m.wanted.Interrupted {
		return nil
	}
	return m.cancel()
}

// cancel drops the pending retry. If it is already running it continues, but is not retried again.
func (m *retryMachine) cancel() []retryEffect {
	if m.state == cluster.RetryNotPending && m.checking == notChecking {
		return nil
	}
	return m.drop(retryCancelled)
}

func (m *retryMachine) drop(why string) []retryEffect {
	first := m.wanted.First
	m.forget()
	return []retryEffect{retryGivenUp{First: first, Why: why}}
}

func (m *retryMachine) forget() {
	m.timer++
	m.state = cluster.RetryNotPending
	m.run = ""
	m.wanted = retryOperation{}
	m.checking = notChecking
}

// pending returns the pending retry, or nil if there is none. The machine has no clock, so the
// orchestrator adds the retry's due time.
func (m *retryMachine) pending() *cluster.PendingRetry {
	if m.state == cluster.RetryNotPending {
		return nil
	}
	return &cluster.PendingRetry{
		State: m.state, RebalanceID: m.wanted.First, Type: m.wanted.Type,
		AttemptsRemaining: max(0, m.config.MaxAttempts-m.wanted.Attempts),
		Keep:              m.wanted.Request.Keep, Buckets: m.wanted.Request.Buckets, Nodes: m.wanted.Request.Graceful,
	}
}
