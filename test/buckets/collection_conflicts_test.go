package buckets

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// inConflict runs a test after direct writes, which the manager has yet to see, have given one ID
// to _default.own0 on n0, and to _default.own1 on n1.
func inConflict(t *testing.T, test func(t *testing.T, h *history)) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		h := &history{exist: map[string]string{}, names: map[uint32]string{}}
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 2, Replicas: 1}
		h.World = clustertest.NewWith(t, 2, 2, bucket, clustertest.LikeRealEngines(t))
		h.create("old")
		for i := range 2 {
			require.NoError(t, h.Nodes[fmt.Sprint("n", i)].SetManifest("orders", fmt.Appendf(nil, `{"uid":"9","scopes":[{"name":"_default","uid":"0",
				"collections":[{"name":"_default","uid":"0"},{"name":"old","uid":"8"},{"name":"own%d","uid":"20"}]}]}`, i)))
		}
		test(t, h)
	})
}

func TestNoActiveMovesIntoAConflictThatIsNew(t *testing.T) {
	inConflict(t, func(t *testing.T, h *history) {
		before := h.Map()
		run, err := h.Cluster.Rebalance(h.Ctx, rebalance.Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		report, err := run.Wait(h.Ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Err, "conflict")
		assert.Equal(t, before, h.Map())
	})
}

func TestAFailoverDoesNotDropOneSideOfAConflict(t *testing.T) {
	inConflict(t, func(t *testing.T, h *history) {
		actortest.Elapse(35 * time.Second)
		require.NoError(t, h.Nodes["n1"].Stop())
		actortest.Elapse(35 * time.Second)
		_, err := h.Cluster.Failover(h.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.ErrorContains(t, err, "would drop _default.own1@20")
		_, err = h.Cluster.Failover(h.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}, AllowUnsafe: true})
		require.NoError(t, err)
		h.create("next") // the conflict has ended
		_, ids := h.on("n0")
		assert.Contains(t, ids, "own0")
	})
}

// Without a manifest, it could tell clients the ID of no collection.
func TestAnEngineThatRestartsInAConflictGetsItsOwnManifestBack(t *testing.T) {
	inConflict(t, func(t *testing.T, h *history) {
		actortest.Elapse(35 * time.Second)
		h.Restart("n1")
		actortest.Elapse(10 * time.Second)
		_, ids := h.on("n1")
		assert.Equal(t, map[string]uint32{"_default": 0, "old": 8, "own1": 0x20}, ids)
	})
}
