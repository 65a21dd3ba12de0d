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
)

// At every operation of a rebalance a node dies, and is failed over: the one that leaves, one
// that stays, one that joins. Nothing is lost, there never are two actives, and another rebalance completes without it.
func TestANodeThatDiesAtAnyPointOfARebalanceIsFailedOver(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for _, victim := range []string{"n0", "n1", "n3"} {
		t.Run(victim, func(t *testing.T) {
			broken := 0
			everyPoint(t, func(t *testing.T, i *interrupted, at int) {
				reached := make(chan struct{})
				i.world.setGate(func(_ context.Context, op fakeOp) error {
					if op.Number == at {
						i.world.takeDownForFailover(victim)
						close(reached)
					}
					return nil
				})
				run := i.start()
				if did, _ := reaches(t, run, reached); !did {
					i.world.takeDownForFailover(victim)
				}
				i.requireFailover(victim)
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				if report.Outcome == Stopped {
					assert.Equal(t, &StoppedByFailover{Nodes: []string{victim}}, report.Err)
				}
				if report.Outcome != Complete {
					broken++
				}
				i.requireRebalanceWithout(victim)
			})
			assertOften(t, broken)
		})
	}
}

// requireFailover fails over a node that is down, runs the janitor, and checks that all vbuckets are served.
func (i *interrupted) requireFailover(victim string) {
	i.t.Helper()
	began := time.Now()
	report, err := i.cluster.Failover(i.t.Context(), failoverOf(victim))
	require.NoError(i.t, err)
	require.NoError(i.t, report.Err)
	assert.Less(i.t, time.Since(began), time.Minute)
	i.world.setGate(nil)
	require.NoError(i.t, i.janitor().Problem())
	i.requireServed(victim)
}

func (i *interrupted) requireRebalanceWithout(victim string) {
	i.t.Helper()
	nodes := lists.Exclude([]string{"n0", "n1", "n2", "n3"}, victim)
	run, err := i.cluster.Rebalance(i.t.Context(), Request{Keep: nodes})
	require.NoError(i.t, err)
	report, err := run.Wait(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, report.Err)
	require.True(i.t, i.chains().Balanced(nodes...))
	i.requireServed(victim)
}

// everyPointOfAFailover calls interrupt for operations of a failover of n0, all or a sample.
func everyPointOfAFailover(t *testing.T, interrupt func(t *testing.T, i *interrupted, at int)) {
	t.Helper()
	t.Parallel()
	var operations []fakeOp
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		done := i.journal()
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		operations = done()
	})
	require.Greater(t, len(operations), 15)
	for _, at := range pointsOf(t, operations) {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			defer logPoint(t, at)
			i.world.takeDownForFailover("n0")
			interrupt(t, i, at)
		})
		if t.Failed() {
			return
		}
	}
}

// Whichever operation fails, repeating the failover completes it.
func TestAFailoverThatFailsAtAnyPoint(t *testing.T) {
	everyPointOfAFailover(t, func(t *testing.T, i *interrupted, at int) {
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				return errInjected
			}
			return nil
		})
		_, err := i.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		i.requireFailover("n0")
	})
}

func TestAFailoverThatHangsAtAnyPoint(t *testing.T) {
	everyPointOfAFailover(t, func(t *testing.T, i *interrupted, at int) {
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number != at {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		_, err := i.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 10*time.Minute)
		i.requireFailover("n0")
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
	everyPointOfAFailover(t, func(t *testing.T, i *interrupted, at int) {
		// Without agents, the next manager only trusts the replicas if this one has seen the node go down.
		synctest.Wait()
		i.cluster.janitor.Repairer.Workers = knownDown{i.cluster.janitor.Repairer.Workers, "n0"}
		i.janitor()
		reached := i.hangAt(at)
		told := make(chan struct{})
		go func() {
			_, _ = i.cluster.Failover(context.Background(), failoverOf("n0"))
			close(told)
		}()
		select {
		case <-reached:
		case <-told:
		}
		i.close()
		<-told
		i.world.setGate(nil)
		require.NoError(t, i.reopen())
		synctest.Wait()
		if i.members()[0].Membership == Active {
			require.LessOrEqual(t, at, 2*3, "only the checks, which ask each survivor, come before it begins")
			require.NoError(t, i.failOver(failoverOf("n0")).Err)
		}
		require.NoError(t, i.janitor().Problem())
		i.requireServed("n0")
		assert.Equal(t, FailedOver, i.members()[0].Membership)
	})
}
