package orchestrator

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

// starting returns the effects of a request for a rebalance.
func starting(m *orchestratorMachine, caller int, run string) []orchestratorEffect {
	effects, _ := m.start(caller, run)
	return effects
}

// A stop may race with the end of its rebalance.
func TestStoppingARebalanceThatHasEndedChangesNothing(t *testing.T) {
	m := newOrchestratorMachine()
	m.start(1, "r1")
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Complete))
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 2}}, m.stop(2, "r1"))
	assert.Equal(t, cluster.Idle, m.state)
	m.start(3, "r2")
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 4}}, m.stop(4, "r1"), "not the one that runs")
	assert.Equal(t, cluster.Rebalancing, m.state)
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Stopped))
	assert.Equal(t, cluster.Rebalancing, m.state)
}

func TestRequestsDuringAJanitorRunCauseOneMoreRun(t *testing.T) {
	m := newOrchestratorMachine()
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: janitor.ReasonDemand}}, m.wantJanitor(1, janitor.ReasonDemand))
	assert.Empty(t, m.wantJanitor(2, janitor.ReasonDemand))
	assert.Empty(t, m.wantJanitor(0, reasonCrashed))
	assert.Empty(t, m.wantJanitor(0, janitor.ReasonPeriodic), "a periodic run is skipped while the janitor runs")
	broken := errors.New("broken")
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 1, Err: broken}, runJanitor{Reason: reasonCrashed}}, m.handleJanitorDone(broken))
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 2}}, m.handleJanitorDone(nil))
	assert.Empty(t, m.handleJanitorDone(nil))
}

func TestAFailedRunAfterARestartIsRepeatedAFewTimes(t *testing.T) {
	m := newOrchestratorMachine()
	failed := cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{Errs: []error{errors.New("broken")}}}}
	assert.Empty(t, m.handleJanitorReported(failed, time.Minute), "no engine has restarted")
	m.handleNodeReturn(true)
	for range restartRetries {
		assert.Equal(t, []orchestratorEffect{rescheduleJanitor{2 * time.Second}}, m.handleJanitorReported(failed, time.Minute))
	}
	assert.Empty(t, m.handleJanitorReported(failed, time.Minute))

	m.handleNodeReturn(true)
	m.handleJanitorReported(cluster.JanitorReport{}, time.Minute)
	m.handleJanitorDone(nil)
	assert.NotEmpty(t, m.handleJanitorReported(failed, time.Minute), "the successful run began before the restart")
	m.handleJanitorReported(cluster.JanitorReport{}, time.Minute)
	assert.Empty(t, m.handleJanitorReported(failed, time.Minute), "the restart has been dealt with")
}

func TestTheJanitorRunsSoonerWhileReplicasCatchUp(t *testing.T) {
	m := newOrchestratorMachine()
	behind := cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{}, {CatchingUp: 1}}}
	assert.Equal(t, []orchestratorEffect{rescheduleJanitor{2 * time.Second}}, m.handleJanitorReported(behind, time.Minute))
	assert.Empty(t, m.handleJanitorReported(behind, time.Second), "it runs sooner anyway")
	assert.Empty(t, m.handleJanitorReported(cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{}}}, time.Minute))
}

// The run for a new bucket skips the others. Otherwise creating a hundred buckets would take five
// thousand checks.
func TestJanitorChecksOnlyAffectedBuckets(t *testing.T) {
	m := newOrchestratorMachine()
	assert.Equal(t, []orchestratorEffect{runJanitor{reasonCreated, []string{"a"}}}, m.wantJanitor(1, reasonCreated, "a"))
	m.wantJanitor(2, reasonCreated, "b")
	m.wantJanitor(3, reasonCreated, "c")
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 1}, runJanitor{reasonCreated, []string{"b", "c"}}}, m.handleJanitorDone(nil))
	m.wantJanitor(0, reasonCrashed)
	m.wantJanitor(4, reasonCreated, "d")
	assert.Equal(t, runJanitor{Reason: reasonCreated}, m.handleJanitorDone(nil)[2], "a lost link may concern all")
	m.wantJanitor(5, reasonCreated, "e")
	m.failover(6)
	m.handleJanitorInterrupted()
	m.handleJanitorDone(nil)
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: janitor.ReasonFailover}}, m.handleOperationEnded(6))
}

// TestEveryCallerIsAnsweredOnce plays random sequences of events until nothing is running.
func TestEveryCallerIsAnsweredOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newOrchestratorMachine()
		open := map[int]bool{}
		running, cleaning := "", false
		perform := func(effects []orchestratorEffect) {
			for _, effect := range effects {
				switch e := effect.(type) {
				case startRebalance:
					require.Empty(t, running)
					running = m.run
				case runJanitor:
					require.False(t, cleaning)
					require.Empty(t, running)
					cleaning = true
				case answerCaller:
					require.True(t, open[e.ID])
					delete(open, e.ID)
				}
			}
		}
		end := func() {
			run := running
			running = ""
			perform(m.handleRebalanceEnd(run,
				rapid.SampledFrom([]cluster.Outcome{cluster.Complete, cluster.Stopped, cluster.Failed}).Draw(t, "outcome")))
		}
		cleaned := func() {
			cleaning = false
			perform(m.handleJanitorDone(nil))
		}
		for id := 1; id <= 40; id++ {
			switch rapid.IntRange(0, 5).Draw(t, "event") {
			case 0:
				open[id] = true
				perform(starting(m, id, "r"+string(rune('0'+id))))
			case 1:
				open[id] = true
				perform(m.stop(id, running))
			case 2:
				open[id] = true
				perform(m.wantJanitor(id, janitor.ReasonDemand))
			case 3:
				perform(m.wantJanitor(0, rapid.SampledFrom([]string{janitor.ReasonPeriodic, reasonCrashed}).Draw(t, "reason")))
			case 4:
				if running != "" {
					end()
				}
			case 5:
				if cleaning {
					cleaned()
				}
			}
		}
		for running != "" || cleaning {
			if running != "" {
				end()
			}
			if cleaning {
				cleaned()
			}
		}
		require.Empty(t, open)
	})
}

// A failover is urgent, so it must not wait for an operator to resume the rebalance.
func TestAFailoverStopsAPausedRebalance(t *testing.T) {
	m := newOrchestratorMachine()
	m.start(1, "r1")
	m.control(2, "r1", rebalancer.PauseMoves{Paused: true})
	assert.Equal(t, []orchestratorEffect{stopRebalance{"r1"}}, m.failover(3))
	assert.Equal(t, cluster.Stopping, m.state)
	assert.Equal(t, []orchestratorEffect{interruptJanitor{}}, m.handleRebalanceEnd("r1", cluster.Stopped))

	m = newOrchestratorMachine()
	m.start(1, "r1")
	m.control(2, "r1", rebalancer.PauseMoves{Paused: true})
	_, begun := m.failoverAfter(3, "r1")
	assert.True(t, begun, "all moves of a graceful failover were under way when it was paused")
}

// orchestratorStates has the steps that lead to each state of the machine. The rebalance is r1. The
// callers in these steps have the IDs 1 to 9, and the caller of the event under test has 50.
var orchestratorStates = map[string]func(m *orchestratorMachine){
	"idle":                      func(*orchestratorMachine) {},
	"janitor runs":              func(m *orchestratorMachine) { m.wantJanitor(1, janitor.ReasonDemand) },
	"rebalancing":               func(m *orchestratorMachine) { m.start(1, "r1") },
	"rebalancing, janitor runs": func(m *orchestratorMachine) { m.wantJanitor(1, janitor.ReasonDemand); m.start(2, "r1") },
	"paused": func(m *orchestratorMachine) {
		m.start(1, "r1")
		m.control(2, "r1", rebalancer.PauseMoves{Paused: true})
	},
	"stopping":                 func(m *orchestratorMachine) { m.start(1, "r1"); m.stop(2, "r1") },
	"stopping, failover waits": func(m *orchestratorMachine) { m.start(1, "r1"); m.failover(2) },
	"failing over, not begun":  func(m *orchestratorMachine) { m.failover(1) },
	"failing over":             func(m *orchestratorMachine) { m.failover(1); m.handleJanitorInterrupted() },
	"failing over, gracefully": func(m *orchestratorMachine) { m.start(1, "r1"); m.failoverAfter(2, "r1"); m.handleJanitorInterrupted() },
	"changing":                 func(m *orchestratorMachine) { m.change(1); m.handleJanitorInterrupted() },
	"changing, failover waits": func(m *orchestratorMachine) { m.change(1); m.handleJanitorInterrupted(); m.failover(2) },
}

var errCleaning = errors.New("janitor")

// orchestratorEvents are all events that the machine handles.
var orchestratorEvents = []transition[*orchestratorMachine, orchestratorEffect]{
	{"start", func(m *orchestratorMachine) []orchestratorEffect { return starting(m, 50, "r2") }},
	{"stop", func(m *orchestratorMachine) []orchestratorEffect { return m.stop(50, "r1") }},
	{"stop of another", func(m *orchestratorMachine) []orchestratorEffect { return m.stop(50, "r0") }},
	{"stop overdue", func(m *orchestratorMachine) []orchestratorEffect { return m.stopOverdue("r1") }},
	{"pause", func(m *orchestratorMachine) []orchestratorEffect {
		return m.control(50, "r1", rebalancer.PauseMoves{Paused: true})
	}},
	{"resume", func(m *orchestratorMachine) []orchestratorEffect { return m.control(50, "r1", rebalancer.PauseMoves{}) }},
	{"complete", func(m *orchestratorMachine) []orchestratorEffect { return m.handleRebalanceEnd("r1", cluster.Complete) }},
	{"failed", func(m *orchestratorMachine) []orchestratorEffect { return m.handleRebalanceEnd("r1", cluster.Failed) }},
	{"stopped", func(m *orchestratorMachine) []orchestratorEffect { return m.handleRebalanceEnd("r1", cluster.Stopped) }},
	{"failover", func(m *orchestratorMachine) []orchestratorEffect { return m.failover(50) }},
	{"give up", func(m *orchestratorMachine) []orchestratorEffect { e, _ := m.failoverAfter(50, "r1"); return e }},
	{"change", func(m *orchestratorMachine) []orchestratorEffect { return m.change(50) }},
	{"janitor wanted", func(m *orchestratorMachine) []orchestratorEffect { return m.wantJanitor(50, janitor.ReasonDemand) }},
	{"link lost", func(m *orchestratorMachine) []orchestratorEffect { return m.wantJanitor(0, reasonCrashed) }},
	{"janitor timer", func(m *orchestratorMachine) []orchestratorEffect { return m.wantJanitor(0, janitor.ReasonPeriodic) }},
	{"janitor ended", func(m *orchestratorMachine) []orchestratorEffect {
		if !m.janitorRunning {
			return nil
		}
		return m.handleJanitorDone(errCleaning)
	}},
	{"janitor interrupted", (*orchestratorMachine).handleJanitorInterrupted},
	{"operation ended", func(m *orchestratorMachine) []orchestratorEffect { return m.handleOperationEnded(m.operation.ID) }},
}

// effectText is an effect in a few words.
func effectText(m *orchestratorMachine, effect orchestratorEffect) string {
	switch e := effect.(type) {
	case startRebalance:
		return "start " + m.run
	case stopRebalance:
		return "stop " + e.Run
	case killRebalance:
		return "kill " + m.run
	case controlRebalance:
		return fmt.Sprintf("%v for %d", e.Command, e.ID)
	case runJanitor:
		return fmt.Sprintf("janitor (%s)", e.Reason)
	case interruptJanitor:
		return "interrupt janitor"
	case startOperation:
		return fmt.Sprintf("begin %s for %d", e.Operation.State, e.Operation.ID)
	case answerCaller:
		if e.Err != nil {
			return fmt.Sprintf("%d: %v", e.ID, e.Err)
		}
		return fmt.Sprintf("%d: ok", e.ID)
	}
	return fmt.Sprintf("%T", effect)
}

func TestOrchestratorTransitions(t *testing.T) {
	transitions[*orchestratorMachine, orchestratorEffect]{
		begin: newOrchestratorMachine, states: orchestratorStates, events: orchestratorEvents, effect: effectText,
		state: func(m *orchestratorMachine) string { return string(m.state) },
	}.check(t, "testdata/transitions/orchestrator")
}

func TestJanitorHandlesOutdatedCopiesDuringRebalance(t *testing.T) {
	want := []orchestratorEffect{runJanitor{Reason: janitor.ReasonOutdated}}
	m := newOrchestratorMachine()
	m.start(1, "r1")
	assert.Empty(t, m.handleNodeReturn(false))
	assert.Equal(t, want, m.wantJanitor(0, janitor.ReasonOutdated))
	assert.Empty(t, m.wantJanitor(0, janitor.ReasonOutdated))
	assert.Equal(t, want, m.handleJanitorDone(nil), "the first run may have missed the second node")
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Complete))
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: janitor.ReasonReturned}}, m.handleJanitorDone(nil))
}

// In a maintenance window, no periodic run would make up for a dropped one.
func TestAQueuedRunForOutdatedCopiesOutlastsTheRebalance(t *testing.T) {
	wantDemotion := []orchestratorEffect{runJanitor{Reason: janitor.ReasonOutdated}}
	for outcome, want := range map[cluster.Outcome][]orchestratorEffect{
		cluster.Complete: wantDemotion,
		cluster.Failed:   {runJanitor{Reason: reasonFailed}}, // a full run also handles the outdated copies
	} {
		m := newOrchestratorMachine()
		m.setMaintenance(true)
		m.start(1, "r1")
		assert.Equal(t, wantDemotion, m.wantJanitor(0, janitor.ReasonOutdated))
		assert.Empty(t, m.wantJanitor(0, janitor.ReasonOutdated), "a second node returns")
		assert.Empty(t, m.handleRebalanceEnd("r1", outcome))
		assert.Equal(t, want, m.handleJanitorDone(nil))
		assert.Empty(t, m.handleJanitorDone(nil))
	}
}

func TestAMaintenanceWindowSuspendsAutomaticJanitorRuns(t *testing.T) {
	m := newOrchestratorMachine()
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: reasonStart}}, m.wantJanitor(0, reasonStart))
	assert.Empty(t, m.wantJanitor(0, reasonCrashed))
	assert.Empty(t, m.setMaintenance(true))
	assert.Empty(t, m.handleJanitorDone(nil), "nobody has asked for the next run")
	for _, reason := range []string{janitor.ReasonPeriodic, reasonCrashed, reasonStart} {
		assert.Empty(t, m.wantJanitor(0, reason))
	}
	assert.Empty(t, m.handleNodeReturn(true))
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: janitor.ReasonOutdated}}, m.wantJanitor(0, janitor.ReasonOutdated))
	assert.Empty(t, m.wantJanitor(1, janitor.ReasonDemand))
	assert.Empty(t, m.wantJanitor(0, janitor.ReasonOutdated))
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: janitor.ReasonDemand}}, m.handleJanitorDone(nil), "a caller gets a full run")
	m.handleJanitorDone(nil)
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: janitor.ReasonDemand}}, m.wantJanitor(1, janitor.ReasonDemand))
	m.handleJanitorDone(nil)
	m.start(2, "r1")
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: reasonFailed}},
		m.handleRebalanceEnd("r1", cluster.Failed), "it cleans up what a command has left")
	m.handleJanitorDone(nil)
	m.start(3, "r2")
	assert.Empty(t, m.setMaintenance(false), "the rebalance comes first")
	assert.Equal(t, []orchestratorEffect{runJanitor{Reason: reasonMaintenance}}, m.handleRebalanceEnd("r2", cluster.Complete))
}
