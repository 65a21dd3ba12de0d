package rebalance

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// rebalanceAll rebalances onto all active members.
func (fc *fakeCluster) rebalanceAll() *Report {
	fc.t.Helper()
	run, err := fc.cluster.Rebalance(fc.t.Context(), Request{})
	require.NoError(fc.t, err)
	report, err := run.Wait(fc.t.Context())
	require.NoError(fc.t, err)
	return report
}

// addBack brings a failed-over node up again, and adds it back.
func (fc *fakeCluster) addBack(node string, options ...AddBackOption) {
	fc.t.Helper()
	fc.world.mu.Lock()
	fc.world.down[node] = false
	fc.world.mu.Unlock()
	require.NoError(fc.t, fc.cluster.AddBack(fc.t.Context(), node, options...))
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	for _, c := range fc.world.nodes[node].copies { // AddBack demotes the node's copies
		require.NotEqual(fc.t, mcbp.VBucketActive, c.state)
	}
	fc.world.failedOver[node] = false
}

// A node catches up during a rebalance, while its copies are not polled. The vbuckets that it has
// taken over are complete, however the rebalance ends.
func TestAFailedRebalanceRaisesNoFalseAlarmForMovedVBuckets(t *testing.T) {
	inFakes(t, 2, 2, BucketConfig{VBuckets: 8, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		fc.world.write(50)
		fc.addBack("n0")
		fc.world.nodes["n0"].behind = true
		taken := 0
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			if op.What != "takeover" {
				return nil
			}
			fc.world.nodes["n0"].behind = false
			if taken++; taken > 2 {
				return errInjected
			}
			return nil
		})
		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Error(t, report.Err)
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
		require.True(t, slices.ContainsFunc(fc.chains(), func(chain vbmap.Chain) bool { return chain.Active() == "n0" }))
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Buckets[0].Losses)
	})
}

// Its copies resume where they stopped, and are not built again.
func TestANodeThatIsAddedBackKeepsItsCopies(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		old := fc.chains()
		had := map[uint16]*fakeCopy{}
		maps.Copy(had, fc.world.nodes["n0"].copies)
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		fc.world.write(50)
		fc.before = fc.world.data()
		fc.world.setDown("n0", false)
		require.NoError(t, fc.janitor().Problem(), "it demotes the node's copies")
		fc.addBack("n0")
		assert.Equal(t, Active, fc.members()[0].Membership)
		var deleted []fakeOp
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			if op.What == "delete" && op.Node == "n0" {
				deleted = append(deleted, op)
			}
			return nil
		})
		report := fc.rebalanceAll()
		require.NoError(t, report.Err)
		assert.True(t, fc.chains().Balanced("n0", "n1", "n2", "n3"))
		kept := 0
		for vb, c := range had {
			if now := fc.world.nodes["n0"].copies[vb]; now != nil {
				assert.Same(t, c, now, "vb %d was built anew", vb)
				kept++
			}
		}
		assert.Positive(t, kept, "%v, then %v; deleted: %v", old, fc.chains(), deleted)
		fc.requireServed()
	})
}

// diverge makes a node have acknowledged writes that were never replicated.
func (fc *fakeCluster) diverge(node string) (vb uint16) {
	for n, chain := range fc.chains() {
		if chain.Active() == node {
			vb = uint16(n)
		}
	}
	fc.world.nodes[node].copies[vb].high += 5
	return vb
}

// A copy with changes that its active lacks is neither overwritten nor deleted, unless the node is
// added back with DiscardDiverged.
func TestADivergedCopyIsKept(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.takeDownForFailover("n0")
		vb := fc.diverge("n0")
		diverged := fc.world.nodes["n0"].copies[vb]
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		fc.world.setDown("n0", false)
		require.NoError(t, fc.janitor().Problem())
		fc.addBack("n0")
		require.NoError(t, fc.cluster.RemoveNode(t.Context(), "n3"))
		report := fc.rebalanceAll() // with three nodes, n0 will get it again
		var kept *DivergedCopies
		require.ErrorAs(t, report.Err, &kept)
		assert.Equal(t, map[uint16][]string{vb: {"n0"}}, kept.ByVB)
		assert.Same(t, diverged, fc.world.nodes["n0"].copies[vb])
		assert.EqualValues(t, 105, diverged.high)
		assert.Equal(t, map[uint16][]string{vb: {"n0"}}, fc.janitor().Buckets[0].Kept)
		assert.Equal(t, fc.before, fc.world.data())
		assert.Empty(t, fc.world.violations)

		fc.world.takeDownForFailover("n0")
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		fc.world.setDown("n0", false)
		require.NoError(t, fc.janitor().Problem())
		fc.addBack("n0", DiscardDiverged())
		assert.True(t, fc.members()[0].DiscardDiverged)
		require.NoError(t, fc.rebalanceAll().Err)
		assert.NotSame(t, diverged, fc.world.nodes["n0"].copies[vb])
		assert.False(t, fc.members()[0].DiscardDiverged, "once")
		assert.Empty(t, fc.janitor().Buckets[0].Kept)
		fc.requireServed()
	})
}

// Vbuckets of which no copy survived come back with the node that has them. Until then, they are
// not recreated.
func TestLostVBucketsComeBackWithTheirNode(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		report := fc.failOver(FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true})
		require.NoError(t, report.Err)
		lost := report.Buckets[0].Lost
		require.NotEmpty(t, lost)
		failed := fc.rebalanceAll()
		var refused *LostVBuckets
		require.ErrorAs(t, failed.Err, &refused)
		assert.Equal(t, &LostVBuckets{Bucket: "orders", VBs: lost, FailedOver: []string{"n0", "n1"}}, refused)

		fc.world.setDown("n0", false)
		require.Error(t, fc.janitor().Problem())
		fc.addBack("n0")
		require.NoError(t, fc.rebalanceAll().Err, "n0 has all that were lost")
		fc.world.setDown("n1", false)
		fc.janitor()
		fc.addBack("n1")
		require.NoError(t, fc.rebalanceAll().Err)
		assert.Len(t, fc.world.data(), 8)
		fc.requireServed()
	})
}

// No node that might have their data is left then.
func TestLostVBucketsAreOnlyRecreatedWithConsentAfterTheirNodesAreRemoved(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		report := fc.failOver(FailoverRequest{Nodes: []string{"n0", "n1"}, AllowUnsafe: true})
		require.NoError(t, report.Err)
		for _, node := range []string{"n0", "n1"} {
			require.ErrorIs(t, fc.cluster.RemoveNode(t.Context(), node), ErrLossNotAllowed)
			require.NoError(t, fc.cluster.RemoveNodeWith(t.Context(), node, Removal{AllowLoss: true}))
		}
		for _, vb := range report.Buckets[0].Lost {
			fc.before[vb] = 0
		}
		for _, node := range []string{"n0", "n1"} { // they are somebody else's now
			fc.world.nodes[node].copies = map[uint16]*fakeCopy{}
		}
		require.ErrorAs(t, fc.rebalanceAll().Err, new(*LostVBuckets))
		run, err := fc.cluster.Rebalance(t.Context(), Request{AllowLoss: true})
		require.NoError(t, err)
		rebalanced, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, rebalanced.Err)
		fc.requireServed()
	})
}

// It may still have active copies.
func TestUnresponsiveNodeIsNotAddedBack(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		err := fc.cluster.AddBack(t.Context(), "n0")
		var silent *NodeError
		require.ErrorAs(t, err, &silent)
		assert.Equal(t, "n0", silent.Node)
		members, err := fc.cluster.Members(t.Context())
		require.NoError(t, err)
		assert.Equal(t, FailedOver, members[0].Membership)
	})
}

func TestAddBackDemotesCopiesThatAreStillActive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 8)
		defer func() { fc.close() }()
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		fc.world.setDown("n0", false)
		require.NoError(t, fc.cluster.AddBack(t.Context(), "n0"))
		fc.world.mu.Lock()
		for vb, c := range fc.world.nodes["n0"].copies {
			assert.NotEqual(t, mcbp.VBucketActive, c.state, "vb %d", vb)
		}
		fc.world.mu.Unlock()
		require.NoError(t, fc.rebalanceAll().Err)
		fc.world.failedOver["n0"] = false
		fc.requireServed()
	})
}

// The option must not be accepted and then ignored.
func TestDiscardDivergedAlsoAppliesToAnActiveMember(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.cluster.AddBack(t.Context(), "n0"))
		assert.False(t, fc.members()[0].DiscardDiverged)
		require.NoError(t, fc.cluster.AddBack(t.Context(), "n0", DiscardDiverged()))
		assert.True(t, fc.members()[0].DiscardDiverged)
		require.NoError(t, fc.rebalanceAll().Err)
		assert.False(t, fc.members()[0].DiscardDiverged, "once")
	})
}
