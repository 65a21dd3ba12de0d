package rebalance

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

func (fc *fakeCluster) startGracefulFailover(nodes ...string) *Run {
	fc.t.Helper()
	run, err := fc.cluster.GracefulFailover(fc.t.Context(), nodes)
	require.NoError(fc.t, err)
	return run
}

// The actives move away before the node is failed over, so no vbucket is ever without an active.
func TestAGracefulFailoverLosesNothing(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		var demoted atomic.Int32
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "state dead" {
				demoted.Add(1)
			}
			return nil
		})
		run := fc.startGracefulFailover("n0")
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, Complete, report.Outcome)
		assert.Equal(t, GracefulFailoverType, report.Type)
		assert.Equal(t, []string{"n0"}, report.NodesRemoved)
		require.NotNil(t, report.Failover)
		require.NoError(t, report.Failover.Err)
		assert.Empty(t, report.Failover.Buckets[0].Promoted, "it was the active of nothing any more")
		assert.Zero(t, demoted.Load())
		for vb, chain := range before {
			assert.Equal(t, chain.Without("n0"), fc.chains()[vb])
		}
		assert.Equal(t, FailedOver, fc.members()[0].Membership)
		state, err := fc.cluster.State(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Idle, state)
		require.NoError(t, fc.janitor().Problem())
		fc.requireServed("n0")
	})
}

func TestAGracefulFailoverWithoutOtherCopiesIsRefused(t *testing.T) {
	inFakes(t, 3, 3, BucketConfig{VBuckets: 6}, func(t *testing.T, fc *fakeCluster) {
		c := fc.cluster
		_, err := c.GracefulFailover(t.Context(), []string{"n0"})
		var unsafe *UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
		assert.Len(t, unsafe.Lost["orders"], 2)
		_, err = c.GracefulFailover(t.Context(), []string{"n0", "n1", "n2"})
		require.ErrorIs(t, err, ErrNoNodesLeft)
		_, err = c.GracefulFailover(t.Context(), []string{"n9"})
		require.ErrorIs(t, err, ErrUnknownNode)
		_, err = c.GracefulFailover(t.Context(), nil)
		require.EqualError(t, err, "rebalance: no nodes to fail over")
	})
}

// The new order is based on the map after the janitor's run, not before it.
func TestGracefulFailoverIsPlannedAfterJanitorRun(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		vb := uint16(0)
		for n, chain := range fc.chains() {
			if chain.Active() == "n1" && chain[1] == "n2" {
				vb = uint16(n)
			}
		}
		// A takeover has finished but is not in the map yet, so the janitor will give
		// the vbucket to n2.
		fc.damage("n1", vb, mcbp.VBucketDead)
		fc.damage("n2", vb, mcbp.VBucketActive)
		report, err := fc.startGracefulFailover("n1").Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, "n2", fc.chains()[vb].Active())
		fc.requireServed("n1")
	})
}

// Until its moves are complete, it is just a rebalance.
func TestStoppedGracefulFailoverDoesNotFailOverAnyNode(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		reached, _ := fc.holdAt("takeover")
		run := fc.startGracefulFailover("n0")
		<-reached
		_, err := fc.cluster.GracefulFailover(t.Context(), []string{"n1"})
		require.ErrorIs(t, err, ErrRebalanceRunning)
		require.NoError(t, run.Stop(t.Context()))
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Stopped, report.Outcome)
		assert.Nil(t, report.Failover)
		assert.Equal(t, Active, fc.members()[0].Membership)
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
		fc.requireServed()
		report, err = fc.startGracefulFailover("n0").Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		fc.requireServed("n0")
	})
}

func TestAGracefulFailoverPutsItsNodesLastInEachChain(t *testing.T) {
	m := vbmap.Map{{"n0", "n1", "n2"}, {"n1", "n0", ""}, {"n0", "n3", "n1"}, {"n2", "n1", ""}}
	assert.Equal(t, vbmap.Map{{"n1", "n2", "n0"}, {"n1", "n0", ""}, {"n1", "n0", "n3"}, {"n2", "n1", ""}},
		vbmap.GracefulFailover(m, "n0", "n3"))
	_, err := planner.GracefulTarget(store.BucketDoc{Name: "b", Map: m}, []string{"n1", "n2"})
	var unsafe *UnsafeFailover
	require.ErrorAs(t, err, &unsafe)
	assert.Equal(t, map[string][]uint16{"b": {3}}, unsafe.Lost)
}

// A graceful failover can be stopped at any point, like any rebalance. Either it completes, or no
// node is failed over.
func TestAGracefulFailoverThatIsStoppedAtAnyPoint(t *testing.T) {
	long.Only(t)
	race.Never(t)
	t.Parallel()
	operations := 0
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(context.Context, fakeOp) error { return nil })
		report, err := fc.startGracefulFailover("n0").Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		operations = fc.world.number
	})
	outcomes := map[Outcome]int{}
	for at := 1; at <= operations && !t.Failed(); at += 3 {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			reached := make(chan struct{})
			fc.world.setGate(func(ctx context.Context, op fakeOp) error {
				if op.Number == at {
					close(reached)
					<-ctx.Done()
					return context.Cause(ctx)
				}
				return nil
			})
			run := fc.startGracefulFailover("n0")
			reaches(t, run, reached)
			require.NoError(t, run.Stop(t.Context()))
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			outcomes[report.Outcome]++
			fc.world.setGate(nil)
			if report.Failover == nil {
				assert.Equal(t, Active, fc.members()[0].Membership)
			} else if report.Outcome == Failed { // something hung in its failover, which is not stopped
				assert.Error(t, report.Failover.Err)
				require.NoError(t, fc.failOver(failoverOf("n0")).Err)
			}
			require.NoError(t, fc.janitor().Problem())
			assert.Equal(t, fc.before, fc.world.data())
		})
	}
	assert.Positive(t, outcomes[Stopped])
	assert.Positive(t, outcomes[Complete])
}

func TestRemovingANodeThatIsOffAfterAGracefulFailover(t *testing.T) {
	drain := func(fc *fakeCluster) {
		fc.world.write(50)
		require.NoError(fc.t, fc.reportOf(fc.startGracefulFailover("n0")).Err)
	}
	for name, test := range map[string]struct {
		story func(fc *fakeCluster)
		want  error
	}{
		"needs no consent": {story: drain},
		"needs none under the next manager": {story: func(fc *fakeCluster) {
			drain(fc)
			fc.replaceManager()
		}},
		"needs it if the others hadn't persisted its writes": {want: ErrLossNotAllowed, story: func(fc *fakeCluster) {
			fc.world.mu.Lock()
			fc.world.nodes["n1"].isDiskSlow = true
			fc.world.mu.Unlock()
			drain(fc)
		}},
		"needs it if the node had kept a diverged copy": {want: ErrLossNotAllowed, story: func(fc *fakeCluster) {
			fc.world.takeDownForFailover("n0")
			fc.diverge("n0")
			require.NoError(fc.t, fc.failOver(failoverOf("n0")).Err)
			fc.world.setDown("n0", false)
			require.NoError(fc.t, fc.janitor().Problem())
			fc.addBack("n0")
			require.NoError(fc.t, fc.cluster.RemoveNode(fc.t.Context(), "n3"))
			require.ErrorAs(fc.t, fc.rebalanceAll().Err, new(*DivergedCopies))
			drain(fc)
		}},
		"needs it while an active is down": {want: ErrLossNotAllowed, story: func(fc *fakeCluster) {
			drain(fc)
			fc.world.setDown("n1", true)
		}},
		"needs it after an add-back and a hard failover": {want: ErrLossNotAllowed, story: func(fc *fakeCluster) {
			drain(fc)
			fc.addBack("n0")
			require.NoError(fc.t, fc.rebalanceAll().Err)
			fc.world.takeDownForFailover("n0")
			require.NoError(fc.t, fc.failOver(failoverOf("n0")).Err)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				test.story(fc)
				fc.world.setDown("n0", true)
				actortest.Elapse(time.Minute)
				require.ErrorIs(t, fc.cluster.RemoveNode(t.Context(), "n0"), test.want)
			})
		})
	}
}
