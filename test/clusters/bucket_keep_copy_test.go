//go:build long

package clusters

import (
	"fmt"
	"os"
	"path/filepath"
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

func savingTo(folder string) clustertest.Option {
	return func(c *rebalance.Config) { c.DivergedFolder = folder }
}

func (d *damaged) keep(node string) *rebalance.Run {
	run, err := d.Cluster.KeepCopy(d.Ctx, "orders", rebalance.CopyChoice{Node: node, VBuckets: []uint16{d.vb}, Confirm: true})
	require.NoError(d.T, err)
	return run
}

func (d *damaged) outcome(run *rebalance.Run) error {
	report, err := run.Wait(d.Ctx)
	require.NoError(d.T, err)
	return report.Err
}

// block makes a node stop reading from each connection on which it gets such a request.
func (d *damaged) block(node string, opcode mcbp.Opcode) *fault.Fault {
	added, err := d.faults.Add(fault.Rule{
		Match: fault.Match{Node: node, Direction: fault.Received, Opcodes: []mcbp.Opcode{opcode}}, Do: fault.StopReading{},
	})
	require.NoError(d.T, err)
	return added
}

func TestTheChosenCopyReplacesTheOthers(t *testing.T) {
	for _, c := range []struct{ replicas, slot int }{{1, 0}, {1, 1}, {2, 0}, {2, 2}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				d := newDamaged(t, c.replicas, savingTo(t.TempDir()))
				before := d.Map()[d.vb]
				held := map[string]int{}
				for _, node := range before {
					copies, err := d.Client(node).VBuckets(d.Ctx)
					require.NoError(t, err)
					held[node] = int(copies[d.vb].NumItems)
				}
				run := d.keep(before[c.slot])
				assert.Equal(t, c.replicas == 1, run.Warning() != "", run.Warning())
				require.NoError(t, d.outcome(run))

				assert.ElementsMatch(t, before, d.Map()[d.vb])
				d.RequireDocuments(d.written)
				d.RequireClean()
				_, err := d.Client(before[c.slot]).Get(d.Ctx, d.vb, "lost")
				if c.slot == 0 {
					require.NoError(t, err)
				} else {
					require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
				}
				status, err := d.Cluster.Status(d.Ctx)
				require.NoError(t, err)
				require.Len(t, status.Saved, c.replicas)
				for _, saved := range status.Saved {
					assert.Equal(t, held[saved.Node], saved.Changes)
					assert.DirExists(t, saved.Folder)
				}
				assert.Equal(t, mcbp.StatusSuccess, setDurably(d.World, d.vb))
			})
		})
	}
}

func TestNoCopyIsDeletedFromAFullDisk(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := &damaged{faults: fault.NewScript(1)}
		withDisk := func(o *kvnode.Options) {
			o.Faults, o.Dir, o.DiskNoSync, o.BucketsOnDemand = d.faults, t.TempDir(), true, true
		}
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}
		d.World = clustertest.NewWith(t, 3, 3, bucket, withDisk, savingTo(t.TempDir()))
		before := d.Map()
		active, replica := before[d.vb][0], before[d.vb][1]
		run := d.keep(active)
		require.NoError(t, run.Pause(d.Ctx))
		_, err := d.faults.Add(fault.Rule{Match: fault.Match{Node: replica}, Do: fault.FullDisk{}})
		require.NoError(t, err)
		_, err = d.Client(active).Set(d.Ctx, d.vb, "unwritten", []byte("1"), 0, 0, 0)
		require.NoError(t, err)
		actortest.Elapse(5 * time.Second)
		_ = run.Resume(d.Ctx) // the rebalance may have ended already
		require.Error(t, d.outcome(run))

		_, err = d.Cluster.KeepCopy(d.Ctx, "orders", rebalance.CopyChoice{Node: active, VBuckets: []uint16{d.vb}, Confirm: true})
		require.ErrorContains(t, err, "could not be rebuilt")
		assert.Equal(t, before, d.Map())
	})
}

func TestKeepingACopyEndsTheAlarmAtOnce(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, func(c *rebalance.Config) {
			c.DivergedFolder = t.TempDir()
			c.VerifyInterval = 20 * time.Second
		})
		require.Eventually(t, func() bool { return len(d.comparison().Differences) == 1 }, time.Minute, time.Second)
		require.NoError(t, d.outcome(d.keep(d.Map()[d.vb].Active())))
		assert.Empty(t, d.comparison().Differences)
	})
}

func TestKeepingACopyIsRefusedInDoubt(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, savingTo(""))
		before := d.Map()
		replica := before[d.vb][1]
		try := func(node string, vbs ...uint16) error {
			_, err := d.Cluster.KeepCopy(d.Ctx, "orders", rebalance.CopyChoice{Node: node, VBuckets: vbs})
			return err
		}
		require.ErrorIs(t, try(replica), rebalance.ErrInvalidSetting)
		require.ErrorContains(t, try("n9", d.vb), "has no copy")
		require.ErrorAs(t, try(replica, 4), new(*rebalance.NoSuchVBucketError))
		require.ErrorContains(t, try(replica, d.vb), "DivergedFolder is empty")

		d.config.DivergedFolder = t.TempDir()
		d.replaceManager()
		d.Janitor()
		require.ErrorIs(t, try(replica, d.vb), rebalance.ErrChoiceNotConfirmed)
		require.ErrorContains(t, try(replica, d.vb), "cannot accept durable writes")

		defer d.block(replica, mcbp.OpDCPMutation).Remove()
		require.NoError(t, d.Set("lost", "again"))
		require.ErrorContains(t, try(replica, d.vb), "may not be in sync")
		require.ErrorContains(t, try(before[d.vb].Active(), d.vb), replica+" may not be in sync")
		assert.Equal(t, before, d.Map())
	})
}

func TestACopyThatCannotBeSavedIsNotDeleted(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		d := newDamaged(t, 1, savingTo(file))
		before := d.Map()
		require.ErrorContains(t, d.outcome(d.keep(before[d.vb][0])), "saving its copies")
		d.Janitor()
		assert.Equal(t, before, d.Map())
		assert.Len(t, d.UnequalReplicas(before), 1)
		d.RequireClean()
	})
}

func TestTheLastReplicaStaysUntilTheChosenCopyIsOnDisk(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, savingTo(t.TempDir()))
		before := d.Map()
		slow := d.block(before[d.vb][0], mcbp.OpSeqnoPersistence)
		run := d.keep(before[d.vb][0])
		actortest.Elapse(3 * time.Second)
		assert.Len(t, d.UnequalReplicas(before), 1, "the old replica is still there")
		slow.Remove()
		require.NoError(t, d.outcome(run))
		d.RequireDocuments(d.written)
	})
}

func TestTheNextManagerFinishesKeepingACopy(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 2, func(c *rebalance.Config) {
			for i := range c.Nodes {
				c.Nodes[i].Agent = clustertest.Agents{}.Start(t, c.Nodes[i], func(a *rebalance.AgentConfig) {
					a.State = filepath.Join(t.TempDir(), "state")
				})
			}
		})
		before := d.Map()[d.vb]
		d.keep(before[0])
		require.Eventually(t, func() bool { return !d.Map()[d.vb].Equal(before) }, time.Minute, 10*time.Millisecond)
		assert.Equal(t, mcbp.StatusSuccess, setDurably(d.World, d.vb), "only one replica is missing at a time")
		d.replaceManager()
		require.Eventually(t, func() bool {
			reports, err := d.Cluster.Reports(d.Ctx)
			return err == nil && len(reports) == 2 && reports[0].Outcome == rebalance.Complete
		}, time.Minute, 100*time.Millisecond)
		assert.Equal(t, before, d.Map()[d.vb])
		d.written["lost"] = "x"
		d.RequireDocuments(d.written)
	})
}
