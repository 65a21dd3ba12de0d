//go:build long

package rebalance_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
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

// What can't end well isn't begun: two nodes have no memory for what three had.
func TestARebalanceThatWouldFillItsNodesIsRefused(t *testing.T) {
	const documents, length = 240, 1000
	quota := kvnode.QuotaFor(documents, length) * 8 / 10 // each of three nodes has two thirds
	w := newWorldOf(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1, QuotaBytes: quota}, noFault,
		func(o *kvnode.Options) { o.Dir, o.DiskNoSync = t.TempDir(), true })
	written := w.write(documents, string(make([]byte, length-10)))
	without := rebalance.Request{Keep: []string{"n0", "n1"}}

	plan, err := w.cluster.Plan(w.ctx, without)
	require.NoError(t, err)
	memory := roomOf(plan, "n0", rebalance.MemoryResource)
	assert.Equal(t, rebalance.RoomShort, memory.Verdict, memory)
	assert.Greater(t, memory.Needs, memory.Left)
	assert.Equal(t, rebalance.RoomEnough, roomOf(plan, "n0", rebalance.DiskResource).Verdict)

	for _, request := range []rebalance.Request{without, {Plan: plan}} {
		_, err = w.cluster.Rebalance(w.ctx, request)
		var short *rebalance.NoRoomError
		require.ErrorAs(t, err, &short)
		require.Len(t, short.Short, 2)
		assert.Contains(t, err.Error(), `n0 lacks `)
		assert.Contains(t, err.Error(), `KiB of memory for "orders": it needs `)
	}
	state, err := w.cluster.State(w.ctx)
	require.NoError(t, err)
	assert.Equal(t, rebalance.Idle, state)

	without.Force = true
	run, err := w.cluster.Rebalance(w.ctx, without)
	require.NoError(t, err)
	require.NoError(t, run.Stop(w.ctx))
	_, err = run.Wait(w.ctx)
	require.NoError(t, err)

	// A node more is never too much.
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n3")))
	report := w.rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome, report.Err)
	w.requireAll(written)
}

// A node that was failed over has most of what it will get: that needs no second place.
func TestCopiesThatAreThereNeedNoRoom(t *testing.T) {
	const documents, length = 240, 1000
	w := newWorld(t, 3, 3, rebalance.BucketConfig{
		Name: "orders", VBuckets: 32, Replicas: 1, QuotaBytes: kvnode.QuotaFor(documents, length) * 8 / 10,
	}, noFault)
	written := w.write(documents, string(make([]byte, length-10)))
	_, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}})
	require.NoError(t, err)
	require.NoError(t, w.cluster.AddBack(w.ctx, "n2"))
	report := w.rebalance(rebalance.Request{})
	require.Equal(t, rebalance.Complete, report.Outcome, report.Err)
	w.requireAll(written)
}
