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
	effects, _ := m.start(caller, run, rebalancer.Rebalance)
	return effects
}

// runFor returns the run that serves just one wish.
func runFor(w wish) runJanitor {
	return runJanitor{janitor.Request{Reason: w.reason, Mode: w.mode, Buckets: w.buckets, Unattended: w.caller == 0}}
}

func created(buckets ...string) wish { return wish{reason: "bucket created", buckets: buckets} }

// A stop may race with the end of its rebalance.
func TestStoppingARebalanceThatHasEndedChangesNothing(t *testing.T) {
	m := newOrchestratorMachine()
	m.start(1, "r1", rebalancer.Rebalance)
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Complete))
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 2}}, m.stop(2, "r1"))
	assert.Equal(t, cluster.Idle, m.state)
	m.start(3, "r2", rebalancer.Rebalance)
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 4}}, m.stop(4, "r1"), "not the one that runs")
	assert.Equal(t, cluster.Rebalancing, m.state)
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Stopped))
	assert.Equal(t, cluster.Rebalancing, m.state)
}

func TestRequestsDuringAJanitorRunCauseOneMoreRun(t *testing.T) {
	m := newOrchestratorMachine()
	assert.Equal(t, []orchestratorEffect{runFor(wishDemand.by(1))}, m.wantJanitor(wishDemand.by(1)))
	assert.Empty(t, m.wantJanitor(wishDemand.by(2)))
	assert.Empty(t, m.wantJanitor(wishCrashed))
	assert.Empty(t, m.wantJanitor(wishPeriodic), "a periodic run is skipped while the janitor runs")
	broken := errors.New("broken")
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 1, Err: broken}, runFor(wishDemand.by(2))}, m.handleJanitorDone(broken))
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 2}}, m.handleJanitorDone(nil))
	assert.Empty(t, m.handleJanitorDone(nil))
}

func TestAFailedRunAfterARestartIsRepeatedAFewTimes(t *testing.T) {
	m := newOrchestratorMachine()
	failed := cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{Errs: []error{errors.New("broken")}}}}
	assert.Empty(t, m.handleJanitorReported(failed, time.Minute), "no engine has restarted")
	m.handleNodeReturn(true, false)
	for range restartRetries {
		assert.Equal(t, []orchestratorEffect{rescheduleJanitor{2 * time.Second}}, m.handleJanitorReported(failed, time.Minute))
	}
	assert.Empty(t, m.handleJanitorReported(failed, time.Minute))

	m.handleNodeReturn(true, false)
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
	assert.Equal(t, []orchestratorEffect{runFor(created("a").by(1))}, m.wantJanitor(created("a").by(1)))
	m.wantJanitor(created("b").by(2))
	m.wantJanitor(created("c").by(3))
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 1}, runFor(created("b", "c").by(2))}, m.handleJanitorDone(nil))
	m.wantJanitor(wishCrashed)
	m.wantJanitor(created("d").by(4))
	assert.Equal(t, runFor(created().by(4)), m.handleJanitorDone(nil)[2], "a lost link may concern all")
	m.wantJanitor(created("e").by(5))
	m.failover(6)
	m.handleJanitorInterrupted()
	m.handleJanitorDone(nil)
	assert.Equal(t, []orchestratorEffect{runFor(created().by(5))}, m.handleOperationEnded(6), "so may a failover")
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
					require.Equal(t, e.Request.Mode == janitor.EnableTraffic, !e.Request.Unattended, "only demands have callers")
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
			switch rapid.IntRange(0, 7).Draw(t, "event") {
			case 0:
				open[id] = true
				perform(starting(m, id, "r"+string(rune('0'+id))))
			case 1:
				open[id] = true
				perform(m.stop(id, running))
			case 2:
				open[id] = true
				perform(m.wantJanitor(wishDemand.by(id)))
			case 3:
				perform(m.wantJanitor(rapid.SampledFrom([]wish{wishPeriodic, wishCrashed, wishReturned}).Draw(t, "wish")))
			case 6:
				perform(m.setMaintenance(!m.inMaintenance))
			case 7:
				perform(m.handleNodeReturn(true, false))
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
	m.start(1, "r1", rebalancer.Rebalance)
	m.control(2, "r1", rebalancer.PauseMoves{Paused: true})
	assert.Equal(t, []orchestratorEffect{stopRebalance{Run: "r1"}}, m.failover(3))
	assert.Equal(t, cluster.Stopping, m.state)
	assert.Equal(t, []orchestratorEffect{interruptJanitor{}}, m.handleRebalanceEnd("r1", cluster.Stopped))

	m = newOrchestratorMachine()
	m.start(1, "r1", rebalancer.Rebalance)
	m.control(2, "r1", rebalancer.PauseMoves{Paused: true})
	_, begun := m.failoverAfter(3, "r1")
	assert.True(t, begun, "all moves of a graceful failover were under way when it was paused")
}

// orchestratorStates has the steps that lead to each state of the machine. The rebalance is r1. The
// callers in these steps have the IDs 1 to 9, and the caller of the event under test has 50.
var orchestratorStates = map[string]func(m *orchestratorMachine){
	"idle":                      func(*orchestratorMachine) {},
	"janitor runs":              func(m *orchestratorMachine) { m.wantJanitor(wishDemand.by(1)) },
	"rebalancing":               func(m *orchestratorMachine) { m.start(1, "r1", rebalancer.Rebalance) },
	"rebalancing, janitor runs": func(m *orchestratorMachine) { m.wantJanitor(wishDemand.by(1)); m.start(2, "r1", rebalancer.Rebalance) },
	"paused": func(m *orchestratorMachine) {
		m.start(1, "r1", rebalancer.Rebalance)
		m.control(2, "r1", rebalancer.PauseMoves{Paused: true})
	},
	"stopping":                 func(m *orchestratorMachine) { m.start(1, "r1", rebalancer.Rebalance); m.stop(2, "r1") },
	"stopping, failover waits": func(m *orchestratorMachine) { m.start(1, "r1", rebalancer.Rebalance); m.failover(2) },
	"failing over, not begun":  func(m *orchestratorMachine) { m.failover(1) },
	"failing over":             func(m *orchestratorMachine) { m.failover(1); m.handleJanitorInterrupted() },
	"failing over, gracefully": func(m *orchestratorMachine) {
		m.start(1, "r1", rebalancer.Rebalance)
		m.failoverAfter(2, "r1")
		m.handleJanitorInterrupted()
	},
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
	{"janitor wanted", func(m *orchestratorMachine) []orchestratorEffect { return m.wantJanitor(wishDemand.by(50)) }},
	{"link lost", func(m *orchestratorMachine) []orchestratorEffect { return m.wantJanitor(wishCrashed) }},
	{"janitor timer", func(m *orchestratorMachine) []orchestratorEffect { return m.wantJanitor(wishPeriodic) }},
	{"janitor ended", func(m *orchestratorMachine) []orchestratorEffect {
		if m.current == nil {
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
		return fmt.Sprintf("janitor (%s)", e.Request.Reason)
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
	want := []orchestratorEffect{runFor(wishOutdated)}
	m := newOrchestratorMachine()
	m.start(1, "r1", rebalancer.Rebalance)
	assert.Empty(t, m.handleNodeReturn(false, false))
	assert.Equal(t, want, m.wantJanitor(wishOutdated))
	assert.Empty(t, m.wantJanitor(wishOutdated))
	assert.Equal(t, want, m.handleJanitorDone(nil), "the first run may have missed the second node")
	assert.Empty(t, m.handleRebalanceEnd("r1", cluster.Complete))
	assert.Equal(t, []orchestratorEffect{runFor(wishReturned)}, m.handleJanitorDone(nil))
}

// In a maintenance window, no periodic run would make up for a dropped one.
func TestAQueuedRunForOutdatedCopiesOutlastsTheRebalance(t *testing.T) {
	wantDemotion := []orchestratorEffect{runFor(wishOutdated)}
	for outcome, want := range map[cluster.Outcome][]orchestratorEffect{
		cluster.Complete: wantDemotion,
		cluster.Failed:   {runFor(wishFailed)}, // a full run also handles the outdated copies
	} {
		m := newOrchestratorMachine()
		m.setMaintenance(true)
		m.start(1, "r1", rebalancer.Rebalance)
		assert.Equal(t, wantDemotion, m.wantJanitor(wishOutdated))
		assert.Empty(t, m.wantJanitor(wishOutdated), "a second node returns")
		assert.Empty(t, m.handleRebalanceEnd("r1", outcome))
		assert.Equal(t, want, m.handleJanitorDone(nil))
		assert.Empty(t, m.handleJanitorDone(nil))
	}
}

func TestAMaintenanceWindowSuspendsAutomaticJanitorRuns(t *testing.T) {
	m := newOrchestratorMachine()
	assert.Equal(t, []orchestratorEffect{runFor(wishStart)}, m.wantJanitor(wishStart))
	assert.Empty(t, m.wantJanitor(wishCrashed))
	assert.Empty(t, m.setMaintenance(true))
	assert.Empty(t, m.handleJanitorDone(nil), "nobody has asked for the next run")
	for _, w := range []wish{wishPeriodic, wishCrashed, wishStart} {
		assert.Empty(t, m.wantJanitor(w))
	}
	assert.Empty(t, m.handleNodeReturn(true, false))
	assert.Equal(t, []orchestratorEffect{runFor(wishOutdated)}, m.wantJanitor(wishOutdated))
	assert.Empty(t, m.wantJanitor(wishDemand.by(1)))
	assert.Empty(t, m.wantJanitor(wishOutdated))
	assert.Equal(t, []orchestratorEffect{runFor(wishDemand.by(1))}, m.handleJanitorDone(nil), "a caller gets a full run")
	m.handleJanitorDone(nil)
	assert.Equal(t, []orchestratorEffect{runFor(wishDemand.by(1))}, m.wantJanitor(wishDemand.by(1)))
	m.handleJanitorDone(nil)
	m.start(2, "r1", rebalancer.Rebalance)
	assert.Equal(t, []orchestratorEffect{runFor(wishFailed)},
		m.handleRebalanceEnd("r1", cluster.Failed), "it cleans up what a command has left")
	m.handleJanitorDone(nil)
	m.start(3, "r2", rebalancer.Rebalance)
	assert.Empty(t, m.setMaintenance(false), "the rebalance comes first")
	assert.Equal(t, []orchestratorEffect{runFor(wishMaintenance)}, m.handleRebalanceEnd("r2", cluster.Complete))
}

func TestAnOperatorsQueuedDemandSurvivesACrashAndAMaintenanceWindow(t *testing.T) {
	m := newOrchestratorMachine()
	m.wantJanitor(wishStart)
	m.wantJanitor(wishDemand.by(1))
	m.wantJanitor(wishCrashed)
	m.setMaintenance(true)
	assert.Equal(t, []orchestratorEffect{runFor(wishDemand.by(1))}, m.handleJanitorDone(nil))
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 1}}, m.handleJanitorDone(nil))
}

func TestADemandOutlastsTheCancellationOfItsRun(t *testing.T) {
	for name, cancel := range map[string]func(m *orchestratorMachine) []orchestratorEffect{
		"an engine restarts": func(m *orchestratorMachine) []orchestratorEffect {
			m.handleNodeReturn(true, false)
			return m.handleJanitorDone(nil)
		},
		"a failover": func(m *orchestratorMachine) []orchestratorEffect {
			m.failover(2)
			m.handleJanitorDone(nil)
			m.handleJanitorInterrupted()
			return m.handleOperationEnded(2)
		},
	} {
		m := newOrchestratorMachine()
		m.wantJanitor(wishDemand.by(1))
		assert.Equal(t, []orchestratorEffect{runFor(wishDemand.by(1))}, cancel(m), name)
	}
}

func TestADemotionWidensNoRepairInAMaintenanceWindow(t *testing.T) {
	m := newOrchestratorMachine()
	m.setMaintenance(true)
	m.wantJanitor(wishOutdated)
	m.wantJanitor(wishOutdated)
	m.wantJanitor(created("a").by(1))
	assert.Equal(t, []orchestratorEffect{runFor(created("a").by(1))}, m.handleJanitorDone(nil))
}

func TestEventsDoNotGrowTheQueueOfWishes(t *testing.T) {
	m := newOrchestratorMachine()
	for range 100 {
		m.handleCrashesOver()
		m.handleNodeReturn(true, true)
	}
	assert.Len(t, m.queued, 2)
}

func TestARequestWaitsForItsTurnBehindShortOperations(t *testing.T) {
	m := newOrchestratorMachine()
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 1}}, m.awaitTurn(turn{caller: 1}), "the operation has just ended")
	m.beginBucket()
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 2, Err: ErrBucketBeingCreated}}, starting(m, 2, "r1"))
	m.change(3)
	assert.Empty(t, m.awaitTurn(turn{caller: 4, awaitsBuckets: true}))
	assert.Empty(t, m.awaitTurn(turn{caller: 5}))
	assert.Equal(t, []orchestratorEffect{runFor(wishMembers), answerCaller{ID: 5}}, m.handleOperationEnded(3),
		"the bucket's creator must not wait for itself")
	assert.Equal(t, []orchestratorEffect{answerCaller{ID: 4}}, m.endBucket())
	assert.Empty(t, m.turns)
}

func TestOnlyAnAutomaticRebalanceYields(t *testing.T) {
	m := newOrchestratorMachine()
	m.start(1, "r1", rebalancer.Rebuild)
	assert.Equal(t, []orchestratorEffect{stopRebalance{"r1", ErrYielded}}, m.yield(2))
	assert.Empty(t, m.yield(3), "it is stopping already")
	m.handleRebalanceEnd("r1", cluster.Stopped)
	assert.Equal(t, []orchestratorEffect{handleCallAgain{2}, handleCallAgain{3}}, m.endYield())

	m.start(4, "r2", rebalancer.Rebalance)
	assert.Equal(t, []orchestratorEffect{handleCallAgain{5}}, m.yield(5))
	assert.Equal(t, cluster.Rebalancing, m.state)
}
