//go:build long

package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// roomOf picks a node's room for one resource.
func roomOf(plan *rebalance.Plan, node string, resource rebalance.NodeResource) rebalance.NodeRoom {
	for _, room := range plan.Room {
		if room.Node == node && room.Resource == resource {
			return room
		}
	}
	return rebalance.NodeRoom{}
}

// Two nodes don't have enough memory for the data of three.
func TestARebalanceThatWouldFillItsNodesIsRefused(t *testing.T) {
	const documents, length = 240, 1000
	quota := kvnode.QuotaFor(documents, length) * 8 / 10 // each of three nodes has two thirds
	w := clustertest.NewWith(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1, QuotaBytes: quota},
		func(o *kvnode.Options) { o.Dir, o.DiskNoSync = t.TempDir(), true })
	written := w.Write(documents, string(make([]byte, length-10)))
	without := rebalance.Request{Keep: []string{"n0", "n1"}}

	plan, err := w.Cluster.Plan(w.Ctx, without)
	require.NoError(t, err)
	memory := roomOf(plan, "n0", rebalance.MemoryResource)
	assert.Equal(t, rebalance.RoomShort, memory.Verdict, memory)
	assert.Greater(t, memory.Needs, memory.Left)
	assert.Equal(t, rebalance.RoomEnough, roomOf(plan, "n0", rebalance.DiskResource).Verdict)

	for _, request := range []rebalance.Request{without, {Plan: plan}} {
		_, err = w.Cluster.Rebalance(w.Ctx, request)
		var short *rebalance.NoRoomError
		require.ErrorAs(t, err, &short)
		require.Len(t, short.Short, 2)
		assert.Contains(t, err.Error(), `n0 lacks `)
		assert.Contains(t, err.Error(), `KiB of memory for "orders": it needs `)
	}
	state, err := w.Cluster.State(w.Ctx)
	require.NoError(t, err)
	assert.Equal(t, rebalance.Idle, state)

	without.Force = true
	run, err := w.Cluster.Rebalance(w.Ctx, without)
	require.NoError(t, err)
	require.NoError(t, run.Stop(w.Ctx))
	_, err = run.Wait(w.Ctx)
	require.NoError(t, err)

	// A rebalance that adds a node is never refused.
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
	report := w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome, report.Err)
	w.RequireDocuments(written)
}

// A node that was failed over still has most of the data that it will get.
func TestExistingCopiesNeedNoAdditionalRoom(t *testing.T) {
	const documents, length = 240, 1000
	w := clustertest.New(t, 3, 3, rebalance.BucketConfig{
		Name: "orders", VBuckets: 32, Replicas: 1, QuotaBytes: kvnode.QuotaFor(documents, length) * 8 / 10,
	})
	written := w.Write(documents, string(make([]byte, length-10)))
	_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}})
	require.NoError(t, err)
	require.NoError(t, w.Cluster.AddBack(w.Ctx, "n2"))
	report := w.Rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome, report.Err)
	w.RequireDocuments(written)
}

// Near its quota, an engine refuses new streams. In each case, one step of the moves from n0 to n2
// is refused.
func TestAMoveWaitsUntilItsProducerHasMemoryForAStream(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		step, producer string
		takeover       bool
		status         mcbp.Status
	}{
		{"stream", "n0", false, mcbp.StatusNoMemory},
		{"takeover", "n0", true, mcbp.StatusTemporaryFailure},
		{"open", "n2", false, mcbp.StatusTemporaryFailure},
	} {
		// begin returns a world in which the producer refuses for that long.
		begin := func(t *testing.T, refusing time.Duration, options ...clustertest.Option) (*clustertest.World, map[string]string) {
			script := fault.NewScript(1)
			w := clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}, func(o *kvnode.Options) {
				if o.Name == test.producer {
					o.Faults = script
				}
			}, append(options, func(c *rebalance.Config) { c.Limits.Move.Stream = 2 * time.Minute })...)
			written := w.Write(40, "first ")
			require.NoError(t, w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Err)
			until := time.Now().Add(refusing)
			rule, err := script.Add(fault.Rule{
				Match: fault.Match{
					Role: fault.Producer, Direction: fault.Received, Frames: fault.Requests, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq},
					Where: func(f mcbp.Frame) bool { return (f.Extras()[3]&1 == 1) == test.takeover && time.Now().Before(until) },
				},
				Do: fault.Answer{Status: test.status},
			})
			require.NoError(t, err)
			t.Cleanup(func() { assert.Greater(t, rule.Count(), 1) })
			return w, written
		}
		request := rebalance.Request{Keep: []string{"n1", "n2"}}
		passes := func(t *testing.T, options ...clustertest.Option) {
			w, written := begin(t, 45*time.Second, options...)
			require.NoError(t, w.Rebalance(request).Err)
			w.RequireDocuments(written)
			w.RequireClean()
		}
		t.Run(test.step+" passes", func(t *testing.T) { clustertest.InVirtualTime(t, func(t *testing.T) { passes(t) }) })
		t.Run(test.step+" passes with agents", func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) { passes(t, clustertest.Agents{}.OnMembers(t)) })
		})
		t.Run(test.step+" lasts", func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				w, _ := begin(t, time.Hour)
				err := w.Rebalance(request).Err
				require.ErrorIs(t, err, test.status)
				assert.ErrorContains(t, err, "node "+test.producer+": still refuses streams after 2m0s")
				assert.ErrorContains(t, err, "@ns_server")
				var failed *rebalance.MoveError
				require.ErrorAs(t, err, &failed)
				assert.EqualValues(t, test.step, failed.Step)
			})
		})
	}
}
