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
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

var toN1 = rebalance.Request{Keep: []string{"n1"}}

// precious is the durable write that [moveWithWriteOnOldDisk] makes.
var precious = map[string]string{"precious": "value"}

// moveWithWriteOnOldDisk starts to move the only vbucket from n0 to n1. Just before the takeover,
// n1's disk hangs, and n0 acknowledges a write that only its own disk has. The function returns
// once the map names n1.
func moveWithWriteOnOldDisk(t *testing.T) (w *clustertest.World, run *rebalance.Run, hang *fault.Fault) {
	script := fault.NewScript(1)
	add := func(rule fault.Rule) *fault.Fault {
		added, err := script.Add(rule)
		require.NoError(t, err)
		return added
	}
	w = clustertest.NewWith(t, 2, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 1},
		func(o *kvnode.Options) { o.Faults, o.Dir, o.DiskNoSync = script, t.TempDir(), true })
	w.Write(10, "first ")
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n1")))
	durable := &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajorityAndPersist}.AppendInfo(nil),
		Opcode: mcbp.OpSet, Key: []byte("precious"), Value: []byte("value"), Extras: make([]byte, 8),
	}
	takeover := add(fault.Rule{Times: 1, Do: fault.Delay{For: time.Second}, Match: fault.Match{
		Role: fault.Producer, Direction: fault.Received, Frames: fault.Requests, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq},
		Where: func(f mcbp.Frame) bool { return f.Extras()[3]&1 == 1 },
	}})
	run, err := w.Cluster.Rebalance(w.Ctx, toN1)
	require.NoError(t, err)
	require.NoError(t, takeover.Wait(w.Ctx, 1))
	hang = add(fault.Rule{Match: fault.Match{Node: "n1"}, Do: hungDisk})
	answer, err := w.Client("n0").Do(w.Ctx, durable)
	require.NoError(t, err)
	require.Equal(t, mcbp.StatusSuccess, answer.Status())
	require.Eventually(t, func() bool { return w.Map()[0].Active() == "n1" }, time.Minute, time.Millisecond)
	return w, run, hang
}

func TestAPowerFailureAfterAStoppedRebalanceLosesNoWriteOfTheOldActivesDisk(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w, run, hang := moveWithWriteOnOldDisk(t)
		require.NoError(t, run.Stop(w.Ctx))
		require.NoError(t, w.Janitor().Problem())
		w.Kill("n0")
		w.Kill("n1")
		hang.Remove()
		w.StartAgain("n1")
		w.StartAgain("n0")
		w.AwaitServed(precious)
	})
}

func TestARepairDeletesTheOldActiveOnceTheNewOneHasFlushed(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w, run, hang := moveWithWriteOnOldDisk(t)
		time.AfterFunc(3*time.Second, hang.Remove)
		require.NoError(t, run.Stop(w.Ctx))
		require.NoError(t, w.Rebalance(toN1).Err)
		w.RequireDocuments(precious)
		w.RequireClean()
	})
}

// The move stops waiting for the disk, and leaves the old copy to the end of the rebalance.
func TestARebalanceDeletesNoLeftoverThatHasTheOnlyPersistedWrite(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w, run, hang := moveWithWriteOnOldDisk(t)
		defer hang.Remove()
		report, err := run.Wait(w.Ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Err, "vb 0 is still on n0")
		actortest.Elapse(time.Minute)
		copies, err := w.Client("n0").VBuckets(w.Ctx)
		require.NoError(t, err)
		assert.Equal(t, mcbp.VBucketDead, copies[0].State)
	})
}
