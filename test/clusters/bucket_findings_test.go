//go:build long

package clusters

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/support/clustertest"
	"github.com/shearpin/shearpin/test/support/inspecttest"
)

// newUnreadable returns a cluster in which the copies in the given slots of a chain can't read the
// document "lost".
func newUnreadable(t *testing.T, version kvnode.Version, replicas int, slots ...int) *damaged {
	d := &damaged{faults: fault.NewScript(1)}
	d.World = clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: replicas},
		func(o *kvnode.Options) { o.Faults, o.Version = d.faults, version }, func(c *rebalance.Config) {
			c.Store, c.DivergedFolder, c.Metrics = memoryStore(t), t.TempDir(), prometheus.NewRegistry()
			d.config = *c
		})
	d.Write(40, "earlier ")
	require.NoError(t, d.Set("lost", "{}"))
	d.vb = d.VB("lost")
	d.written = d.Write(40, "later ")
	d.verify()
	for _, slot := range slots {
		clustertest.MakeUnreadable(t, d.faults, d.Map()[d.vb][slot], "lost", version == kvnode.Version72)
	}
	return d
}

func (d *damaged) verify() *rebalance.VerifyReport {
	report, err := d.Cluster.VerifyReplicas(d.Ctx, "orders", rebalance.VerifyRequest{Documents: true})
	require.NoError(d.T, err)
	return report
}

func (d *damaged) status() rebalance.Status {
	status, err := d.Cluster.Status(d.Ctx)
	require.NoError(d.T, err)
	return status
}

// result returns why a rebalance didn't start, or failed.
func (d *damaged) result(run *rebalance.Run, err error) error {
	if err != nil {
		return err
	}
	return d.outcome(run)
}

func (d *damaged) choose(node string, allowLoss bool) error {
	choice := rebalance.CopyChoice{Node: node, VBuckets: []uint16{d.vb}, Confirm: true, AllowLoss: allowLoss}
	return d.result(d.Cluster.KeepCopy(d.Ctx, "orders", choice))
}

func (d *damaged) rebalance(remove ...string) error {
	return d.result(d.Cluster.Rebalance(d.Ctx, rebalance.Request{Remove: remove}))
}

func TestNoVoluntaryStepGivesUpACopyThatMayBeRight(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, savingTo(t.TempDir()))
		d.verify()
		d.replaceManager()
		d.Janitor()
		before := d.Map()
		for _, node := range before[d.vb] {
			_, err := d.Cluster.GracefulFailover(d.Ctx, []string{node})
			require.ErrorIs(t, err, rebalance.ErrCopiesInDoubt)
			plan, err := d.Cluster.Plan(d.Ctx, rebalance.Request{Remove: []string{node}})
			require.NoError(t, err)
			assert.Contains(t, plan.Warning, "keep-copy")
			require.ErrorContains(t, d.rebalance(node), fmt.Sprint("and then shearpin keep-copy orders NODE --vbuckets ", d.vb))
		}
		assert.Equal(t, before, d.Map())
		require.NoError(t, d.choose(before[d.vb][0], false))
		require.NoError(t, d.rebalance(before[d.vb][0]))
		d.RequireDocuments(map[string]string{"lost": "x"})
		assert.Empty(t, d.status().Buckets[0].Losses)
	})
}

func TestAFindingStopsAMoveThatWasPlannedBeforeIt(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, savingTo(""))
		run, err := d.Cluster.GracefulFailover(d.Ctx, []string{d.Map()[d.vb][0]})
		require.NoError(t, err)
		require.NoError(t, run.Pause(d.Ctx))
		actortest.Elapse(time.Second)
		d.verify()
		require.NoError(t, run.Resume(d.Ctx))
		require.ErrorIs(t, d.outcome(run), rebalance.ErrCopiesInDoubt)
		_, err = d.Client(d.Map()[d.vb][0]).Get(d.Ctx, d.vb, "lost")
		assert.NoError(t, err)
	})
}

func TestACopyThatHasLeftItsChainIsKeptUntilItIsGivenUp(t *testing.T) {
	for _, returns := range []bool{false, true} {
		t.Run(fmt.Sprint("returns=", returns), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				d := newDamaged(t, 1, savingTo(t.TempDir()))
				d.verify()
				right, wrong := d.Map()[d.vb][0], d.Map()[d.vb][1]
				copies, err := d.Client(right).VBuckets(d.Ctx)
				require.NoError(t, err)
				report, err := d.Cluster.Failover(d.Ctx, rebalance.FailoverRequest{Nodes: []string{right}})
				require.NoError(t, err)
				assert.Contains(t, report.Warning, fmt.Sprintf("the new active of vb %d", d.vb))
				require.ErrorIs(t, d.Cluster.RemoveNode(d.Ctx, right), rebalance.ErrCopiesInDoubt)
				if returns {
					require.NoError(t, d.Cluster.AddBack(d.Ctx, right, rebalance.DiscardDiverged()))
					require.ErrorIs(t, d.rebalance(), rebalance.ErrCopiesInDoubt)
					assert.Zero(t, d.status().Buckets[0].Map.Short, "empty slots are filled all the same")
					assert.True(t, d.verify().Equal, "the copies in the chain are equally wrong")
					d.Janitor()
				} else {
					require.ErrorIs(t, d.rebalance(right), rebalance.ErrCopiesInDoubt)
				}
				require.ErrorContains(t, d.choose(wrong, false), "--allow-loss")
				require.NoError(t, d.choose(wrong, true))

				status := d.status()
				assert.Nil(t, status.Buckets[0].Comparison)
				assert.Len(t, status.Buckets[0].Losses, 1)
				saved := status.Saved[len(status.Saved)-1]
				assert.Equal(t, right, saved.Node)
				assert.EqualValues(t, copies[d.vb].NumItems, saved.Changes)
				require.NoError(t, d.Cluster.AddBack(d.Ctx, right))
				require.NoError(t, d.rebalance())
				assert.True(t, d.verify().Equal, "the old copy is not used again")
			})
		})
	}
}

func onBothEngines(t *testing.T, cases int, test func(t *testing.T, version kvnode.Version, n int)) {
	for _, version := range []kvnode.Version{kvnode.Version80, kvnode.Version72} {
		for n := range cases {
			t.Run(fmt.Sprint(version, "/", n), func(t *testing.T) {
				clustertest.InVirtualTime(t, func(t *testing.T) { test(t, version, n) })
			})
		}
	}
}

func TestAnUnreadableCopyIsReportedAndReplaced(t *testing.T) {
	onBothEngines(t, 2, func(t *testing.T, version kvnode.Version, slot int) {
		d := newUnreadable(t, version, 1, slot)
		bad, good := d.Map()[d.vb][slot], d.Map()[d.vb][1-slot]
		require.ErrorContains(t, d.choose(bad, false), "keep the copy on "+good, "it reads the chosen copy first")
		assert.Equal(t, rebalance.DiffersUnreadable, d.verify().Differences[0].Kind)
		assert.Equal(t, &cluster.Comparison{Unreadable: []cluster.UnreadableCopy{{VB: d.vb, Node: bad, Keep: good}}}, d.comparison())
		metrics := inspecttest.MetricValues(t, d.config.Metrics.(*prometheus.Registry))
		assert.InDelta(t, 1, metrics["verify_unreadable_vbuckets orders,"+bad], 0)
		require.ErrorIs(t, d.result(d.Cluster.GracefulFailover(d.Ctx, []string{good})), rebalance.ErrCopiesInDoubt)

		require.NoError(t, d.choose(good, false))
		status := d.status()
		assert.Nil(t, status.Buckets[0].Comparison)
		assert.Empty(t, status.Buckets[0].Losses)
		require.Len(t, status.Saved, 1)
		assert.True(t, status.Saved[0].Partial)
		d.written["lost"] = "{}"
		d.RequireDocuments(d.written)
	})
}

func TestWithoutAnIntactCopyTheOperatorCanKeepADamagedOne(t *testing.T) {
	onBothEngines(t, 2, func(t *testing.T, version kvnode.Version, replicas int) {
		d := newUnreadable(t, version, replicas, []int{0, 1}[:replicas+1]...)
		node := d.Map()[d.vb][replicas]
		actortest.Elapse(2 * time.Second)
		d.verify()
		require.ErrorContains(t, d.choose(node, false), "--allow-loss")
		require.NoError(t, d.choose(node, true))
		assert.Nil(t, d.comparison())
		assert.Len(t, d.status().Buckets[0].Losses, 1)
		require.NoError(t, d.rebalance(node))
		d.RequireDocuments(d.written)
	})
}

func TestOnlyAReadErrorLetsKeepCopyDeleteADocument(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 0)
		node := d.Map()[d.vb].Active()
		_, err := d.faults.Add(fault.Rule{
			Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpGet}},
			Do:    fault.Answer{Status: mcbp.StatusBusy}, Times: 1,
		})
		require.NoError(t, err)
		clustertest.MakeUnreadable(t, d.faults, node, "lost", false)
		d.verify()
		require.ErrorContains(t, d.choose(node, true), mcbp.StatusBusy.Error())
		assert.Equal(t, rebalance.DiffersUnreadable, d.verify().Differences[0].Kind, "the document is still there")
		require.NoError(t, d.choose(node, true))
	})
}

func TestAHardFailoverPrefersAGoodCopyUnlessItLacksDurableWrites(t *testing.T) {
	for lacks, heir := range map[string]int{"nothing": 2, "a plain write": 2, "a durable write": 1} {
		t.Run(lacks, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				d := newUnreadable(t, kvnode.Version80, 2, 1)
				d.verify()
				chain := d.Map()[d.vb]
				actortest.Elapse(5 * time.Second)
				lag, err := d.faults.Add(fault.Rule{Do: fault.Drop{}, Match: fault.Match{
					Node: chain[2], Direction: fault.Received,
					Opcodes: []mcbp.Opcode{mcbp.OpDCPSnapshotMarker, mcbp.OpDCPMutation, mcbp.OpDCPPrepare, mcbp.OpDCPCommit},
				}})
				require.NoError(t, err)
				switch lacks {
				case "a plain write":
					_, err := d.Client(chain[0]).Do(d.Ctx,
						&mcbp.Packet{Opcode: mcbp.OpSet, VBucket: d.vb, Key: []byte("last"), Extras: make([]byte, 8)})
					require.NoError(t, err)
				case "a durable write":
					require.Equal(t, mcbp.StatusSuccess, setDurably(d.World, d.vb))
				}
				actortest.Elapse(100 * time.Millisecond)
				lag.Remove()
				report, err := d.Cluster.Failover(d.Ctx, rebalance.FailoverRequest{Nodes: chain[:1]})
				require.NoError(t, err)
				assert.Equal(t, heir == 1, len(report.Buckets[0].InDoubt) == 1)
				d.Janitor()
				assert.Equal(t, chain[heir], d.Map()[d.vb].Active())
				assert.Equal(t, mcbp.StatusSuccess, setDurably(d.World, d.vb))
			})
		})
	}
}

func TestAHardFailoverPrefersTheReplicaThatEqualsItsActive(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 2)
		chain := d.Map()[d.vb]
		_, err := d.faults.Add(fault.Rule{Do: fault.Drop{}, Times: 1, Match: fault.Match{
			Node: chain[1], Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
		}})
		require.NoError(t, err)
		require.NoError(t, d.Set("lost", "newer"))
		actortest.Elapse(time.Second)
		d.Write(40, "last ") // these writes hide the gap
		require.False(t, d.verify().Equal)
		_, err = d.Cluster.Failover(d.Ctx, rebalance.FailoverRequest{Nodes: chain[:1]})
		require.NoError(t, err)
		d.Janitor()
		assert.Equal(t, []string{chain[2], chain[1]}, d.Map()[d.vb].Members())
		doc, err := d.Client(chain[2]).Get(d.Ctx, d.vb, "lost")
		require.NoError(t, err)
		assert.Equal(t, "newer", string(doc.Value))
	})
}

func TestABusyEngineIsNoFinding(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 1)
		for _, rule := range []fault.Rule{
			{
				Match: fault.Match{Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation}},
				Do:    fault.EndStream{Reason: mcbp.EndBackfillFailed, Before: true}, Times: 2,
			},
			{
				Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq}},
				Do:    fault.Answer{Status: mcbp.StatusTemporaryFailure},
			},
		} {
			busy, err := d.faults.Add(rule)
			require.NoError(t, err)
			assert.Equal(t, rebalance.NotCompared, d.verify().Differences[0].Kind)
			assert.Nil(t, d.comparison())
			busy.Remove()
		}
	})
}

func TestOldEnginesAreWarnedOfButNotRefused(t *testing.T) {
	onBothEngines(t, 1, func(t *testing.T, version kvnode.Version, _ int) {
		d := newUnreadable(t, version, 1)
		actortest.Elapse(2 * time.Second)
		assert.Equal(t, version == kvnode.Version72, strings.Contains(fmt.Sprint(d.status().Warnings), "7.6.4"))
		run, err := d.Cluster.Rebalance(d.Ctx, rebalance.Request{})
		require.NoError(t, d.result(run, err))
		assert.Equal(t, version == kvnode.Version72, strings.Contains(run.Warning(), "7.6.4"))
	})
}

func TestAnOldCopyIsKeptIfTheActiveTurnsOutToBeUnreadable(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 1, 1)
		intact, bad := d.Map()[d.vb][0], d.Map()[d.vb][1]
		d.FailOver(intact)
		old := d.Client(intact)
		require.NoError(t, old.SetVBucket(d.Ctx, d.vb, mcbp.VBucketActive, nil))
		answer, err := old.Do(d.Ctx, &mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: d.vb, Key: []byte("lost")})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status(), "the copy has diverged, so it can't rejoin its chain")
		d.verify()
		_, err = d.Cluster.KeepCopy(d.Ctx, "orders", rebalance.CopyChoice{Node: bad, VBuckets: []uint16{d.vb}, AllowLoss: true})
		assert.Contains(t, fmt.Sprint(err), "add "+intact+" back first")
		require.ErrorContains(t, d.Cluster.RemoveNode(d.Ctx, intact), intact+" may have an intact copy")
		require.ErrorIs(t, d.rebalance(intact), rebalance.ErrCopiesInDoubt)

		require.NoError(t, d.Cluster.AddBack(d.Ctx, intact, rebalance.DiscardDiverged()))
		require.ErrorIs(t, d.rebalance(), rebalance.ErrCopiesInDoubt)
		require.Equal(t, intact, d.comparison().Unreadable[0].Outside)
		require.NoError(t, d.choose(bad, true))
		isWhole := func(s cluster.SavedChanges) bool { return s.Node == intact && s.Whole }
		assert.True(t, slices.ContainsFunc(d.status().Saved, isWhole))
		require.NoError(t, d.rebalance())
		assert.True(t, d.verify().Equal)
	})
}

func TestWritesDoNotHideTheDocumentsThatAnOldEngineSkips(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version72, 0, 0)
		actortest.Elapse(2 * time.Second)
		_, err := d.faults.Add(fault.Rule{ // leaves time for inserts between the count and the stream
			Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpStat}},
			Do:    fault.Delay{For: 100 * time.Millisecond},
		})
		require.NoError(t, err)
		var writing sync.WaitGroup
		defer writing.Wait()
		writing.Go(func() {
			pace := time.NewTicker(10 * time.Millisecond)
			defer pace.Stop()
			for i := range 500 {
				assert.NoError(t, d.Set(fmt.Sprint("new ", i), "{}"))
				<-pace.C
			}
		})
		differences := d.verify().Differences
		require.Len(t, differences, 1)
		assert.Equal(t, d.vb, differences[0].VB)
	})
}

func TestACopyIsReadOnceAMoveHasFailedToReadIt(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 0, 0)
		d.config.VerifyInterval = 7 * 24 * time.Hour
		d.replaceManager()
		bad := d.Map()[d.vb].Active()
		require.ErrorContains(t, d.rebalance(bad), "backfill failed")
		actortest.Elapse(time.Minute)
		assert.Equal(t, &cluster.Comparison{Unreadable: []cluster.UnreadableCopy{{VB: d.vb, Node: bad}}}, d.comparison())
	})
}

func TestReconcileSpeaksOfNoLossIfAGoodCopyCanBeKept(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 1, 0)
		d.verify()
		good := d.Map()[d.vb][1]
		wanted := slices.DeleteFunc(slices.Clone(d.config.Nodes), func(n rebalance.Node) bool { return n.Name == good })
		var result rebalance.Reconciliation
		for i := 0; i < 60 && result.Loss == nil; i++ {
			actortest.Elapse(time.Second)
			var err error
			result, err = d.Cluster.Reconcile(d.Ctx, wanted)
			require.NoError(t, err)
		}
		require.ErrorIs(t, result.Loss, rebalance.ErrCopiesInDoubt)
		assert.Contains(t, result.Loss.Error(), "call KeepCopy")
		assert.NotContains(t, result.Loss.Error(), "loss")
	})
}
