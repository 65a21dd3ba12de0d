package rebalance

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// inRetryingCluster is inFakeCluster with retries.
func inRetryingCluster(t *testing.T, retry RetryConfig, test func(t *testing.T, i *interrupted)) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		retry.Enabled = true
		i.retry = retry
		require.NoError(t, i.reopen())
		test(t, i)
	})
}

// failTakeovers makes every takeover fail, until the gate is replaced.
func (i *interrupted) failTakeovers() {
	i.world.setGate(func(_ context.Context, op fakeOp) error {
		if op.What == "takeover" {
			return errInjected
		}
		return nil
	})
}

func (i *interrupted) pending() *PendingRetry {
	pending, err := i.cluster.PendingRetry(i.t.Context())
	require.NoError(i.t, err)
	return pending
}

func (i *interrupted) failed() *Report {
	i.t.Helper()
	report, err := i.start().Wait(i.t.Context())
	require.NoError(i.t, err)
	require.Equal(i.t, Failed, report.Outcome)
	synctest.Wait()
	return report
}

func TestARebalanceThatFailedIsStartedAgain(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute, MaxAttempts: 2}, func(t *testing.T, i *interrupted) {
		i.failTakeovers()
		first := i.failed()
		assert.Equal(t, &PendingRetry{
			State: RetryPending, RebalanceID: first.ID, Type: SwapRebalance, AttemptsRemaining: 2,
			At: first.Ended.Add(time.Minute), RetryAfter: 60, Keep: request.Keep,
		}, i.pending())
		actortest.Elapse(30 * time.Second)
		assert.InDelta(t, 30, float64(i.pending().RetryAfter), 0.1)
		require.NoError(t, i.cluster.AddNode(t.Context(), fakeNodeNamed(4)), "has no part in it")

		actortest.Elapse(31 * time.Second)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, first.ID, reports[0].RetryOf)
		assert.Equal(t, 1, i.pending().AttemptsRemaining)
		i.world.setGate(nil)
		actortest.Elapse(2 * time.Minute)
		reports, err = i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 3)
		assert.Equal(t, Complete, reports[0].Outcome)
		assert.Nil(t, i.pending())
		assert.True(t, i.chains().Balanced(request.Keep...))
		i.requireServed()
	})
}

func TestAPendingRetryIsDroppedIfItIsCancelledOrTheClusterChanges(t *testing.T) {
	long.Only(t)
	for name, overtake := range map[string]func(t *testing.T, i *interrupted){
		"if it is cancelled": func(t *testing.T, i *interrupted) {
			require.NoError(t, i.cluster.CancelRetry(t.Context()))
			assert.Nil(t, i.pending())
		},
		"if a bucket was created": func(t *testing.T, i *interrupted) {
			_, err := i.cluster.buckets.Create(t.Context(), store.BucketDoc{Name: "more", UUID: "u", VBuckets: 1})
			require.NoError(t, err)
		},
		"if nodes are failed over": func(_ *testing.T, i *interrupted) {
			i.failOver(failoverOf("n0"))
		},
		"if a node has another group": func(t *testing.T, i *interrupted) {
			require.NoError(t, i.cluster.members.Change(t.Context(), func(doc *catalog.ClusterDocument) error {
				doc.Members[1].Group = "elsewhere"
				return nil
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inRetryingCluster(t, RetryConfig{After: time.Minute}, func(t *testing.T, i *interrupted) {
				i.failTakeovers()
				i.failed()
				require.NotNil(t, i.pending())
				i.world.setGate(nil)
				overtake(t, i)
				actortest.Elapse(2 * time.Minute)
				reports, err := i.cluster.Reports(t.Context())
				require.NoError(t, err)
				assert.Len(t, reports, 1)
				assert.Nil(t, i.pending())
			})
		})
	}
}

// A graceful failover is tried again too, to its end.
func TestAGracefulFailoverIsTriedAgain(t *testing.T) {
	inRetryingCluster(t, RetryConfig{After: time.Minute}, func(t *testing.T, i *interrupted) {
		i.failTakeovers()
		report, err := i.startGracefulFailover("n0").Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		synctest.Wait()
		assert.Equal(t, []string{"n0"}, i.pending().Nodes)
		i.world.setGate(nil)
		actortest.Elapse(2 * time.Minute)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, Complete, reports[0].Outcome)
		assert.Equal(t, FailedOver, i.members()[0].Membership)
		i.requireServed("n0")
	})
}

// inResumingCluster runs a test on a cluster whose next manager resumes an interrupted rebalance.
func inResumingCluster(t *testing.T, vbuckets int, test func(t *testing.T, i *interrupted)) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(4), store: store.NewMemory(), resumes: true}
		i.openWith(3, BucketConfig{VBuckets: vbuckets, Replicas: 1})
		i.addNode()
		defer func() { i.close() }()
		test(t, i)
	})
}

// stuckAt makes the takeover of one vbucket hang.
func (i *interrupted) stuckAt(vb uint16) {
	i.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.What != "takeover" || op.VB != vb {
			return nil
		}
		<-ctx.Done()
		return context.Cause(ctx)
	})
}

// replaceManager closes the manager, and opens another on its store.
func (i *interrupted) replaceManager() {
	i.close()
	i.world.setGate(nil)
	i.open(4)
}

func TestTheNextManagerResumesARebalance(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		i.stuckAt(5)
		run := i.start()
		synctest.Wait()
		doc, err := i.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		target := doc.Target
		require.NotNil(t, target)
		i.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		assert.Equal(t, run.ID(), reports[0].RetryOf)
		assert.Equal(t, Interrupted, reports[1].Outcome)
		assert.Positive(t, reports[1].Moves)
		assert.Less(t, reports[0].MovesPlanned, reports[1].MovesPlanned, "what was moved stays moved")
		assert.Equal(t, target, i.chains())
		assert.Nil(t, i.pending())
		assert.False(t, i.hasRunningRecord())
		i.requireServed()
	})
}

// The manager is lost at every step, and so is the one after it, as soon as it has begun.
func TestARebalanceIsResumedWhereverTheManagerIsLost(t *testing.T) {
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		i.resumes = true
		_, ended := reaches(t, i.start(), i.hangAt(at))
		i.close()
		<-ended
		i.hangAt(at / 2)
		i.open(4)
		actortest.Elapse(time.Second)
		i.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		require.True(t, i.chains().Balanced(request.Keep...))
		i.requireRecovery()
	})
}

func TestAStoppedRebalanceIsNotResumed(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		i.stuckAt(5)
		run := i.start()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, run.Stop(ctx), "the takeover has begun")
		i.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 1)
		assert.Equal(t, Interrupted, reports[0].Outcome)
	})
}

// The rebalance may be what crashes the manager each time.
func TestARebalanceWithoutProgressIsNotResumedForEver(t *testing.T) {
	inResumingCluster(t, 3, func(t *testing.T, i *interrupted) {
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		i.start()
		for range 3 + 1 { // the first has moved replicas
			actortest.Elapse(5 * time.Second)
			require.NotNil(t, i.cluster.CurrentRun())
			i.close()
			i.open(4)
		}
		actortest.Elapse(5 * time.Second)
		assert.Nil(t, i.cluster.CurrentRun())
		assert.False(t, i.hasRunningRecord())
	})
}

func TestARebalanceIsNotResumedAfterAChangeOrWithoutAgents(t *testing.T) {
	for name, between := range map[string]func(t *testing.T, i *interrupted){
		"if the cluster has changed": func(t *testing.T, i *interrupted) {
			docs, err := store.NewBuckets(t.Context(), i.store)
			require.NoError(t, err)
			_, err = docs.Create(t.Context(), store.BucketDoc{Name: "more", UUID: "u", VBuckets: 1})
			require.NoError(t, err)
		},
		"if there are nodes without agents": func(_ *testing.T, i *interrupted) { i.resumes = false },
	} {
		t.Run(name, func(t *testing.T) {
			inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
				i.stuckAt(5)
				i.start()
				synctest.Wait()
				i.close()
				i.world.setGate(nil)
				between(t, i)
				i.open(4)
				actortest.Elapse(time.Minute)
				reports, err := i.cluster.Reports(t.Context())
				require.NoError(t, err)
				assert.Len(t, reports, 1)
				assert.False(t, i.hasRunningRecord())
			})
		})
	}
}

// A plan is carried out to its end, although its map has changed half-way.
func TestAPlanIsResumed(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		plan, err := i.cluster.Plan(t.Context(), request)
		require.NoError(t, err)
		i.stuckAt(5)
		_, err = i.cluster.Rebalance(t.Context(), Request{Plan: plan})
		require.NoError(t, err)
		synctest.Wait()
		i.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		assert.Equal(t, plan.Buckets[0].Target, i.chains())
	})
}

func TestAGracefulFailoverIsResumed(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		moved := i.chains()
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "takeover" || moved[op.VB].Active() != "n0" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		i.startGracefulFailover("n0")
		synctest.Wait()
		i.replaceManager()
		actortest.Elapse(time.Minute)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
		assert.Equal(t, GracefulFailoverType, reports[0].Type)
		assert.Equal(t, FailedOver, i.members()[0].Membership)
		i.requireServed("n0")
	})
}

func TestAPausedRebalanceStaysPaused(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		i.stuckAt(5)
		run := i.start()
		synctest.Wait()
		require.NoError(t, run.Pause(t.Context()))
		i.replaceManager()
		actortest.Elapse(time.Minute)
		again := i.cluster.Run(run.ID())
		require.NotNil(t, again)
		state, err := i.cluster.State(t.Context())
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
	inResumingCluster(t, 3, func(t *testing.T, i *interrupted) {
		run := i.start()
		i.replaceManager()
		actortest.Elapse(time.Minute)
		report, err := i.cluster.Report(t.Context(), run.ID())
		require.NoError(t, err)
		assert.Equal(t, Interrupted, report.Outcome)
		assert.NotEqual(t, run.ID(), i.cluster.Run(run.ID()).ID(), "the one that retries it")
	})
}

func TestARebalanceIsOnlyResumedAfterTheMaintenanceWindow(t *testing.T) {
	long.Only(t)
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		_, err := i.cluster.StartMaintenance(t.Context(), time.Hour, "")
		require.NoError(t, err)
		i.stuckAt(5)
		i.start()
		synctest.Wait()
		for range 2 {
			i.replaceManager()
			actortest.Elapse(10 * time.Minute)
			require.Nil(t, i.cluster.CurrentRun())
			require.Equal(t, RetryPending, i.pending().State)
		}
		actortest.Elapse(time.Hour)
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		require.Len(t, reports, 2)
		assert.Equal(t, Complete, reports[0].Outcome, reports[0].Cause)
	})
}

// The nodes in Request.Remove leave the cluster before the rebalance is reported as complete, whichever manager completes it.
func TestEmptiedNodesLeaveTheCluster(t *testing.T) {
	for name, lost := range map[string]bool{"at the end": false, "under the next manager": true} {
		t.Run(name, func(t *testing.T) {
			inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
				require.Error(t, planner.CheckRequest(Request{Keep: []string{"n1"}, Remove: []string{"n1"}}))
				leaving := request
				leaving.Remove = []string{"n0"}
				if lost {
					i.stuckAt(5)
				}
				run, err := i.cluster.Rebalance(t.Context(), leaving)
				require.NoError(t, err)
				synctest.Wait()
				if lost {
					i.replaceManager()
					actortest.Elapse(time.Minute)
					run = i.cluster.Run(run.ID())
					require.NotNil(t, run)
				}
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				require.Equal(t, Complete, report.Outcome, report.Cause)
				assert.NotContains(t, settings.NamesOf(i.cluster.Nodes()), "n0")
			})
		})
	}
}

// A manager may be lost at any moment, even while it cleans up after a stopped rebalance.
func TestAStoppedRebalanceStaysStoppedIfTheNextManagerIsLostToo(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		i.stuckAt(5)
		run := i.start()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, run.Stop(ctx), "the takeover has begun")
		i.close()
		record, _, err := i.store.Get(t.Context(), "running")
		require.NoError(t, err)
		i.world.setGate(nil)
		i.open(4)
		actortest.Elapse(time.Minute)
		i.close()
		_, err = i.store.CompareAndSet(t.Context(), "running", record, 0) // as if the report had been saved, and no more
		require.NoError(t, err)
		i.open(4)
		i.requireRebalanceCount(1)
	})
}

// Another operation has kept it from resuming. It must not start by itself days later, at the manager's next start.
func TestARebalanceThatCouldNotBeResumedIsForgotten(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		_, err := i.cluster.StartMaintenance(t.Context(), time.Hour, "")
		require.NoError(t, err)
		i.stuckAt(5)
		i.start()
		synctest.Wait()
		i.replaceManager()
		actortest.Elapse(time.Minute)
		require.Equal(t, RetryPending, i.pending().State)
		changed := make(chan struct{})
		ended := make(chan error, 1)
		go func() {
			ended <- i.cluster.control.Exclusively(t.Context(), func(context.Context) error {
				<-changed
				return nil
			})
		}()
		synctest.Wait()
		require.NoError(t, i.cluster.EndMaintenance(t.Context()))
		actortest.Elapse(time.Minute)
		close(changed)
		require.NoError(t, <-ended)
		require.Nil(t, i.pending())
		i.replaceManager()
		i.requireRebalanceCount(1)
	})
}

// requireRebalanceCount gives the manager time to start rebalances, and checks how many there have been.
func (i *interrupted) requireRebalanceCount(rebalances int) {
	i.t.Helper()
	actortest.Elapse(time.Minute)
	reports, err := i.cluster.Reports(i.t.Context())
	require.NoError(i.t, err)
	assert.Len(i.t, reports, rebalances)
	assert.False(i.t, i.hasRunningRecord())
}

func TestTheNextManagerKeepsTheThrottleOfARebalance(t *testing.T) {
	inResumingCluster(t, 8, func(t *testing.T, i *interrupted) {
		i.stuckAt(5)
		i.start()
		synctest.Wait()
		require.NoError(t, i.cluster.SetThrottle(t.Context(), Throttle{MovesPerNode: 1}))
		i.replaceManager()
		assert.Equal(t, Throttle{MovesPerNode: 1}, i.cluster.Throttle())
		actortest.Elapse(time.Minute)
		require.NoError(t, i.cluster.SetThrottle(t.Context(), Throttle{}))
		i.replaceManager()
		assert.Equal(t, Throttle{}, i.cluster.Throttle())
	})
}
