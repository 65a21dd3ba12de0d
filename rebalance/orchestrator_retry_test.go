package rebalance

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// inRetryingCluster is inFakeCluster with retries.
func inRetryingCluster(t *testing.T, retry RetryConfig, test func(t *testing.T, fc *fakeCluster)) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		retry.Enabled = true
		fc.retry = retry
		require.NoError(t, fc.reopen())
		test(t, fc)
	})
}

// failTakeovers makes every takeover fail, until the gate is replaced.
func (fc *fakeCluster) failTakeovers() {
	fc.world.setGate(func(_ context.Context, op fakeOp) error {
		if op.What == "takeover" {
			return errInjected
		}
		return nil
	})
}

func (fc *fakeCluster) pending() *PendingRetry {
	pending, err := fc.cluster.PendingRetry(fc.t.Context())
	require.NoError(fc.t, err)
	return pending
}

func (fc *fakeCluster) failedRebalance() *Report {
	fc.t.Helper()
	report, err := fc.start().Wait(fc.t.Context())
	require.NoError(fc.t, err)
	require.Equal(fc.t, Failed, report.Outcome)
	synctest.Wait()
	return report
}

func TestFailedRebalanceIsRetried(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute, MaxAttempts: 2}, func(t *testing.T, fc *fakeCluster) {
		fc.failTakeovers()
		first := fc.failedRebalance()
		assert.Equal(t, &PendingRetry{
			State: RetryPending, RebalanceID: first.ID, Type: SwapRebalance, AttemptsRemaining: 2,
			At: first.Ended.Add(time.Minute), RetryAfter: 60, Keep: request.Keep,
		}, fc.pending())
		actortest.Elapse(30 * time.Second)
		assert.InDelta(t, 30, float64(fc.pending().RetryAfter), 0.1)
		require.NoError(t, fc.cluster.AddNode(t.Context(), fakeNodeNamed(4)), "has no part in it")

		actortest.Elapse(31 * time.Second)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, first.ID, reports[0].RetryOf)
		assert.Equal(t, 1, fc.pending().AttemptsRemaining)
		fc.world.setGate(nil)
		actortest.Elapse(2 * time.Minute)
		reports, err = fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 3)
		assert.Equal(t, Complete, reports[0].Outcome)
		assert.Nil(t, fc.pending())
		assert.True(t, fc.chains().Balanced(request.Keep...))
		fc.requireServed()
	})
}

func TestARetryKeepsThePauseUntilItIsResumed(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute, MaxAttempts: 3}, func(t *testing.T, fc *fakeCluster) {
		fc.failTakeovers()
		run, before := fc.start(), fc.chains()
		require.NoError(t, run.Pause(t.Context()))
		for range 2 {
			actortest.Elapse(time.Second)
			fc.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
				Bucket: "orders", Producer: "n1", Consumer: "n2", Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
			})
			actortest.Elapse(2 * time.Minute)
			state, err := fc.cluster.State(t.Context())
			require.NoError(t, err)
			require.Equal(t, Paused, state)
			assert.Equal(t, before, fc.chains())
		}
		require.NoError(t, fc.cluster.CurrentRun().Resume(t.Context()))
		actortest.Elapse(10 * time.Second)
		require.Equal(t, RetryPending, fc.pending().State, "a takeover has failed")
		fc.world.setGate(nil)
		actortest.Elapse(2 * time.Minute)
		assert.True(t, fc.chains().Balanced(request.Keep...), "the last retry wasn't paused")
	})
}

func TestAPendingRetryIsDroppedIfItIsCancelledOrTheClusterChanges(t *testing.T) {
	long.Only(t)
	for name, overtake := range map[string]func(t *testing.T, fc *fakeCluster){
		"if it is cancelled": func(t *testing.T, fc *fakeCluster) {
			require.NoError(t, fc.cluster.CancelRetry(t.Context()))
			assert.Nil(t, fc.pending())
		},
		"if a bucket was created": func(t *testing.T, fc *fakeCluster) {
			_, err := fc.cluster.buckets.Create(t.Context(), store.BucketDoc{Name: "more", UUID: "u", VBuckets: 1})
			require.NoError(t, err)
		},
		"if nodes are failed over": func(_ *testing.T, fc *fakeCluster) {
			fc.failOver(failoverOf("n0"))
		},
		"if a node has another group": func(t *testing.T, fc *fakeCluster) {
			require.NoError(t, fc.cluster.members.Change(t.Context(), func(doc *catalog.ClusterDocument) error {
				doc.Members[1].Group = "elsewhere"
				return nil
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inRetryingCluster(t, RetryConfig{After: time.Minute}, func(t *testing.T, fc *fakeCluster) {
				fc.failTakeovers()
				fc.failedRebalance()
				require.NotNil(t, fc.pending())
				fc.world.setGate(nil)
				overtake(t, fc)
				actortest.Elapse(2 * time.Minute)
				reports, err := fc.cluster.Reports(t.Context())
				require.NoError(t, err)
				assert.Len(t, reports, 1)
				assert.Nil(t, fc.pending())
			})
		})
	}
}

// A graceful failover is tried again too, to its end.
func TestAGracefulFailoverIsTriedAgain(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute}, func(t *testing.T, fc *fakeCluster) {
		fc.failTakeovers()
		report, err := fc.startGracefulFailover("n0").Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		synctest.Wait()
		assert.Equal(t, []string{"n0"}, fc.pending().Nodes)
		fc.world.setGate(nil)
		actortest.Elapse(2 * time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, Complete, reports[0].Outcome)
		assert.Equal(t, FailedOver, fc.members()[0].Membership)
		fc.requireServed("n0")
	})
}

// inResumingCluster runs a test on a cluster whose next manager resumes an interrupted rebalance.
func inResumingCluster(t *testing.T, vbuckets int, test func(t *testing.T, fc *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory(), resumes: true}
		fc.openWith(3, BucketConfig{VBuckets: vbuckets, Replicas: 1})
		fc.addNode()
		defer func() { fc.close() }()
		test(t, fc)
	})
}

// stuckAt makes the takeover of one vbucket hang.
func (fc *fakeCluster) stuckAt(vb uint16) {
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.What != "takeover" || op.VB != vb {
			return nil
		}
		<-ctx.Done()
		return context.Cause(ctx)
	})
}

// replaceManager closes the manager, and opens another on its store.
func (fc *fakeCluster) replaceManager() {
	fc.close()
	fc.world.setGate(nil)
	fc.open(4)
}

func TestTheNextManagerResumesARebalanceWhoseTakeoverCloseHasAwaited(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "takeover" {
				<-time.After(time.Second)
			}
			return nil
		})
		run := fc.start()
		actortest.Elapse(time.Second / 2)
		require.NoError(t, fc.cluster.Close(t.Context()))
		fc.open(4)
		actortest.Elapse(time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Positive(t, reports[1].Moves)
		assert.Equal(t, []any{Complete, run.ID()}, []any{reports[0].Outcome, reports[0].RetryOf})
	})
}

func TestTheNextManagerResumesARebalance(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		fc.stuckAt(5)
		run := fc.start()
		actortest.Elapse(time.Second)
		doc, err := fc.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		target := doc.Target
		require.NotNil(t, target)
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		assert.Equal(t, run.ID(), reports[0].RetryOf)
		assert.Equal(t, Interrupted, reports[1].Outcome)
		assert.Positive(t, reports[1].Moves)
		assert.Less(t, reports[0].MovesPlanned, reports[1].MovesPlanned, "what was moved stays moved")
		assert.Equal(t, target, fc.chains())
		assert.Nil(t, fc.pending())
		assert.False(t, fc.hasRunningRecord())
		fc.requireServed()
	})
}

// The manager is lost at every step, and so is the one after it, as soon as it has begun.
func TestARebalanceIsResumedWhereverTheManagerIsLost(t *testing.T) {
	race.Slow(t)
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		fc.resumes = true
		_, ended := reaches(t, fc.start(), fc.hangAt(at))
		fc.close()
		<-ended
		fc.hangAt(at / 2)
		fc.open(4)
		actortest.Elapse(time.Second)
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		require.True(t, fc.chains().Balanced(request.Keep...))
		fc.requireRecovery()
	})
}

func TestAStoppedRebalanceIsNotResumed(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		fc.stuckAt(5)
		run := fc.start()
		synctest.Wait()
		origin := Origin{Who: "oncall", Reason: "peak hours"}
		ctx, cancel := context.WithTimeout(WithOrigin(t.Context(), origin), time.Second)
		defer cancel()
		require.Error(t, run.Stop(ctx), "the takeover has begun")
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 1)
		assert.Equal(t, Interrupted, reports[0].Outcome)
		assert.Equal(t, &origin, reports[0].StoppedBy)
	})
}

// The rebalance itself may be crashing the manager each time.
func TestARebalanceWithoutProgressIsNotResumedForEver(t *testing.T) {
	inResumingCluster(t, 3, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		fc.start()
		for range 3 + 1 { // the first has moved replicas
			actortest.Elapse(5 * time.Second)
			require.NotNil(t, fc.cluster.CurrentRun())
			fc.close()
			fc.open(4)
		}
		actortest.Elapse(5 * time.Second)
		assert.Nil(t, fc.cluster.CurrentRun())
		assert.False(t, fc.hasRunningRecord())
	})
}

func TestARebalanceIsNotResumedAfterAChangeOrWithoutAgents(t *testing.T) {
	for name, between := range map[string]func(t *testing.T, fc *fakeCluster){
		"if the cluster has changed": func(t *testing.T, fc *fakeCluster) {
			docs, err := store.NewBuckets(t.Context(), fc.store)
			require.NoError(t, err)
			_, err = docs.Create(t.Context(), store.BucketDoc{Name: "more", UUID: "u", VBuckets: 1})
			require.NoError(t, err)
		},
		"if there are nodes without agents": func(_ *testing.T, fc *fakeCluster) { fc.resumes = false },
	} {
		t.Run(name, func(t *testing.T) {
			inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
				fc.stuckAt(5)
				fc.start()
				synctest.Wait()
				fc.close()
				fc.world.setGate(nil)
				between(t, fc)
				fc.open(4)
				actortest.Elapse(time.Minute)
				reports, err := fc.cluster.Reports(t.Context())
				require.NoError(t, err)
				assert.Len(t, reports, 1)
				assert.False(t, fc.hasRunningRecord())
			})
		})
	}
}

// A plan is carried out to its end, although its map has changed half-way.
func TestAPlanIsResumed(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		plan, err := fc.cluster.Plan(t.Context(), request)
		require.NoError(t, err)
		fc.stuckAt(5)
		_, err = fc.cluster.Rebalance(t.Context(), Request{Plan: plan})
		require.NoError(t, err)
		synctest.Wait()
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		assert.Equal(t, plan.Buckets[0].Target, fc.chains())
	})
}

func TestAGracefulFailoverIsResumed(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		moved := fc.chains()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" || moved[op.VB].Active() != "n0" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		fc.startGracefulFailover("n0")
		synctest.Wait()
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		assert.Equal(t, GracefulFailoverType, reports[0].Type)
		assert.Equal(t, FailedOver, fc.members()[0].Membership)
		fc.requireServed("n0")
	})
}

func TestAPausedRebalanceStaysPaused(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		fc.stuckAt(5)
		run := fc.start()
		synctest.Wait()
		require.NoError(t, run.Pause(t.Context()))
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		again := fc.cluster.Run(run.ID())
		require.NotNil(t, again)
		state, err := fc.cluster.State(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Paused, state)
		require.NoError(t, again.Resume(t.Context()))
		report, err := again.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Complete, report.Outcome)
	})
}

// Once Rebalance has returned, the next manager knows the rebalance, however soon it takes over.
func TestARebalanceThatHasJustBegunIsResumed(t *testing.T) {
	inResumingCluster(t, 3, func(t *testing.T, fc *fakeCluster) {
		run := fc.start()
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		report, err := fc.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		assert.Equal(t, Interrupted, report.Outcome)
		assert.NotEqual(t, run.ID(), fc.cluster.Run(run.ID()).ID(), "the one that retries it")
	})
}

func TestARebalanceIsOnlyResumedAfterTheMaintenanceWindow(t *testing.T) {
	long.Only(t)
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		_, err := fc.cluster.StartMaintenance(t.Context(), time.Hour, "")
		require.NoError(t, err)
		fc.stuckAt(5)
		fc.start()
		synctest.Wait()
		for range 2 {
			fc.replaceManager()
			actortest.Elapse(10 * time.Minute)
			require.Nil(t, fc.cluster.CurrentRun())
			require.Equal(t, RetryPending, fc.pending().State)
		}
		actortest.Elapse(time.Hour)
		reports, err := fc.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
	})
}

// The nodes in Request.Remove leave the cluster before the rebalance is reported as complete,
// whichever manager completes it.
func TestEmptiedNodesLeaveTheCluster(t *testing.T) {
	for name, lost := range map[string]bool{"at the end": false, "under the next manager": true} {
		t.Run(name, func(t *testing.T) {
			inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
				require.Error(t, planner.CheckRequest(Request{Keep: []string{"n1"}, Remove: []string{"n1"}}))
				leaving := request
				leaving.Remove = []string{"n0"}
				if lost {
					fc.stuckAt(5)
				}
				run, err := fc.cluster.Rebalance(t.Context(), leaving)
				require.NoError(t, err)
				synctest.Wait()
				if lost {
					fc.replaceManager()
					actortest.Elapse(time.Minute)
					run = fc.cluster.Run(run.ID())
					require.NotNil(t, run)
				}
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				require.Equal(t, Complete, report.Outcome, report.Cause)
				assert.NotContains(t, settings.NamesOf(fc.cluster.Nodes()), "n0")
			})
		})
	}
}

// A manager may be lost at any moment, even while it cleans up after a stopped rebalance.
func TestAStoppedRebalanceStaysStoppedIfTheNextManagerIsLostToo(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		fc.stuckAt(5)
		run := fc.start()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, run.Stop(ctx), "the takeover has begun")
		fc.close()
		record, _, err := fc.store.Get(t.Context(), "running")
		require.NoError(t, err)
		fc.world.setGate(nil)
		fc.open(4)
		actortest.Elapse(time.Minute)
		fc.close()
		_, err = fc.store.CompareAndSet(t.Context(), "running", record, 0) // as if the report had been saved, and no more
		require.NoError(t, err)
		fc.open(4)
		fc.requireRebalanceCount(1)
	})
}

// Another operation has kept it from resuming. It must not start by itself days later, at the
// manager's next start.
func TestARebalanceThatCouldNotBeResumedIsForgotten(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		_, err := fc.cluster.StartMaintenance(t.Context(), time.Hour, "")
		require.NoError(t, err)
		fc.stuckAt(5)
		fc.start()
		synctest.Wait()
		fc.replaceManager()
		actortest.Elapse(time.Minute)
		require.Equal(t, RetryPending, fc.pending().State)
		changed := make(chan struct{})
		ended := make(chan error, 1)
		go func() {
			ended <- fc.cluster.control.Exclusively(t.Context(), func(context.Context) error {
				<-changed
				return nil
			})
		}()
		synctest.Wait()
		require.NoError(t, fc.cluster.EndMaintenance(t.Context()))
		actortest.Elapse(time.Minute)
		close(changed)
		require.NoError(t, <-ended)
		require.Nil(t, fc.pending())
		fc.replaceManager()
		fc.requireRebalanceCount(1)
	})
}

// requireRebalanceCount gives the manager time to start rebalances, and checks how many
// there have been.
func (fc *fakeCluster) requireRebalanceCount(rebalances int) {
	fc.t.Helper()
	actortest.Elapse(time.Minute)
	reports, err := fc.cluster.Reports(fc.t.Context())
	require.NoError(fc.t, err)
	assert.Len(fc.t, reports, rebalances)
	assert.False(fc.t, fc.hasRunningRecord())
}

func TestTheNextManagerKeepsTheThrottleOfARebalance(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, fc *fakeCluster) {
		fc.stuckAt(5)
		fc.start()
		synctest.Wait()
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{MovesPerNode: 1}))
		fc.replaceManager()
		assert.Equal(t, Throttle{MovesPerNode: 1}, fc.cluster.Throttle())
		actortest.Elapse(time.Minute)
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{}))
		fc.replaceManager()
		assert.Equal(t, Throttle{}, fc.cluster.Throttle())
	})
}
