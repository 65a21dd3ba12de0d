package orchestrator

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

func TestRetryTransitions(t *testing.T) {
	type machine = *retryMachine
	request := rebalancer.Order{Keep: []string{"n0", "n1"}}
	check := retryCheck{Buckets: "orders u1 1"}
	failed := func(m machine) { m.handleRebalanceEnd("r1", cluster.Failed, request, cluster.NormalRebalance) }
	pending := func(m machine) { failed(m); m.handleCheck(check, nil) }
	due := func(m machine) { m.handleDue(m.timer) }
	starting := func(m machine) { pending(m); due(m); m.handleCheck(check, nil) }
	running := func(m machine) { starting(m); m.recordRetry("r2") }
	another := func(outcome cluster.Outcome, request rebalancer.Order) func(machine) []retryEffect {
		return func(m machine) []retryEffect {
			return m.handleRebalanceEnd("r9", outcome, request, cluster.NormalRebalance)
		}
	}
	own := func(outcome cluster.Outcome) func(machine) []retryEffect {
		return func(m machine) []retryEffect {
			if m.state != cluster.RetryInProgress {
				return nil
			}
			return m.handleRebalanceEnd(m.run, outcome, request, cluster.NormalRebalance)
		}
	}
	transitions[machine, retryEffect]{
		begin: func() machine {
			return newRetryMachine(cluster.RetryConfig{Enabled: true, After: time.Minute, MaxAttempts: 2})
		},
		states: map[string]func(machine){
			"idle":                func(machine) {},
			"failed":              failed,
			"pending":             pending,
			"due":                 func(m machine) { pending(m); due(m) },
			"due, then cancelled": func(m machine) { pending(m); due(m); m.cancel() },
			"starting":            starting,
			"in progress":         running,
			"in the last attempt": func(m machine) {
				running(m)
				own(cluster.Failed)(m)
				due(m)
				m.handleCheck(check, nil)
				m.recordRetry("r3")
			},
		},
		events: []transition[machine, retryEffect]{
			{"the retry fails", own(cluster.Failed)},
			{"the retry completes", own(cluster.Complete)},
			{"the retry is stopped", own(cluster.Stopped)},
			{"another fails", another(cluster.Failed, request)},
			{"another completes", another(cluster.Complete, request)},
			{"another is stopped", another(cluster.Stopped, request)},
			{"a plan fails", another(cluster.Failed, rebalancer.Order{Plan: &cluster.Plan{}})},
			{"the cluster is as it was", func(m machine) []retryEffect { return m.handleCheck(check, nil) }},
			{"the cluster has changed", func(m machine) []retryEffect { return m.handleCheck(retryCheck{Buckets: "orders u2 1"}, nil) }},
			{"the cluster cannot be read", func(m machine) []retryEffect { return m.handleCheck(retryCheck{}, errors.New("store")) }},
			{"the pause is over", func(m machine) []retryEffect { return m.handleDue(m.timer) }},
			{"an earlier pause is over", func(m machine) []retryEffect { return m.handleDue(m.timer - 1) }},
			{"the retry starts", func(m machine) []retryEffect {
				if m.state != cluster.RetryInProgress {
					return nil
				}
				return m.handleStarted(m.run)
			}},
			{"the retry is refused", func(m machine) []retryEffect {
				if m.wanted.Attempts == 0 || m.state != cluster.RetryPending {
					return nil
				}
				return m.handleRefusal()
			}},
			{"another starts", func(m machine) []retryEffect { return m.handleStarted("r9") }},
			{"cancelled", machine.cancel},
		},
		effect: func(_ machine, effect retryEffect) string {
			switch e := effect.(type) {
			case readRetryCheck:
				return fmt.Sprintf("read the cluster for %v", e.Request.Keep)
			case armRetry:
				return fmt.Sprintf("pause %d of %v", e.Timer, e.After)
			case startRetry:
				op := e.Operation
				return fmt.Sprintf("start %s again: attempt %d, %s, %v, %s",
					op.First, op.Attempts, op.Type, op.Request.Keep, op.Check.Buckets)
			case retryGivenUp:
				return fmt.Sprintf("no retry of %s: %s", e.First, e.Why)
			}
			return fmt.Sprintf("%T", effect)
		},
		state: func(m machine) string {
			if p := m.pending(); p != nil {
				return fmt.Sprintf("%s with %d attempts left", p.State, p.AttemptsRemaining)
			}
			return string(m.state)
		},
	}.check(t, "testdata/transitions/retry")
}

func TestARetryThatIsDueInAMaintenanceWindowStartsAtItsEnd(t *testing.T) {
	m := newRetryMachine(cluster.RetryConfig{})
	m.handleInterrupted(retryOperation{First: "r1"})
	assert.Empty(t, m.setMaintenance(true))
	assert.Empty(t, m.setMaintenance(false), "it isn't due yet")
	m.setMaintenance(true)
	assert.Empty(t, m.handleDue(m.timer))
	assert.Equal(t, []retryEffect{readRetryCheck{}}, m.setMaintenance(false))
}

func TestRetryIsOffByDefault(t *testing.T) {
	m := newRetryMachine(cluster.RetryConfig{})
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Failed, rebalancer.Order{}, cluster.NormalRebalance))
	assert.Nil(t, m.pending())
	c, err := settings.CheckRetry(cluster.RetryConfig{})
	require.NoError(t, err)
	assert.Equal(t, cluster.RetryConfig{After: 5 * time.Minute, MaxAttempts: 1}, c)
}

func TestRetryConfigIsChecked(t *testing.T) {
	for want, config := range map[string]cluster.RetryConfig{
		"rebalance: Config.Retry.After is 4s, must be 5 s to 1 h":     {After: 4 * time.Second},
		"rebalance: Config.Retry.After is 1h0m1s, must be 5 s to 1 h": {After: time.Hour + time.Second},
		"rebalance: Config.Retry.MaxAttempts is 4, must be 1 to 3":    {MaxAttempts: 4},
		"rebalance: Config.Retry.MaxAttempts is -1, must be 1 to 3":   {MaxAttempts: -1},
		"rebalance: Config.Retry.After is -1m0s, must be 5 s to 1 h":  {After: -time.Minute},
	} {
		_, err := settings.Check(cluster.Config{Nodes: []cluster.Node{{Name: "n0", Addr: "127.0.0.1:5000"}}, Retry: config})
		require.EqualError(t, err, want)
	}
}

func TestARetryDoesNotConsentToExpiries(t *testing.T) {
	unfinished := newUnfinished(rebalancer.Order{RefusesExpiry: true}, cluster.Report{})
	assert.True(t, unfinished.order(cluster.Report{}).RefusesExpiry)
}
