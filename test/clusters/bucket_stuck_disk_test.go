//go:build long

package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

var failingDisk, hungDisk = fault.FullDisk{}, fault.SlowDisk{Kinds: []kvnode.DiskKind{kvnode.DiskWrite}}

// onStuckDisks runs a test in which the replica of d.vb has changes that it can't persist.
func onStuckDisks(t *testing.T, troubles []fault.Action, test func(t *testing.T, d *damaged, stuck string, free func())) {
	for _, trouble := range troubles {
		t.Run(trouble.String(), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				d := &damaged{faults: fault.NewScript(1)}
				d.World = clustertest.NewWith(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1},
					func(o *kvnode.Options) { o.Faults, o.Dir, o.DiskNoSync = d.faults, t.TempDir(), true }, savingTo(t.TempDir()))
				d.Write(40, "persisted ")
				require.True(t, d.verify().Equal)
				// The manager checks the disks early in each even second. Begin after such a check,
				// so that the time of the next doesn't depend on how long the set-up has taken.
				actortest.Elapse(time.Until(time.Now().Truncate(2 * time.Second).Add(4500 * time.Millisecond)))
				stuck := d.Map()[d.vb][1]
				rule := d.addFault(fault.Rule{Match: fault.Match{Node: stuck}, Do: trouble})
				defer rule.Remove()
				d.Write(80, "in memory ")
				test(t, d, stuck, rule.Remove)
			})
		})
	}
}

func TestCopiesOnAStuckDiskAreNotCompared(t *testing.T) {
	onStuckDisks(t, []fault.Action{failingDisk, hungDisk}, func(t *testing.T, d *damaged, stuck string, free func()) {
		report := d.verify()
		require.Len(t, report.Differences, 8)
		for _, difference := range report.Differences {
			assert.Equal(t, rebalance.NotCompared, difference.Kind)
			assert.Regexp(t, stuck+".*the disk may be full or hung", difference.Text)
		}
		assert.Less(t, report.Ended.Sub(report.Started), time.Minute, "it only waits for the disk once, in virtual time")
		assert.Nil(t, d.comparison())
		free()
		assert.True(t, d.verify().Equal)
	})
}

func TestACopyIsKeptUntilTheChangesInItsMemoryAreSaved(t *testing.T) {
	onStuckDisks(t, []fault.Action{hungDisk}, func(t *testing.T, d *damaged, stuck string, free func()) {
		chain := d.Map()[d.vb]
		copies, err := d.Client(chain.Active()).VBuckets(d.Ctx)
		require.NoError(t, err)
		require.ErrorContains(t, d.choose(chain.Active(), false), "the disk may be full or hung")
		assert.True(t, d.Map()[d.vb].Contains(stuck))
		assert.Empty(t, d.status().Saved)

		free()
		require.NoError(t, d.choose(chain.Active(), false))
		assert.EqualValues(t, copies[d.vb].NumItems, d.status().Saved[0].Changes)
	})
}

// A damaged index makes an engine's flushes fail for ever, and the cure is to replace that copy.
// Here the flushes fail because the disk is full, which the manager learns while it saves the copy.
func TestACopyWhoseFlushesFailIsSavedFromMemory(t *testing.T) {
	onStuckDisks(t, []fault.Action{failingDisk}, func(t *testing.T, d *damaged, stuck string, _ func()) {
		active := d.Map()[d.vb].Active()
		copies, err := d.Client(active).VBuckets(d.Ctx)
		require.NoError(t, err)
		actortest.Elapse(time.Second)
		require.ErrorContains(t, d.choose(active, false), "make room first")
		require.Len(t, d.status().Saved, 1)
		assert.EqualValues(t, copies[d.vb].NumItems, d.status().Saved[0].Changes)
		assert.True(t, d.Map()[d.vb].Contains(stuck))
	})
}
