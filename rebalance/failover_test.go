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

// failOver takes nodes down and fails them over. It checks that CheckFailover has
// predicted the result.
func (fc *fakeCluster) failOver(request FailoverRequest) *FailoverReport {
	fc.t.Helper()
	for _, node := range request.Nodes {
		fc.world.takeDownForFailover(node)
	}
	state, err := fc.cluster.State(fc.t.Context())
	require.NoError(fc.t, err)
	before := fc.chains()
	predicted, err := fc.cluster.CheckFailover(fc.t.Context(), request)
	require.NoError(fc.t, err)
	moving := state != Idle
	if !moving {
		require.Equal(fc.t, before, fc.chains(), "a check changes nothing")
	}
	report, err := fc.cluster.Failover(fc.t.Context(), request)
	require.NoError(fc.t, err)
	if !moving {
		require.Equal(fc.t, effectOf(report), effectOf(predicted))
	}
	return report
}

// effectOf is what a failover does to the copies.
func effectOf(report *FailoverReport) (effects []BucketFailover) {
	for _, b := range report.Buckets {
		effects = append(effects, BucketFailover{
			Name: b.Name, Promoted: b.Promoted, Shortened: b.Shortened, Lost: b.Lost,
			Overruled: b.Overruled, HalfBuilt: b.HalfBuilt, Reasons: b.Reasons,
		})
	}
	return effects
}

func failoverOf(names ...string) FailoverRequest { return FailoverRequest{Nodes: names} }

func TestANodeIsFailedOver(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		began := time.Now()
		report := fc.failOver(failoverOf("n0"))
		require.NoError(t, report.Err)
		assert.Empty(t, report.Cause)
		assert.LessOrEqual(t, time.Since(began), 10*time.Second)
		require.Len(t, report.Buckets, 1)
		b := report.Buckets[0]
		promoted, shortened := 0, 0
		for vb, chain := range before {
			assert.Equal(t, chain.Without("n0"), fc.chains()[vb])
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
		fc.requireServed("n0")

		assert.Equal(t, FailedOver, fc.members()[0].Membership)
		doc, err := fc.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		assert.ElementsMatch(t, []string{"n1", "n2"}, doc.Servers)
		assert.Nil(t, fc.cluster.router.Worker("orders", "n0"), "nobody speaks to it any more")
		require.NoError(t, fc.janitor().Problem())
		assert.Zero(t, fc.janitor().Fixes())
		fc.requireServed("n0")

		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
		require.Nil(t, run)
		var notActive *NotActiveError
		require.ErrorAs(t, err, &notActive)
		run, err = fc.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		rebalanced, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, rebalanced.Err)
		assert.True(t, fc.chains().Balanced("n1", "n2", "n3"))
		fc.requireServed("n0")
		require.NoError(t, fc.cluster.RemoveNodeWith(t.Context(), "n0", Removal{AllowLoss: true}))
	})
}

// The two copies may have a durable write that the third lacks, and no other node can know that.
func TestFailingOverTwoOfThreeCopiesNeedsConsent(t *testing.T) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: 8, Replicas: 2}, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		_, err := fc.cluster.Failover(t.Context(), failoverOf("n0", "n1"))
		var unsafe *UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
		assert.Empty(t, unsafe.Lost)
		assert.NotEmpty(t, unsafe.Incomplete)
		assert.Equal(t, before, fc.chains())

		require.NoError(t, fc.failOver(FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true}).Err)
		fc.requireServed("n0", "n1")
		require.Len(t, fc.before, 8)
	})
}

// It is refused before anything is changed.
func TestAFailoverThatWouldLoseDataIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before := fc.chains()
		fc.world.takeDownForFailover("n0")
		fc.world.takeDownForFailover("n1")
		_, err := fc.cluster.Failover(t.Context(), failoverOf("n0", "n1"))
		_, predicted := fc.cluster.CheckFailover(t.Context(), failoverOf("n0", "n1"))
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
		assert.Equal(t, before, fc.chains())
		for _, m := range fc.members() {
			assert.Equal(t, Active, m.Membership)
		}

		report, err := fc.cluster.Failover(t.Context(), FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true})
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, lost, report.Buckets[0].Lost)
		for _, vb := range lost {
			delete(fc.before, vb)
			assert.Empty(t, fc.chains()[vb].Members(), "no empty active")
		}
		assert.Equal(t, fc.before, fc.world.data())
		assert.Empty(t, fc.world.violations)

		_, err = fc.cluster.Failover(t.Context(), FailoverRequest{Nodes: []string{"n2", "n3"}, AllowUnsafe: true})
		require.ErrorIs(t, err, ErrNoNodesLeft)
		_, err = fc.cluster.Failover(t.Context(), failoverOf("n9"))
		require.ErrorIs(t, err, ErrUnknownNode)
		_, err = fc.cluster.Failover(t.Context(), failoverOf())
		require.Error(t, err)
		for _, refused := range []FailoverRequest{{Nodes: []string{"n2", "n3"}, AllowUnsafe: true}, failoverOf("n9"), failoverOf()} {
			_, err := fc.cluster.Failover(t.Context(), refused)
			_, predicted := fc.cluster.CheckFailover(t.Context(), refused)
			assert.Equal(t, err, predicted)
		}
	})
}

// Otherwise the copies of a node that was only asked about would count as outdated, and the next
// node could not be failed over.
func TestCheckFailoverChangesNothing(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		for _, node := range []string{"n1", "n2"} {
			_, err := fc.cluster.CheckFailover(t.Context(), failoverOf(node))
			require.NoError(t, err)
		}
		_, err := fc.cluster.Failover(t.Context(), failoverOf("n1", "n2"))
		require.ErrorAs(t, err, new(*UnsafeFailover), "nor does one that is refused")
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		fc.requireServed("n0")
	})
}

// The surviving copy that contains all the others becomes active, whatever its place in the chain.
func TestTheCopyWithTheMostHistoryIsPromoted(t *testing.T) {
	inFakes(t, 3, 3, BucketConfig{VBuckets: 6, Replicas: 2}, func(t *testing.T, fc *fakeCluster) {
		for vb, chain := range fc.chains() {
			if chain.Active() == "n0" {
				fc.world.nodes[chain[1]].copies[uint16(vb)].high -= 7 // it lags behind
			}
		}
		old := fc.chains()
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		for vb, chain := range old {
			if chain.Active() == "n0" {
				assert.Equal(t, []string{chain[2], chain[1], ""}, []string(fc.chains()[vb]))
			}
		}
		fc.requireServed("n0")
	})
}

// contradict makes the two surviving copies of a vbucket each have something that the other lacks.
func (fc *fakeCluster) contradict() (vb uint16) {
	for n, chain := range fc.chains() {
		if chain.Active() == "n0" {
			vb = uint16(n)
		}
	}
	chain := fc.chains()[vb]
	old := fc.world.nodes[chain[1]].copies[vb]
	fc.world.nodes[chain[1]].copies[vb] = &fakeCopy{
		state: mcbp.VBucketReplica, high: 90, log: []kv.FailoverEntry{{UUID: 0xb0b, Seqno: 50}, old.log[len(old.log)-1]},
	}
	fc.world.nodes[chain[2]].copies[vb] = &fakeCopy{
		state: mcbp.VBucketReplica, high: 80, log: []kv.FailoverEntry{{UUID: 0xc0c, Seqno: 50}, old.log[len(old.log)-1]},
	}
	return vb
}

// Diverged copies are left alone, with both histories in the report, while the other vbuckets are
// failed over. With AllowUnsafe, one of them is promoted, and the other's data is kept.
func TestDivergedSurvivorsAreOnlyPromotedWithConsent(t *testing.T) {
	inFakes(t, 3, 3, BucketConfig{VBuckets: 6, Replicas: 2}, func(t *testing.T, fc *fakeCluster) {
		vb := fc.contradict()
		old := fc.chains()[vb]
		report := fc.failOver(failoverOf("n0"))
		var conflict *Conflict
		require.ErrorAs(t, report.Err, &conflict)
		require.Len(t, conflict.Copies, 2)
		assert.ErrorContains(t, conflict, fmt.Sprintf("%s (replica, seqno 90, history b0b@50", old[1]))
		assert.Len(t, report.Buckets[0].Refused, 1)
		require.ErrorAs(t, report.Buckets[0].Refused[vb], &conflict)
		assert.Equal(t, map[uint16]string{vb: conflict.Error()}, report.Buckets[0].Reasons)
		assert.Equal(t, old, fc.chains()[vb], "as it was")
		for n, chain := range fc.chains() {
			if n != int(vb) {
				assert.NotContains(t, chain, "n0")
			}
		}
		assert.Equal(t, FailedOver, fc.members()[0].Membership)
		require.Error(t, fc.janitor().Problem(), "it waits for n0")
		assert.Equal(t, old, fc.chains()[vb])

		report = fc.failOver(FailoverRequest{Nodes: []string{"n0"}, AllowUnsafe: true})
		require.NoError(t, report.Err)
		assert.Equal(t, map[uint16]string{vb: old[1]}, report.Buckets[0].Overruled)
		assert.Equal(t, []string{old[1], "", ""}, []string(fc.chains()[vb]))
		kept := fc.janitor()
		assert.Equal(t, map[uint16][]string{vb: {old[2]}}, kept.Buckets[0].Kept)
		assert.EqualValues(t, 80, fc.world.nodes[old[2]].copies[vb].high)
		assert.EqualValues(t, 90, fc.world.data()[vb])
	})
}

// A silent survivor may have more than those that answer, or be the active. Its vbuckets wait until
// it answers, or is failed over too.
func TestUnresponsiveSurvivorDelaysOnlyItsOwnVBuckets(t *testing.T) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: 12, Replicas: 2}, func(t *testing.T, fc *fakeCluster) {
		old := fc.chains()
		fc.world.setDown("n1", true)
		report := fc.failOver(failoverOf("n0"))
		var waiting *WaitingForNodes
		require.ErrorAs(t, report.Err, &waiting)
		assert.Equal(t, []string{"n1"}, waiting.Nodes)
		for vb, chain := range old {
			refused := report.Buckets[0].Refused[uint16(vb)]
			if (chain.Active() == "n0" && chain.Contains("n1")) || (chain.Active() == "n1" && chain.Contains("n0")) {
				require.Error(t, refused)
				assert.Equal(t, chain, fc.chains()[vb])
			} else {
				require.NoError(t, refused)
			}
		}
		assert.Empty(t, fc.world.violations)

		fc.world.setDown("n1", false)
		require.NoError(t, fc.failOver(failoverOf("n0")).Err, "the same again")
		fc.requireServed("n0")
	})
}

// Its copies are set to dead, and none is deleted.
func TestAFailedOverNodeThatReturnsIsDemoted(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		had := len(fc.world.nodes["n0"].copies)
		stale := 0
		for _, c := range fc.world.nodes["n0"].copies {
			if c.state == mcbp.VBucketActive {
				stale++
			}
		}
		require.Positive(t, stale, "it did not hear of it")
		fc.world.setDown("n0", false)
		require.NoError(t, fc.janitor().Problem())
		assert.Len(t, fc.world.nodes["n0"].copies, had)
		for vb, c := range fc.world.nodes["n0"].copies {
			assert.NotEqual(t, mcbp.VBucketActive, c.state, "vb %d", vb)
		}
		fc.requireServed("n0")
	})
}

func TestARunningNodeIsDemotedBeforeAnotherIsPromoted(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		report, err := fc.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Empty(t, fc.world.violations, "there never were two")
		fc.requireServed("n0")
	})
}

// The failover would first stop the node's writes and then set its copies to dead, but it waits for
// the node only once.
func TestFailoverWaitsForFrozenNodeOnlyOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		fc.world.failedOver["n0"] = true
		fc.world.mu.Unlock()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node != "n0" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		report, err := fc.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, 2*time.Second, time.Since(began))
	})
}

// A failover comes before a rebalance, which ends as stopped.
func TestAFailoverStopsARebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		reached, _ := fc.holdAt("takeover")
		run := fc.start()
		<-reached
		state, err := fc.cluster.State(t.Context())
		require.NoError(t, err)
		require.Equal(t, Rebalancing, state)
		began := time.Now()
		second := make(chan error, 1)
		go func() {
			synctest.Wait()
			_, err := fc.cluster.Failover(t.Context(), failoverOf("n1"))
			second <- err
		}()
		// the node stays up: if it were down, the rebalance might fail before
		report, err := fc.cluster.Failover(t.Context(), failoverOf("n1"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		require.ErrorIs(t, <-second, ErrFailoverRunning)
		assert.LessOrEqual(t, time.Since(began), 30*time.Second)
		ended, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Stopped, ended.Outcome)
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
		fc.requireServed("n1")
	})
}

// A producer that changes its state during a stream may leave the consumer with half of its data,
// or make the consumer active.
func TestAFailoverClosesStreamsBeforeItSetsStates(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		vb := slices.IndexFunc(m, func(c vbmap.Chain) bool { return c.Active() == "n0" })
		promoted := m[vb][1]
		other := lists.Exclude(vbmap.Chain{"n1", "n2"}, promoted)[0]
		fc.world.mu.Lock()
		fc.world.failedOver["n0"] = true // the node stays up
		left := *fc.world.nodes[promoted].copies[uint16(vb)]
		fc.world.nodes[other].copies[uint16(vb)] = &left
		fc.world.mu.Unlock()
		fc.world.replications[other].set(uint16(vb), promoted) // left over from a move
		ops := fc.journal()
		report, err := fc.cluster.Failover(t.Context(), failoverOf("n0"))
		require.NoError(t, err)
		require.NoError(t, report.Err)
		closed := slices.IndexFunc(ops(), func(op fakeOp) bool { return op.What == "close" })
		set := slices.IndexFunc(ops(), func(op fakeOp) bool { return strings.HasPrefix(op.What, "state ") })
		require.GreaterOrEqual(t, closed, 0)
		assert.Less(t, closed, set, "%v", ops())
		fc.requireServed("n0")
	})
}

func TestTheNextManagerCompletesAnInterruptedFailover(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.takeDownForFailover("n0")
		reached, reach := signal()
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "state active" {
				reach()
				<-ctx.Done()
				return context.Cause(ctx)
			}
			return nil
		})
		failed := make(chan error, 1)
		go func() {
			_, err := fc.cluster.Failover(context.Background(), failoverOf("n0"))
			failed <- err
		}()
		<-reached
		fc.close()
		require.Error(t, <-failed)
		fc.world.setGate(nil)
		require.NoError(t, fc.reopen())
		synctest.Wait()
		state, err := fc.cluster.State(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Idle, state)
		fc.requireServed("n0")
		doc, _, err := fc.cluster.members.Read(t.Context())
		require.NoError(t, err)
		assert.Nil(t, doc.Failover)
	})
}

// The next rebalance runs with its own request, and its caller gets its report.
func TestARebalanceThatIsRefusedDuringAFailoverIsNotQueued(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		promoting, tried := make(chan struct{}), make(chan struct{})
		promote := sync.OnceFunc(func() { close(promoting) })
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "state active" {
				promote()
				<-tried
			}
			return nil
		})
		var failover sync.WaitGroup
		failover.Go(func() { fc.failOver(failoverOf("n0")) })
		<-promoting
		_, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n1", "n2"}})
		require.ErrorIs(t, err, ErrFailoverRunning)
		close(tried)
		failover.Wait()

		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n1", "n2", "n3"}})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		report, err := run.Wait(ctx)
		require.NoError(t, err)
		assert.Equal(t, run.ID(), report.ID)
		assert.Equal(t, Complete, report.Outcome, "%v", report.Err)
		assert.Contains(t, fc.chains().Nodes(), "n3")
	})
}

func TestCreateBucketAndPlanAreRefusedDuringAFailover(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		promoting, release := fc.holdAt("state active")
		failed := make(chan *FailoverReport, 1)
		go func() { failed <- fc.failOver(failoverOf("n0")) }()
		<-promoting
		assert.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "another", VBuckets: 4}), ErrFailoverRunning)
		_, err := fc.cluster.Plan(t.Context(), Request{})
		assert.ErrorIs(t, err, ErrFailoverRunning)
		release()
		require.NoError(t, (<-failed).Err)
		fc.requireServed("n0")
	})
}

func TestAutomaticFailoverNeedsAgents(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		watch := AutoFailoverSettings{Mode: AutoFailoverWatch, After: 30, MaxNodes: 1}
		require.ErrorContains(t, fc.cluster.SetAutoFailover(t.Context(), watch), "needs an agent on every node")
		watch.After = 0.5
		require.ErrorContains(t, fc.cluster.SetAutoFailover(t.Context(), watch), "after 500ms, must be 1s to 1h")
		require.NoError(t, fc.cluster.SetAutoFailover(t.Context(), AutoFailoverSettings{Mode: AutoFailoverOff}))
		assert.Equal(t, AutoFailover{Mode: AutoFailoverOff}, fc.cluster.AutoFailover())
	})
}
