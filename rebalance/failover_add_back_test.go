package rebalance

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// rebalanceAll rebalances onto all active members.
func (i *interrupted) rebalanceAll() *Report {
	i.t.Helper()
	run, err := i.cluster.Rebalance(i.t.Context(), Request{})
	require.NoError(i.t, err)
	report, err := run.Wait(i.t.Context())
	require.NoError(i.t, err)
	return report
}

// addBack brings a failed-over node up again, and adds it back.
func (i *interrupted) addBack(node string, options ...AddBackOption) {
	i.t.Helper()
	i.world.mu.Lock()
	i.world.down[node] = false
	i.world.mu.Unlock()
	require.NoError(i.t, i.cluster.AddBack(i.t.Context(), node, options...))
	i.world.mu.Lock()
	defer i.world.mu.Unlock()
	for _, c := range i.world.nodes[node].copies { // AddBack demotes the node's copies
		require.NotEqual(i.t, mcbp.VBucketActive, c.state)
	}
	i.world.failedOver[node] = false
}

// A node catches up during a rebalance, while its copies are not polled. The vbuckets that it has taken over are complete, however the rebalance
// ends.
func TestAFailedRebalanceRaisesNoFalseAlarmForMovedVBuckets(t *testing.T) {
	inFakes(t, 2, 2, BucketConfig{VBuckets: 8, Replicas: 1}, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		i.world.write(50)
		i.addBack("n0")
		i.world.nodes["n0"].behind = true
		taken := 0
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			i.world.mu.Lock()
			defer i.world.mu.Unlock()
			if op.What != "takeover" {
				return nil
			}
			i.world.nodes["n0"].behind = false
			if taken++; taken > 2 {
				return errInjected
			}
			return nil
		})
		run, err := i.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Error(t, report.Err)
		i.world.setGate(nil)
		require.NoError(t, i.janitor().Problem())
		require.True(t, slices.ContainsFunc(i.chains(), func(chain vbmap.Chain) bool { return chain.Active() == "n0" }))
		status, err := i.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Buckets[0].Losses)
	})
}

// Its copies resume where they stopped, and are not built again.
func TestANodeThatIsAddedBackKeepsItsCopies(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		old := i.chains()
		had := map[uint16]*fakeCopy{}
		for vb, c := range i.world.nodes["n0"].copies {
			had[vb] = c
		}
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		i.world.write(50)
		i.before = i.world.data()
		i.world.setDown("n0", false)
		require.NoError(t, i.janitor().Problem(), "it demotes the node's copies")
		i.addBack("n0")
		assert.Equal(t, Active, i.members()[0].Membership)
		var deleted []fakeOp
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			i.world.mu.Lock()
			defer i.world.mu.Unlock()
			if op.What == "delete" && op.Node == "n0" {
				deleted = append(deleted, op)
			}
			return nil
		})
		report := i.rebalanceAll()
		require.NoError(t, report.Err)
		assert.True(t, i.chains().Balanced("n0", "n1", "n2", "n3"))
		kept := 0
		for vb, c := range had {
			if now := i.world.nodes["n0"].copies[vb]; now != nil {
				assert.Same(t, c, now, "vb %d was built anew", vb)
				kept++
			}
		}
		assert.Positive(t, kept, "%v, then %v; deleted: %v", old, i.chains(), deleted)
		i.requireServed()
	})
}

// diverge makes a node have acknowledged writes that were never replicated.
func (i *interrupted) diverge(node string) (vb uint16) {
	for n, chain := range i.chains() {
		if chain.Active() == node {
			vb = uint16(n)
		}
	}
	i.world.nodes[node].copies[vb].high += 5
	return vb
}

// A copy with changes that its active lacks is neither overwritten nor deleted, unless the node is added back with DiscardDiverged.
func TestADivergedCopyIsKept(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.takeDownForFailover("n0")
		vb := i.diverge("n0")
		diverged := i.world.nodes["n0"].copies[vb]
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		i.world.setDown("n0", false)
		require.NoError(t, i.janitor().Problem())
		i.addBack("n0")
		require.NoError(t, i.cluster.RemoveNode(t.Context(), "n3"))
		report := i.rebalanceAll() // three nodes: n0 is to have it again
		var kept *DivergedCopies
		require.ErrorAs(t, report.Err, &kept)
		assert.Equal(t, map[uint16][]string{vb: {"n0"}}, kept.ByVB)
		assert.Same(t, diverged, i.world.nodes["n0"].copies[vb])
		assert.EqualValues(t, 105, diverged.high)
		assert.Equal(t, map[uint16][]string{vb: {"n0"}}, i.janitor().Buckets[0].Kept)
		assert.Equal(t, i.before, i.world.data())
		assert.Empty(t, i.world.violations)

		i.world.takeDownForFailover("n0")
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		i.world.setDown("n0", false)
		require.NoError(t, i.janitor().Problem())
		i.addBack("n0", DiscardDiverged())
		assert.True(t, i.members()[0].DiscardDiverged)
		require.NoError(t, i.rebalanceAll().Err)
		assert.NotSame(t, diverged, i.world.nodes["n0"].copies[vb])
		assert.False(t, i.members()[0].DiscardDiverged, "once")
		assert.Empty(t, i.janitor().Buckets[0].Kept)
		i.requireServed()
	})
}

// Vbuckets of which no copy survived come back with the node that has them. Before that, nothing is made in their place.
func TestLostVBucketsComeBackWithTheirNode(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		report := i.failOver(FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true})
		require.NoError(t, report.Err)
		lost := report.Buckets[0].Lost
		require.NotEmpty(t, lost)
		failed := i.rebalanceAll()
		var refused *LostVBuckets
		require.ErrorAs(t, failed.Err, &refused)
		assert.Equal(t, &LostVBuckets{Bucket: "orders", VBs: lost, FailedOver: []string{"n0", "n1"}}, refused)

		i.world.setDown("n0", false)
		require.Error(t, i.janitor().Problem())
		i.addBack("n0")
		require.NoError(t, i.rebalanceAll().Err, "n0 has all that were lost")
		i.world.setDown("n1", false)
		i.janitor()
		i.addBack("n1")
		require.NoError(t, i.rebalanceAll().Err)
		assert.Len(t, i.world.data(), 8)
		i.requireServed()
	})
}

// No node that might have their data is left then.
func TestLostVBucketsAreRecreatedOnceTheirNodesAreRemoved(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		report := i.failOver(FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true})
		require.NoError(t, report.Err)
		require.NoError(t, i.cluster.RemoveNode(t.Context(), "n0"))
		require.NoError(t, i.cluster.RemoveNode(t.Context(), "n1"))
		for _, vb := range report.Buckets[0].Lost {
			i.before[vb] = 0
		}
		for _, node := range []string{"n0", "n1"} { // they are somebody else's now
			i.world.nodes[node].copies = map[uint16]*fakeCopy{}
		}
		require.NoError(t, i.rebalanceAll().Err)
		i.requireServed()
	})
}

// It may still have active copies.
func TestANodeThatIsSilentIsNotAddedBack(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		err := i.cluster.AddBack(t.Context(), "n0")
		var silent *NodeError
		require.ErrorAs(t, err, &silent)
		assert.Equal(t, "n0", silent.Node)
		members, err := i.cluster.Members(t.Context())
		require.NoError(t, err)
		assert.Equal(t, FailedOver, members[0].Membership)
	})
}

func TestAddBackDemotesCopiesThatAreStillActive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 8)
		defer func() { i.close() }()
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		i.world.setDown("n0", false)
		require.NoError(t, i.cluster.AddBack(t.Context(), "n0"))
		i.world.mu.Lock()
		for vb, c := range i.world.nodes["n0"].copies {
			assert.NotEqual(t, mcbp.VBucketActive, c.state, "vb %d", vb)
		}
		i.world.mu.Unlock()
		require.NoError(t, i.rebalanceAll().Err)
		i.world.failedOver["n0"] = false
		i.requireServed()
	})
}

// The option must not be accepted and then ignored.
func TestDiscardDivergedAlsoAppliesToAnActiveMember(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.cluster.AddBack(t.Context(), "n0"))
		assert.False(t, i.members()[0].DiscardDiverged)
		require.NoError(t, i.cluster.AddBack(t.Context(), "n0", DiscardDiverged()))
		assert.True(t, i.members()[0].DiscardDiverged)
		require.NoError(t, i.rebalanceAll().Err)
		assert.False(t, i.members()[0].DiscardDiverged, "once")
	})
}
