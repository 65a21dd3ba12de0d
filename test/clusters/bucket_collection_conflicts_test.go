package clusters

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// untilNoticed is how long the manager may take to find a direct write.
const untilNoticed = 35 * time.Second

// withThreeServers runs a test with a bucket that has never had a collection.
func withThreeServers(t *testing.T, test func(t *testing.T, h *history)) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		h := &history{exist: map[string]string{}, names: map[uint32]string{}}
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 6, Replicas: 1}
		h.World = clustertest.NewWith(t, 3, 3, bucket, clustertest.LikeRealEngines(t), func(c *rebalance.Config) {
			c.DivergedFolder = t.TempDir()
		})
		test(t, h)
	})
}

// addDirectly gives one engine a collection without telling the manager.
func addDirectly(t *testing.T, h *history, node, name string, id uint32) {
	t.Helper()
	require.NoError(t, h.Nodes[node].SetManifest("orders", fmt.Appendf(nil, `{"uid":"9","scopes":[{"name":"_default","uid":"0",
		"collections":[{"name":"_default","uid":"0"},{"name":%q,"uid":"%x"}]}]}`, name, id)))
}

// causeConflict gives one ID to _default.own0 on n0, and to _default.own1 on n1.
func causeConflict(t *testing.T, h *history) {
	t.Helper()
	addDirectly(t, h, "n0", "own0", 0x20)
	addDirectly(t, h, "n1", "own1", 0x20)
}

func stopAndFailOver(t *testing.T, h *history, node string) error {
	t.Helper()
	require.NoError(t, h.Nodes[node].Stop())
	actortest.Elapse(untilNoticed)
	_, err := h.Cluster.Failover(h.Ctx, rebalance.FailoverRequest{Nodes: []string{node}, AllowUnsafe: true})
	return err
}

func deleteVersion(t *testing.T, h *history, name string) rebalance.CollectionChange {
	t.Helper()
	change, err := h.Cluster.DeleteCollection(h.Ctx, "orders", name, rebalance.DiscardDocuments())
	require.NoError(t, err)
	return change
}

func TestNoActiveMovesIntoAConflictThatIsNew(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		causeConflict(t, h)
		before := h.Map()
		run, err := h.Cluster.Rebalance(h.Ctx, rebalance.Request{Keep: []string{"n0", "n2"}})
		require.NoError(t, err)
		report, err := run.Wait(h.Ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Err, "conflict")
		assert.Equal(t, before, h.Map())
	})
}

func TestNoReplicaIsKeptInAConflict(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		causeConflict(t, h)
		before := h.Map()
		run, err := h.Cluster.KeepCopy(h.Ctx, "orders", rebalance.CopyChoice{Node: before[0][1], VBuckets: []uint16{0}, Confirm: true})
		require.NoError(t, err)
		report, err := run.Wait(h.Ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Err, "conflict")
		assert.Equal(t, before, h.Map())
	})
}

func TestAConflictEndsARebalanceThatIsUnderWay(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		before := h.Map()
		run, err := h.Cluster.Rebalance(h.Ctx, rebalance.Request{Keep: []string{"n0", "n2"}})
		require.NoError(t, err)
		require.NoError(t, run.Pause(h.Ctx))
		actortest.Elapse(time.Second)
		causeConflict(t, h)
		actortest.Elapse(untilNoticed)
		require.NoError(t, run.Resume(h.Ctx))
		report, err := run.Wait(h.Ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Err, "conflict")
		for vb, chain := range h.Map() {
			assert.Equal(t, before[vb].Active(), chain.Active())
		}
	})
}

// A real engine stops flushing if a replica gets a new name for an ID, but has missed the drop.
func TestAnIDWithTwoNamesIsNotReused(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		causeConflict(t, h)
		actortest.Elapse(untilNoticed)
		require.NoError(t, stopAndFailOver(t, h, "n2"))
		assert.True(t, deleteVersion(t, h, "_default.own0@20").Pending)
		actortest.Elapse(untilNoticed)
		status, err := h.Cluster.Status(h.Ctx)
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(status.Buckets[0].Problems), "but belonged to the deleted _default.own0 on n0")
		for node, name := range map[string]string{"n0": "own0", "n1": "own1"} {
			text, _ := h.Nodes[node].Manifest("orders")
			assert.Contains(t, string(text), name)
		}
		assert.False(t, deleteVersion(t, h, "_default.own1@20").Pending)
		h.create("own1")
		for _, node := range []string{"n0", "n1"} {
			_, ids := h.on(node)
			assert.Len(t, ids, 2)
			assert.Greater(t, ids["own1"], uint32(0x20))
		}
	})
}

func TestADeadNodeIsFailedOverOnceItsVersionIsDeleted(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		causeConflict(t, h)
		actortest.Elapse(untilNoticed)
		require.ErrorContains(t, stopAndFailOver(t, h, "n1"), "read what you need of _default.own1@20 from the other nodes, and delete it")
		deleteVersion(t, h, "_default.own1@20")
		_, err := h.Cluster.Failover(h.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}, AllowUnsafe: true})
		require.NoError(t, err)
		actortest.Elapse(untilNoticed)
		_, ids := h.on("n2")
		assert.NotContains(t, ids, "own0", "its copies may have own1 under that ID")
		assert.False(t, deleteVersion(t, h, "_default.own0@20").Pending)
	})
}

// A conflict also keeps the manager from sharing the collections that have no part in it.
func TestAFailoverDropsNothingThatAConflictHasHeldUp(t *testing.T) {
	long.Only(t)
	for _, id := range []uint32{0x20, 0x21} {
		t.Run(fmt.Sprintf("%x", id), func(t *testing.T) {
			withThreeServers(t, func(t *testing.T, h *history) {
				causeConflict(t, h)
				addDirectly(t, h, "n2", "own2", id)
				actortest.Elapse(untilNoticed)
				assert.ErrorContains(t, stopAndFailOver(t, h, "n2"), "would drop _default.own2")
			})
		})
	}
}

func TestANodeWithoutCollectionsOfItsOwnIsFailedOverInAConflict(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		causeConflict(t, h)
		actortest.Elapse(untilNoticed)
		require.NoError(t, stopAndFailOver(t, h, "n2"))
		h.Rebalance(rebalance.Request{RebuildOnly: true})
		for _, chain := range h.Map() {
			assert.ElementsMatch(t, []string{"n0", "n1"}, chain)
		}
	})
}

// A failover that precedes the discovery leaves nodes with copies of both versions.
func TestResolvingAConflictKeepsTheChosenVersionOnANodeThatHasBoth(t *testing.T) {
	long.Only(t)
	for kept, given := range map[string]string{"own0": "own1", "own1": "own0"} {
		test := func(t *testing.T, h *history) {
			failing, versions := h.Map()[0].Active(), map[string][]string{}
			versionOn := func(node string) string { return map[bool]string{false: "own0", true: "own1"}[node == failing] }
			for node := range h.Nodes {
				addDirectly(t, h, node, versionOn(node), 0x20)
			}
			for i := range 30 {
				key := fmt.Sprint(i)
				_, err := sendInCollection(h.World, mcbp.OpSet, 0x20, key, "value")
				require.NoError(t, err)
				version := versionOn(h.Map()[h.VB(key)].Active())
				versions[version] = append(versions[version], key)
			}
			actortest.Elapse(time.Second)
			require.NoError(t, h.Nodes[failing].Stop())
			_, err := h.Cluster.Failover(h.Ctx, rebalance.FailoverRequest{Nodes: []string{failing}, AllowUnsafe: true})
			require.NoError(t, err)
			deleteVersion(t, h, "_default."+given+"@20")
			actortest.Elapse(untilNoticed)
			for _, key := range versions[kept] {
				_, err := sendInCollection(h.World, mcbp.OpGet, 0x20, key, "")
				require.NoError(t, err, key)
			}
			deleteVersion(t, h, "_default."+kept)
			h.create("next")
		}
		t.Run(kept, func(t *testing.T) { withThreeServers(t, test) })
	}
}

// A restore without a manager begins at the node that has vbucket 0. Here that node then dies, and
// the manager gives the same uid and ID to another collection.
func TestAConflictIsFoundInTheCopiesOfAFailedOverNode(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		first := h.Map()[0].Active()
		require.NoError(t, h.Nodes[first].SetManifest("orders", []byte(`{"uid":"1","scopes":[{"name":"_default","uid":"0",
			"collections":[{"name":"_default","uid":"0"},{"name":"restored","uid":"8"}]}]}`)))
		actortest.Elapse(100 * time.Millisecond)
		require.NoError(t, h.Nodes[first].Stop())
		_, err := h.Cluster.CreateCollection(h.Ctx, "orders", rebalance.Collection{Name: "_default.created"})
		require.NoError(t, err)
		actortest.Elapse(untilNoticed)
		_, err = h.Cluster.Failover(h.Ctx, rebalance.FailoverRequest{Nodes: []string{first}, AllowUnsafe: true})
		require.NoError(t, err)
		for range 2 {
			actortest.Elapse(untilNoticed)
			status, err := h.Cluster.Status(h.Ctx)
			require.NoError(t, err)
			assert.Regexp(t, `ID 8 belongs to _default.created on n., n., but to _default.restored on`, status.Buckets[0].Problems)
		}
		assert.True(t, deleteVersion(t, h, "_default.restored@8").Pending)
		actortest.Elapse(untilNoticed)
		status, err := h.Cluster.Status(h.Ctx)
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(status.Buckets[0].Problems), "belonged to the deleted _default.restored")
		assert.False(t, deleteVersion(t, h, "_default.created@8").Pending)
	})
}

// Without a manifest, it could tell clients the ID of no collection.
func TestAnEngineThatRestartsInAConflictGetsItsOwnManifestBack(t *testing.T) {
	withThreeServers(t, func(t *testing.T, h *history) {
		causeConflict(t, h)
		actortest.Elapse(untilNoticed)
		h.Restart("n1")
		actortest.Elapse(10 * time.Second)
		_, ids := h.on("n1")
		assert.Equal(t, map[string]uint32{"_default": 0, "own1": 0x20}, ids)
	})
}
