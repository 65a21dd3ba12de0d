package rebalance

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// At every operation of a rebalance a node dies, and is failed over: the one that leaves, one that
// stays, one that joins. Nothing is lost, there never are two actives, and another rebalance
// completes without it.
func TestANodeThatDiesAtAnyPointOfARebalanceIsFailedOver(t *testing.T) {
	long.Only(t)
	race.Never(t)
	t.Parallel()
	for _, victim := range []string{"n0", "n1", "n3"} {
		t.Run(victim, func(t *testing.T) {
			broken := 0
			everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
				reached := make(chan struct{})
				fc.world.setGate(func(_ context.Context, op fakeOp) error {
					if op.Number == at {
						fc.world.takeDownForFailover(victim)
						close(reached)
					}
					return nil
				})
				run := fc.start()
				if did, _ := reaches(t, run, reached); !did {
					fc.world.takeDownForFailover(victim)
				}
				fc.requireFailover(victim)
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				if report.Outcome == Stopped {
					assert.Equal(t, &StoppedByFailover{Nodes: []string{victim}}, report.Err)
				}
				if report.Outcome != Complete {
					broken++
				}
				fc.requireRebalanceWithout(victim)
			})
			assertOften(t, broken)
		})
	}
}

// requireFailover fails over a node that is down, runs the janitor, and checks that all vbuckets
// are served.
func (fc *fakeCluster) requireFailover(victim string) {
	fc.t.Helper()
	began := time.Now()
	report, err := fc.cluster.Failover(fc.t.Context(), failoverOf(victim))
	require.NoError(fc.t, err)
	require.NoError(fc.t, report.Err)
	assert.Less(fc.t, time.Since(began), time.Minute)
	fc.world.setGate(nil)
	require.NoError(fc.t, fc.janitor().Problem())
	fc.requireServed(victim)
}

func (fc *fakeCluster) requireRebalanceWithout(victim string) {
	fc.t.Helper()
	nodes := lists.Exclude([]string{"n0", "n1", "n2", "n3"}, victim)
	run, err := fc.cluster.Rebalance(fc.t.Context(), Request{Keep: nodes})
	require.NoError(fc.t, err)
	report, err := run.Wait(fc.t.Context())
	require.NoError(fc.t, err)
	require.NoError(fc.t, report.Err)
	require.True(fc.t, fc.chains().Balanced(nodes...))
	fc.requireServed(victim)
}

// everyPointOfAFailover calls interrupt for operations of a failover of n0, all or a sample.
func everyPointOfAFailover(t *testing.T, interrupt func(t *testing.T, fc *fakeCluster, at int)) {
	t.Helper()
	t.Parallel()
	var operations []fakeOp
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		done := fc.journal()
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		operations = done()
	})
	require.Greater(t, len(operations), 15)
	for _, at := range pointsOf(t, operations) {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			defer logPoint(t, at)
			fc.world.takeDownForFailover("n0")
			interrupt(t, fc, at)
		})
		if t.Failed() {
			return
		}
	}
}

// Whichever operation fails, repeating the failover completes it.
func TestAFailoverThatFailsAtAnyPoint(t *testing.T) {
	race.Never(t)
	everyPointOfAFailover(t, func(t *testing.T, fc *fakeCluster, at int) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				return errInjected
			}
			return nil
		})
		_, err := fc.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		fc.requireFailover("n0")
	})
}

func TestAFailoverThatHangsAtAnyPoint(t *testing.T) {
	race.Never(t)
	everyPointOfAFailover(t, func(t *testing.T, fc *fakeCluster, at int) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number != at {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		_, err := fc.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 10*time.Minute)
		fc.requireFailover("n0")
	})
}

// knownDown stands in for the health checks, which fake nodes don't get.
type knownDown struct {
	repair.Workers
	node string
}

func (w knownDown) Heard(node string) bool { return node != w.node }

// The next manager completes the failover by itself.
func TestAManagerThatDiesAtAnyPointOfAFailover(t *testing.T) {
	race.Never(t)
	everyPointOfAFailover(t, func(t *testing.T, fc *fakeCluster, at int) {
		// Without agents, the next manager only trusts the replicas if this one has
		// seen the node go down.
		synctest.Wait()
		fc.cluster.janitor.Repairer.Workers = knownDown{fc.cluster.janitor.Repairer.Workers, "n0"}
		fc.janitor()
		reached := fc.hangAt(at)
		reported := make(chan struct{})
		go func() {
			_, _ = fc.cluster.Failover(context.Background(), failoverOf("n0"))
			close(reported)
		}()
		select {
		case <-reached:
		case <-reported:
		}
		fc.close()
		<-reported
		fc.world.setGate(nil)
		require.NoError(t, fc.reopen())
		synctest.Wait()
		if fc.members()[0].Membership == Active {
			require.LessOrEqual(t, at, 2*3, "only the checks, which ask each survivor, come before it begins")
			require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		}
		require.NoError(t, fc.janitor().Problem())
		fc.requireServed("n0")
		assert.Equal(t, FailedOver, fc.members()[0].Membership)
	})
}
