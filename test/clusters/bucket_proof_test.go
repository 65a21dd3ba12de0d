//go:build long

package clusters

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func (d *damaged) addFault(rule fault.Rule) *fault.Fault {
	added, err := d.faults.Add(rule)
	require.NoError(d.T, err)
	return added
}

func TestDifferentKeysDoNotConfirmThatACopyIsUnreadable(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version72, 0)
		actortest.Elapse(2 * time.Second)
		const jobs = 10
		for i := range jobs {
			_, err := d.Client(d.Map()[d.vb][0]).Set(d.Ctx, d.vb, fmt.Sprint("job ", i), []byte("{}"), 0, 0, 0)
			require.NoError(t, err)
		}
		var sent atomic.Int32
		d.addFault(fault.Rule{Do: fault.Drop{}, Match: fault.Match{ // each reading lacks another job, as if it had just been replaced
			Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
			Where: func(f mcbp.Frame) bool {
				return bytes.Contains(f.Key(), []byte("job")) && f.Datatype() != 0 && sent.Add(1)%(jobs+1) == 1
			},
		}})
		assert.Empty(t, d.verify().Differences)
		assert.Greater(t, sent.Load(), int32(jobs), "the copy was read again")
	})
}

func TestAComparisonEndsIfItsBucketIsFlushed(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 1)
		d.addFault(fault.Rule{ // the request then asks for seqnos that no longer exist
			Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq}},
			Do:    fault.Delay{For: 10 * time.Second}, Times: 1,
		})
		var flushing sync.WaitGroup
		defer flushing.Wait()
		flushing.Go(func() {
			actortest.Elapse(time.Second)
			_, err := d.Cluster.FlushBucket(d.Ctx, "orders", rebalance.DiscardDocuments())
			assert.NoError(t, err)
		})
		report := d.verify()
		require.Len(t, report.Differences, 1)
		assert.Equal(t, rebalance.NotCompared, report.Differences[0].Kind)
		assert.Contains(t, report.Differences[0].Text, "flushed")
		assert.Nil(t, d.comparison())
	})
}

func TestAFindingEndsByItselfOnceItsCauseHasPassed(t *testing.T) {
	onBothEngines(t, 2, func(t *testing.T, version kvnode.Version, replicas int) {
		d := newUnreadable(t, version, replicas)
		cannotOpen := d.addFault(fault.Rule{
			Match: fault.Match{Node: d.Map()[d.vb][0], Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation}},
			Do:    fault.EndStream{Reason: mcbp.EndBackfillFailed, Before: true},
		})
		actortest.Elapse(2 * time.Second)
		d.verify()
		require.NotEmpty(t, d.comparison().Unreadable)
		cannotOpen.Remove()
		d.replaceManager()
		actortest.Elapse(time.Minute)
		assert.Nil(t, d.comparison())
		assert.Empty(t, d.status().Buckets[0].Losses)
	})
}

func TestRealDamageOutlastsItsRechecksUntilAClientReplacesTheDocument(t *testing.T) {
	for name, damage := range map[string]func(*testing.T) *damaged{
		"missing":    func(t *testing.T) *damaged { return newDamaged(t, 1, savingTo("")) },
		"unreadable": func(t *testing.T) *damaged { return newUnreadable(t, kvnode.Version80, 1, 1) },
		"skipped":    func(t *testing.T) *damaged { return newUnreadable(t, kvnode.Version72, 0, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				d := damage(t)
				actortest.Elapse(2 * time.Second)
				d.verify()
				found := d.comparison()
				require.NotNil(t, found)
				actortest.Elapse(30 * time.Second)
				assert.Equal(t, found, d.comparison())
				require.NoError(t, d.Set("lost", "again"))
				actortest.Elapse(30 * time.Second)
				assert.Nil(t, d.comparison())
			})
		})
	}
}

func TestACopyThatWasBuiltDuringAFindingIsComparedEvenIfTheFindingHasEnded(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 1, 1)
		d.verify()
		actortest.Elapse(10 * time.Second)
		d.addFault(fault.Rule{Do: fault.Drop{}, Match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
			Where: func(f mcbp.Frame) bool { return bytes.HasSuffix(f.Key(), []byte("lost")) },
		}})
		require.NoError(t, d.rebalance(d.Map()[d.vb][1]))
		require.Nil(t, d.comparison())
		d.replaceManager()
		actortest.Elapse(time.Minute)
		require.NotNil(t, d.comparison())
		assert.Len(t, d.comparison().Differences, 1)
	})
}
