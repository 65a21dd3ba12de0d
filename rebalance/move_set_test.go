package rebalance

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// afterFailover runs a test on a bucket in which half of the vbuckets have lost a copy with n0.
func afterFailover(t *testing.T, vbuckets int, test func(t *testing.T, fc *fakeCluster)) {
	inFakes(t, 4, 4, BucketConfig{VBuckets: vbuckets, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		fc.janitor()
		fc.world.takeDownForFailover("n0")
		_, err := fc.cluster.Failover(t.Context(), FailoverRequest{Nodes: []string{"n0"}})
		require.NoError(t, err)
		synctest.Wait()
		test(t, fc)
	})
}

func (fc *fakeCluster) startRebuild() *Run {
	run := (*Run)(fc.cluster.control.NewRun())
	order := rebalancer.Order{Kind: rebalancer.Rebuild, Rebuild: planner.RebuildAll}
	require.NoError(fc.t, fc.cluster.control.Start(fc.t.Context(), run.start(), order))
	return run
}

func (fc *fakeCluster) reportOf(run *Run) *Report {
	report, err := run.Wait(fc.t.Context())
	require.NoError(fc.t, err)
	return report
}

// requireRebuilt checks that all chains are complete, and that the janitor finds nothing to fix.
func (fc *fakeCluster) requireRebuilt() {
	fc.t.Helper()
	for vb, chain := range fc.chains() {
		require.Len(fc.t, chain.Members(), 2, "vb %d", vb)
		require.Equal(fc.t, chain.Active(), fc.world.replications[chain[1]].stream(uint16(vb)), "vb %d", vb)
	}
	require.Zero(fc.t, fc.janitor().Fixes())
	fc.requireServed("n0")
}

func TestEachMoveOfAWaveIsReportedOnItsOwn(t *testing.T) {
	afterFailover(t, 128, func(t *testing.T, fc *fakeCluster) {
		var mu sync.Mutex
		seen := map[uint16][]string{}
		fc.cluster.Events().Hear(func(event Event) {
			mu.Lock()
			defer mu.Unlock()
			switch e := event.(type) {
			case MoveStarted:
				seen[e.VB] = append(seen[e.VB], "started")
			case MoveStepped:
				seen[e.VB] = append(seen[e.VB], string(e.Step))
			case ChainChanged:
				seen[e.VB] = append(seen[e.VB], "changed")
			case MoveEnded:
				seen[e.VB] = append(seen[e.VB], fmt.Sprint("ended: ", e.Err))
			}
		})
		report := fc.reportOf(fc.startRebuild())
		require.NoError(t, report.Err)
		assert.Equal(t, 64, report.Moves)
		assert.EqualValues(t, 64*100*documentBytes, report.Bytes.Done)
		require.Len(t, seen, 64)
		for vb, events := range seen {
			const want = "started,replica,stream,backfill,persist,commit,changed,activate,open,,ended: <nil>"
			assert.Equal(t, want, strings.Join(events, ","), vb)
		}
		fc.requireRebuilt()
	})
}

func TestASetThatIsInterruptedAtAnyPoint(t *testing.T) {
	long.Only(t)
	race.Never(t)
	t.Parallel()
	var operations []fakeOp
	afterFailover(t, 8, func(t *testing.T, fc *fakeCluster) {
		journal := fc.journal()
		require.NoError(t, fc.reportOf(fc.startRebuild()).Err)
		operations = journal()
	})
	for name, interrupt := range map[string]func(t *testing.T, fc *fakeCluster, at int){
		"failure": func(t *testing.T, fc *fakeCluster, at int) {
			fc.once(func(op fakeOp) bool { return op.Number == at }, func(context.Context, fakeOp) error { return errInjected })
			if report := fc.reportOf(fc.startRebuild()); report.Outcome != Complete {
				assert.ErrorContains(t, report.Err, errInjected.Error())
			}
		},
		"hang": func(t *testing.T, fc *fakeCluster, at int) {
			fc.hangAt(at)
			report := fc.reportOf(fc.startRebuild())
			assert.Less(t, report.Ended.Sub(report.Started), 15*time.Minute)
		},
		"stop": func(t *testing.T, fc *fakeCluster, at int) {
			reached, reach := signal()
			fc.once(func(op fakeOp) bool { return op.Number == at }, func(ctx context.Context, _ fakeOp) error {
				reach()
				return after(ctx, time.Millisecond)
			})
			run := fc.startRebuild()
			reaches(t, run, reached)
			began := time.Now()
			require.NoError(t, run.Stop(t.Context()))
			assert.Less(t, time.Since(began), time.Second)
			assert.NotEqual(t, Failed, fc.reportOf(run).Outcome)
		},
		"new manager": func(t *testing.T, fc *fakeCluster, at int) {
			reached := fc.hangAt(at)
			_, ended := reaches(t, fc.startRebuild(), reached)
			fc.close()
			<-ended
			fc.world.setGate(nil)
			fc.open(4)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, at := range pointsOf(t, operations) {
				afterFailover(t, 8, func(t *testing.T, fc *fakeCluster) {
					defer logPoint(t, at)
					interrupt(t, fc, at)
					fc.world.setGate(nil)
					require.NoError(t, fc.janitor().Problem())
					require.NoError(t, fc.reportOf(fc.startRebuild()).Err)
					fc.requireRebuilt()
				})
			}
		})
	}
}

// heldSet starts a rebuild, and returns its first moves once they wait for an operation.
func (fc *fakeCluster) heldSet(what string) (run *Run, moves []MoveStatus, release func()) {
	reached, release := fc.holdAt(what)
	run = fc.startRebuild()
	<-reached
	require.NoError(fc.t, after(fc.t.Context(), time.Second))
	return run, run.now().InFlight, release
}

func TestOneMoveOfASetIsAborted(t *testing.T) {
	for _, what := range []string{"state replica", "open"} {
		afterFailover(t, 32, func(t *testing.T, fc *fakeCluster) {
			run, moves, release := fc.heldSet(what)
			aborted := moves[3]
			time.AfterFunc(time.Second, release)
			require.NoError(t, run.AbortMove(t.Context(), "orders", aborted.VB))
			assert.Empty(t, fc.world.replications[aborted.To].stream(aborted.VB))
			report := fc.reportOf(run)
			assert.Equal(t, Partial, report.Outcome)
			assert.Equal(t, 15, report.Moves)
			assert.Equal(t, []uint16{aborted.VB}, report.Buckets[0].Aborted)
			assert.Len(t, fc.chains()[aborted.VB].Members(), 1)
		})
	}
}

func TestMoveSetCompletesOnceItsChainsAreStored(t *testing.T) {
	afterFailover(t, 32, func(t *testing.T, fc *fakeCluster) {
		run, moves, release := fc.heldSet("state active")
		assert.ErrorIs(t, run.AbortMove(t.Context(), "orders", moves[0].VB), ErrSwitchBegun)
		time.AfterFunc(time.Second, release)
		require.NoError(t, run.Stop(t.Context()))
		assert.Equal(t, 16, fc.reportOf(run).Moves)
		fc.requireRebuilt()
	})
}

func TestMoveSetReportsStalledCopy(t *testing.T) {
	afterFailover(t, 32, func(t *testing.T, fc *fakeCluster) {
		run, moves, release := fc.heldSet("open")
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "persistence" || op.Node != "n2" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		release()
		report := fc.reportOf(run)
		var timeout *StepTimeout
		require.ErrorAs(t, report.Err, &timeout)
		assert.Equal(t, "n2: persistence of seqno 100", timeout.WaitedFor)
		for _, m := range moves {
			assert.True(t, strings.HasPrefix(m.WaitingFor, m.To+": stream from "), m.WaitingFor)
			assert.Equal(t, m.To != "n2", fc.chains()[m.VB].Contains(m.To), "only the copies on n2 are left out")
		}
	})
}

func TestStreamEndFailsMoveSet(t *testing.T) {
	afterFailover(t, 32, func(t *testing.T, fc *fakeCluster) {
		run, moves, release := fc.heldSet("open")
		lost := moves[3]
		fc.cluster.ReplicationEvents().Publish(dcp.StreamEnded{
			Bucket: "orders", Producer: lost.From, Consumer: lost.To, VB: lost.VB,
		})
		synctest.Wait()
		release()
		var ended *dcp.StreamEndedError
		require.ErrorAs(t, fc.reportOf(run).Err, &ended)
		assert.Equal(t, lost.VB, ended.VB)
		assert.Len(t, fc.chains()[lost.VB].Members(), 1)
	})
}
