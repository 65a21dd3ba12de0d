package rebalance

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// failOver takes nodes down and fails them over. It checks that CheckFailover has predicted the result.
func (i *interrupted) failOver(request FailoverRequest) *FailoverReport {
	i.t.Helper()
	for _, node := range request.Nodes {
		i.world.takeDownForFailover(node)
	}
	state, err := i.cluster.State(i.t.Context())
	require.NoError(i.t, err)
	before := i.chains()
	predicted, err := i.cluster.CheckFailover(i.t.Context(), request)
	require.NoError(i.t, err)
	moving := state != Idle
	if !moving {
		require.Equal(i.t, before, i.chains(), "a check changes nothing")
	}
	report, err := i.cluster.Failover(i.t.Context(), request)
	require.NoError(i.t, err)
	if !moving {
		require.Equal(i.t, effectOf(report), effectOf(predicted))
	}
	return report
}

// effectOf is what a failover does to the copies.
func effectOf(report *FailoverReport) (effects []BucketFailover) {
	for _, b := range report.Buckets {
		effects = append(effects, BucketFailover{
			Name: b.Name, Promoted: b.Promoted, Shortened: b.Shortened, Lost: b.Lost, Overruled: b.Overruled, HalfBuilt: b.HalfBuilt, Reasons: b.Reasons,
		})
	}
	return effects
}

func failoverOf(names ...string) FailoverRequest { return FailoverRequest{Nodes: names} }

func TestANodeIsFailedOver(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		before := i.chains()
		began := time.Now()
		report := i.failOver(failoverOf("n0"))
		require.NoError(t, report.Err)
		assert.Empty(t, report.Cause)
		assert.LessOrEqual(t, time.Since(began), 10*time.Second)
		require.Len(t, report.Buckets, 1)
		b := report.Buckets[0]
		promoted, shortened := 0, 0
		for vb, chain := range before {
			assert.Equal(t, chain.Without("n0"), i.chains()[vb])
			switch {
			case chain.Active() == "n0":
				promoted++
				assert.Equal(t, chain[1], b.Promoted[uint16(vb)])
			case chain.Contains("n0"):
				shortened++
			}
		}
		require.Positive(t, promoted)
		require.Positive(t, shortened)
		assert.Len(t, b.Promoted, promoted)
		assert.Equal(t, shortened, b.Shortened)
		assert.Empty(t, b.Refused)
		assert.Empty(t, b.Lost)
		i.requireServed("n0")

		assert.Equal(t, FailedOver, i.members()[0].Membership)
		doc, err := i.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		assert.ElementsMatch(t, []string{"n1", "n2"}, doc.Servers)
		assert.Nil(t, i.cluster.router.Worker("orders", "n0"), "nobody speaks to it any more")
		require.NoError(t, i.janitor().Problem())
		assert.Zero(t, i.janitor().Fixes())
		i.requireServed("n0")

		run, err := i.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
		require.Nil(t, run)
		var notActive *NotActiveError
		require.ErrorAs(t, err, &notActive)
		run, err = i.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		rebalanced, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, rebalanced.Err)
		assert.True(t, i.chains().Balanced("n1", "n2", "n3"))
		i.requireServed("n0")
		require.NoError(t, i.cluster.RemoveNode(t.Context(), "n0"))
	})
}

// The two copies may have a durable write that the third lacks, and no other node can know that.
func TestFailingOverTwoOfThreeCopiesNeedsConsent(t *testing.T) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: 8, Replicas: 2}, func(t *testing.T, i *interrupted) {
		before := i.chains()
		_, err := i.cluster.Failover(t.Context(), failoverOf("n0", "n1"))
		var unsafe *UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
		assert.Empty(t, unsafe.Lost)
		assert.NotEmpty(t, unsafe.Incomplete)
		assert.Equal(t, before, i.chains())

		require.NoError(t, i.failOver(FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true}).Err)
		i.requireServed("n0", "n1")
		require.Len(t, i.before, 8)
	})
}

// It is refused before anything is changed.
func TestAFailoverThatWouldLoseDataIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		before := i.chains()
		i.world.takeDownForFailover("n0")
		i.world.takeDownForFailover("n1")
		_, err := i.cluster.Failover(t.Context(), failoverOf("n0", "n1"))
		_, predicted := i.cluster.CheckFailover(t.Context(), failoverOf("n0", "n1"))
		assert.Equal(t, err, predicted)
		var unsafe *UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
		var lost []uint16
		for vb, chain := range before {
			if len(lists.Exclude(chain, "n0", "n1")) == 0 {
				lost = append(lost, uint16(vb))
			}
		}
		assert.Equal(t, map[string][]uint16{"orders": lost}, unsafe.Lost)
		assert.Equal(t, before, i.chains())
		for _, m := range i.members() {
			assert.Equal(t, Active, m.Membership)
		}

		report, err := i.cluster.Failover(t.Context(), FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true})
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, lost, report.Buckets[0].Lost)
		for _, vb := range lost {
			delete(i.before, vb)
			assert.Empty(t, i.chains()[vb].Members(), "no empty active")
		}
		assert.Equal(t, i.before, i.world.data())
		assert.Empty(t, i.world.violations)

		_, err = i.cluster.Failover(t.Context(), FailoverRequest{Nodes: []string{"n2", "n3"}, AllowUnsafe: true})
		require.ErrorIs(t, err, ErrNoNodesLeft)
		_, err = i.cluster.Failover(t.Context(), failoverOf("n9"))
		require.ErrorIs(t, err, ErrUnknownNode)
		_, err = i.cluster.Failover(t.Context(), failoverOf())
		require.Error(t, err)
		for _, refused := range []FailoverRequest{{Nodes: []string{"n2", "n3"}, AllowUnsafe: true}, failoverOf("n9"), failoverOf()} {
			_, err := i.cluster.Failover(t.Context(), refused)
			_, predicted := i.cluster.CheckFailover(t.Context(), refused)
			assert.Equal(t, err, predicted)
		}
	})
}

// Otherwise the copies of a node that was only asked about would count as outdated, and the next node could not be failed over.
func TestCheckFailoverChangesNothing(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		for _, node := range []string{"n1", "n2"} {
			_, err := i.cluster.CheckFailover(t.Context(), failoverOf(node))
			require.NoError(t, err)
		}
		_, err := i.cluster.Failover(t.Context(), failoverOf("n1", "n2"))
		require.ErrorAs(t, err, new(*UnsafeFailover), "nor does one that is refused")
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		i.requireServed("n0")
	})
}

// The surviving copy that contains all the others becomes active, whatever its place in the chain.
func TestTheCopyWithTheMostHistoryIsPromoted(t *testing.T) {
	inFakes(t, 3, 3, BucketConfig{VBuckets: 6, Replicas: 2}, func(t *testing.T, i *interrupted) {
		for vb, chain := range i.chains() {
			if chain.Active() == "n0" {
				i.world.nodes[chain[1]].copies[uint16(vb)].high -= 7 // it lags behind
			}
		}
		old := i.chains()
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		for vb, chain := range old {
			if chain.Active() == "n0" {
				assert.Equal(t, []string{chain[2], chain[1], ""}, []string(i.chains()[vb]))
			}
		}
		i.requireServed("n0")
	})
}

// contradict makes the two surviving copies of a vbucket each have something that the other lacks.
func (i *interrupted) contradict() (vb uint16) {
	for n, chain := range i.chains() {
		if chain.Active() == "n0" {
			vb = uint16(n)
		}
	}
	chain := i.chains()[vb]
	old := i.world.nodes[chain[1]].copies[vb]
	i.world.nodes[chain[1]].copies[vb] = &fakeCopy{state: mcbp.VBucketReplica, high: 90, log: []kv.FailoverEntry{{UUID: 0xb0b, Seqno: 50}, old.log[len(old.log)-1]}}
	i.world.nodes[chain[2]].copies[vb] = &fakeCopy{state: mcbp.VBucketReplica, high: 80, log: []kv.FailoverEntry{{UUID: 0xc0c, Seqno: 50}, old.log[len(old.log)-1]}}
	return vb
}

// Diverged copies are left alone, with both histories in the report, while the other vbuckets are failed over. With AllowUnsafe, one of them is
// promoted, and the other's data is kept.
func TestDivergedSurvivorsAreOnlyPromotedWithConsent(t *testing.T) {
	inFakes(t, 3, 3, BucketConfig{VBuckets: 6, Replicas: 2}, func(t *testing.T, i *interrupted) {
		vb := i.contradict()
		old := i.chains()[vb]
		report := i.failOver(failoverOf("n0"))
		var conflict *Conflict
		require.ErrorAs(t, report.Err, &conflict)
		require.Len(t, conflict.Copies, 2)
		assert.ErrorContains(t, conflict, fmt.Sprintf("%s (replica, seqno 90, history b0b@50", old[1]))
		assert.Len(t, report.Buckets[0].Refused, 1)
		require.ErrorAs(t, report.Buckets[0].Refused[vb], &conflict)
		assert.Equal(t, map[uint16]string{vb: conflict.Error()}, report.Buckets[0].Reasons)
		assert.Equal(t, old, i.chains()[vb], "as it was")
		for n, chain := range i.chains() {
			if n != int(vb) {
				assert.NotContains(t, chain, "n0")
			}
		}
		assert.Equal(t, FailedOver, i.members()[0].Membership)
		require.Error(t, i.janitor().Problem(), "it waits for n0")
		assert.Equal(t, old, i.chains()[vb])

		report = i.failOver(FailoverRequest{Nodes: []string{"n0"}, AllowUnsafe: true})
		require.NoError(t, report.Err)
		assert.Equal(t, map[uint16]string{vb: old[1]}, report.Buckets[0].Overruled)
		assert.Equal(t, []string{old[1], "", ""}, []string(i.chains()[vb]))
		kept := i.janitor()
		assert.Equal(t, map[uint16][]string{vb: {old[2]}}, kept.Buckets[0].Kept)
		assert.EqualValues(t, 80, i.world.nodes[old[2]].copies[vb].high)
		assert.EqualValues(t, 90, i.world.data()[vb])
	})
}

// A silent survivor may have more than those that answer, or be the active. Its vbuckets wait until it answers, or is failed over too.
func TestASilentSurvivorOnlyDelaysItsOwnVBuckets(t *testing.T) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: 12, Replicas: 2}, func(t *testing.T, i *interrupted) {
		old := i.chains()
		i.world.setDown("n1", true)
		report := i.failOver(failoverOf("n0"))
		var waiting *WaitingForNodes
		require.ErrorAs(t, report.Err, &waiting)
		assert.Equal(t, []string{"n1"}, waiting.Nodes)
		for vb, chain := range old {
			refused := report.Buckets[0].Refused[uint16(vb)]
			if chain.Active() == "n0" && chain.Contains("n1") || chain.Active() == "n1" && chain.Contains("n0") {
				require.Error(t, refused)
				assert.Equal(t, chain, i.chains()[vb])
			} else {
				require.NoError(t, refused)
			}
		}
		assert.Empty(t, i.world.violations)

		i.world.setDown("n1", false)
		require.NoError(t, i.failOver(failoverOf("n0")).Err, "the same again")
		i.requireServed("n0")
	})
}

// Its copies are set to dead, and none is deleted.
func TestAFailedOverNodeThatReturnsIsDemoted(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		had := len(i.world.nodes["n0"].copies)
		stale := 0
		for _, c := range i.world.nodes["n0"].copies {
			if c.state == mcbp.VBucketActive {
				stale++
			}
		}
		require.Positive(t, stale, "it did not hear of it")
		i.world.setDown("n0", false)
		require.NoError(t, i.janitor().Problem())
		assert.Len(t, i.world.nodes["n0"].copies, had)
		for vb, c := range i.world.nodes["n0"].copies {
			assert.NotEqual(t, mcbp.VBucketActive, c.state, "vb %d", vb)
		}
		i.requireServed("n0")
	})
}

func TestARunningNodeIsDemotedBeforeAnotherIsPromoted(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		report, err := i.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Empty(t, i.world.violations, "there never were two")
		i.requireServed("n0")
	})
}

// The failover would first stop the node's writes and then set its copies to dead, but it waits for the node only once.
func TestAFrozenNodeHoldsUpItsFailoverOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.mu.Lock()
		i.world.failedOver["n0"] = true
		i.world.mu.Unlock()
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node != "n0" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		report, err := i.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, 2*time.Second, time.Since(began))
	})
}

// A failover comes before a rebalance, which ends as stopped.
func TestAFailoverStopsARebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		reached, _ := i.holdAt("takeover")
		run := i.start()
		<-reached
		state, err := i.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Rebalancing, state)
		began := time.Now()
		second := make(chan error, 1)
		go func() {
			synctest.Wait()
			_, err := i.cluster.Failover(t.Context(), failoverOf("n1"))
			second <- err
		}()
		report, err := i.cluster.Failover(t.Context(), failoverOf("n1")) // it lives: if it were down, the rebalance might fail before
		require.NoError(t, err)
		require.NoError(t, report.Err)
		require.ErrorIs(t, <-second, ErrFailoverRunning)
		assert.LessOrEqual(t, time.Since(began), 30*time.Second)
		ended, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Stopped, ended.Outcome)
		i.world.setGate(nil)
		require.NoError(t, i.janitor().Problem())
		i.requireServed("n1")
	})
}

// A producer that changes its state during a stream may leave the consumer with half of its data, or make the consumer active.
func TestAFailoverClosesStreamsBeforeItSetsStates(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.chains()
		vb := slices.IndexFunc(m, func(c vbmap.Chain) bool { return c.Active() == "n0" })
		promoted := m[vb][1]
		other := lists.Exclude(vbmap.Chain{"n1", "n2"}, promoted)[0]
		i.world.mu.Lock()
		i.world.failedOver["n0"] = true // it lives
		left := *i.world.nodes[promoted].copies[uint16(vb)]
		i.world.nodes[other].copies[uint16(vb)] = &left
		i.world.mu.Unlock()
		i.world.replications[other].set(uint16(vb), promoted) // what a move has left
		ops := i.journal()
		report, err := i.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		closed := slices.IndexFunc(ops(), func(op fakeOp) bool { return op.What == "close" })
		set := slices.IndexFunc(ops(), func(op fakeOp) bool { return strings.HasPrefix(op.What, "state ") })
		require.GreaterOrEqual(t, closed, 0)
		assert.Less(t, closed, set, "%v", ops())
		i.requireServed("n0")
	})
}

func TestTheNextManagerCompletesAnInterruptedFailover(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.takeDownForFailover("n0")
		reached, reach := signal()
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "state active" {
				reach()
				<-ctx.Done()
				return context.Cause(ctx)
			}
			return nil
		})
		failed := make(chan error, 1)
		go func() {
			_, err := i.cluster.Failover(context.Background(), failoverOf("n0"))
			failed <- err
		}()
		<-reached
		i.close()
		require.Error(t, <-failed)
		i.world.setGate(nil)
		require.NoError(t, i.reopen())
		synctest.Wait()
		state, err := i.cluster.State(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Idle, state)
		i.requireServed("n0")
		doc, _, err := i.cluster.members.Read(t.Context())
		require.NoError(t, err)
		assert.Nil(t, doc.Failover)
	})
}

// The next rebalance runs with its own request, and its caller gets its report.
func TestARebalanceThatIsRefusedDuringAFailoverIsNotQueued(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		promoting, tried := make(chan struct{}), make(chan struct{})
		promote := sync.OnceFunc(func() { close(promoting) })
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "state active" {
				promote()
				<-tried
			}
			return nil
		})
		var failover sync.WaitGroup
		failover.Go(func() { i.failOver(failoverOf("n0")) })
		<-promoting
		_, err := i.cluster.Rebalance(t.Context(), Request{Keep: []string{"n1", "n2"}})
		require.ErrorIs(t, err, ErrFailoverRunning)
		close(tried)
		failover.Wait()

		run, err := i.cluster.Rebalance(t.Context(), Request{Keep: []string{"n1", "n2", "n3"}})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		report, err := run.Wait(ctx)
		require.NoError(t, err)
		assert.Equal(t, run.ID(), report.ID)
		assert.Equal(t, Complete, report.Outcome, "%v", report.Err)
		assert.Contains(t, i.chains().Nodes(), "n3")
	})
}

func TestCreateBucketAndPlanAreRefusedDuringAFailover(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		promoting, release := i.holdAt("state active")
		failed := make(chan *FailoverReport, 1)
		go func() { failed <- i.failOver(failoverOf("n0")) }()
		<-promoting
		assert.ErrorIs(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "another", VBuckets: 4}), ErrFailoverRunning)
		_, err := i.cluster.Plan(t.Context(), Request{})
		assert.ErrorIs(t, err, ErrFailoverRunning)
		release()
		require.NoError(t, (<-failed).Err)
		i.requireServed("n0")
	})
}

func TestAutomaticFailoverNeedsAgents(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		watch := AutoFailoverSettings{Mode: AutoFailoverWatch, After: 30, MaxNodes: 1}
		require.ErrorContains(t, i.cluster.SetAutoFailover(t.Context(), watch), "needs an agent on every node")
		watch.After = 0.5
		require.ErrorContains(t, i.cluster.SetAutoFailover(t.Context(), watch), "after 500ms, must be 1s to 1h")
		require.NoError(t, i.cluster.SetAutoFailover(t.Context(), AutoFailoverSettings{Mode: AutoFailoverOff}))
		assert.Equal(t, AutoFailover{AutoFailoverSettings: AutoFailoverSettings{Mode: AutoFailoverOff}}, i.cluster.AutoFailover())
	})
}
