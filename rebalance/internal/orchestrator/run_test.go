package orchestrator

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// runOf is a handle on a rebalance whose orchestrator does nothing.
func runOf(t *testing.T) (*Run, *actors.PID) {
	system := actors.NewSystem(actors.Options{})
	t.Cleanup(func() { require.NoError(t, system.Close(context.Background())) })
	orchestrator, err := system.Start(t.Context(), &idleProcess{})
	require.NoError(t, err)
	return &Run{id: "r1", orchestrator: orchestrator, state: rebalancer.NewRunState(), parts: &Parts{
		ClosedError: func(err error) error { return err },
	}}, orchestrator
}

type idleProcess struct{ actors.Base }

func TestASlowProgressConsumerGetsTheFinalUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run, _ := runOf(t)
		var seen []int
		for p := range run.Progress() {
			seen = append(seen, p.MovesDone)
			if p.MovesDone == 0 {
				for done := 1; done <= 5; done++ {
					run.state.Show(cluster.Progress{MovesDone: done})
				}
				run.state.End(&cluster.Report{Outcome: cluster.Complete})
			}
		}
		assert.Equal(t, []int{0, 5}, seen)
	})
}

// The last value arrives even if the orchestrator has exited before the consumer asks for it.
func TestASlowProgressConsumerGetsTheFinalUpdateAfterClose(t *testing.T) {
	for range 32 {
		run, orchestrator := runOf(t)
		var seen []int
		for p := range run.Progress() {
			seen = append(seen, p.MovesDone)
			if len(seen) == 1 {
				run.state.Show(cluster.Progress{MovesDone: 5})
				run.state.End(&cluster.Report{Outcome: cluster.Complete})
				orchestrator.Kill()
			}
		}
		require.Equal(t, []int{0, 5}, seen)
	}
}

func TestAConsumerOfProgressMayStopEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run, _ := runOf(t)
		for range run.Progress() {
			break
		}
	})
}

func TestWaitAndStopFailIfTheOrchestratorDies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run, orchestrator := runOf(t)
		broken := errors.New("broken")
		go func() {
			synctest.Wait()
			orchestrator.Exit(broken)
		}()
		_, err := run.Wait(t.Context())
		require.ErrorIs(t, err, broken)
		assert.Len(t, slices.Collect(run.Progress()), 1)
		require.Error(t, run.Stop(t.Context()))
	})
}

func TestCommandAfterRebalanceEndsFailsWithErrNotRunning(t *testing.T) {
	system := actortest.NewSystem(t, actors.Options{})
	parent := &actortest.Probe{Trap: true}
	actortest.Do(t, parent.Start(t, system), func(c *actors.Context) error {
		rebalance, err := c.StartLink(&actortest.Probe{Trap: true})
		if err != nil {
			return err
		}
		busy := make(chan struct{})
		defer close(busy)
		c.Send(rebalance, actortest.Func(func(*actors.Context) error { <-busy; return nil }))
		err = (&orchestrator{}).HandleInfo(c, rebalancer.Ended{PID: rebalance})
		c.Request(rebalance, controlBackstop, rebalancer.PauseMoves{Paused: true}, controlRebalance{ID: 1})
		return err
	})
	var answer actors.Response
	actortest.Eventually(t, func() bool {
		for _, msg := range parent.Received() {
			if got, ok := msg.(actors.Response); ok {
				answer = got
			}
		}
		return answer.Tag != nil
	})
	assert.ErrorIs(t, controlResult(answer), cluster.ErrNotRunning)
}

func TestTheSnapshotBecomesIdleAndGetsTheReportAtomically(t *testing.T) {
	d := NewSnapshot()
	run := &Run{id: "r1", state: rebalancer.NewRunState()}
	d.addRun(run)
	d.setState(cluster.Rebalancing)
	d.addReport(cluster.Report{ID: "another"})
	assert.Equal(t, cluster.Rebalancing, d.View().State)
	d.addReport(cluster.Report{ID: "r1"})
	view := d.View()
	assert.Equal(t, cluster.Idle, view.State)
	assert.Nil(t, view.Running)
	assert.Equal(t, "r1", view.Reports[0].ID)
}
