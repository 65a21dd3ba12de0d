package clusters

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// newHistory starts a cluster of two nodes whose bucket has no collections yet.
func newHistory(t *testing.T) *history {
	h := &history{exist: map[string]string{}, names: map[uint32]string{}}
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 2, Replicas: 1}
	h.World = clustertest.NewWith(t, 2, 2, bucket, clustertest.LikeRealEngines(t), func(c *rebalance.Config) {
		c.Store = store.NewMemory()
		h.config = *c
	})
	return h
}

func (h *history) backUpStore() []byte {
	var backup bytes.Buffer
	require.NoError(h.T, h.Cluster.Backup(h.Ctx, &backup))
	return backup.Bytes()
}

func (h *history) restoreStore(backup []byte) {
	h.config.Store = store.NewMemory()
	require.NoError(h.T, store.Restore(h.Ctx, bytes.NewReader(backup), h.config.Store))
	h.changeLeader()
}

// manifests returns what the engines have.
func (h *history) manifests() (texts []string) {
	for _, node := range []string{"n0", "n1"} {
		text, _ := h.Nodes[node].Manifest(h.Bucket.Name)
		texts = append(texts, string(text))
	}
	return texts
}

// withStoreOfEarlierBucket returns a held bucket that has the collection carts. The store has an
// earlier bucket of that name, whose manifest has a higher uid, and another ID for carts.
func withStoreOfEarlierBucket(t *testing.T) *history {
	h := newHistory(t)
	for range 2 {
		h.create("carts")
		h.drop("carts")
	}
	h.create("carts")
	backup := h.backUpStore()
	_, err := h.Cluster.DeleteBucket(h.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(t, err)
	require.NoError(t, h.Cluster.CreateBucket(h.Ctx, h.Bucket))
	clear(h.exist)
	clear(h.names)
	h.create("carts")
	h.create("items")
	h.restoreStore(backup)
	return h
}

func TestAHeldBucketKeepsItsCollectionsAndSettings(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		h := withStoreOfEarlierBucket(t)
		before, older := h.manifests(), new(*rebalance.StoreOlderError)
		_, err := h.Cluster.CreateCollection(h.Ctx, "orders", rebalance.Collection{Name: "_default.items"})
		assert.ErrorIs(t, err, rebalance.ErrExists)
		_, err = h.Cluster.CreateCollection(h.Ctx, "orders", rebalance.Collection{Name: "_default.new"})
		assert.ErrorAs(t, err, older)
		_, err = h.Cluster.EditCollection(h.Ctx, "orders", rebalance.Collection{Name: "_default.carts", MaxTTL: 60})
		assert.ErrorAs(t, err, older)
		_, err = h.Cluster.DeleteCollection(h.Ctx, "orders", "_default.carts", rebalance.DiscardDocuments())
		assert.ErrorAs(t, err, older)
		_, err = h.Cluster.EditBucket(h.Ctx, "orders", rebalance.BucketEdit{QuotaBytes: new(int64(64 << 20))})
		assert.ErrorAs(t, err, older)
		actortest.Elapse(time.Minute)
		require.Equal(t, before, h.manifests())

		require.NoError(t, h.Cluster.Adopt(h.Ctx, "orders"))
		h.finish()
	})
}

// The engines forget their maps, which were the only sign that the store is outdated.
func TestAHoldOutlastsARestartOfAllEngines(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		h := newHistory(t)
		h.create("old")
		backup := h.backUpStore()
		h.drop("old")
		h.create("new")
		_, err := h.Cluster.EditBucket(h.Ctx, "orders", rebalance.BucketEdit{QuotaBytes: new(int64(64 << 20))}) // it publishes a newer map
		require.NoError(t, err)
		actortest.Elapse(time.Second)
		h.restoreStore(backup)
		actortest.Elapse(time.Second)
		h.restart()
		actortest.Elapse(time.Minute)
		status, err := h.Cluster.Status(h.Ctx)
		require.NoError(t, err)
		require.Contains(t, status.Buckets[0].Hold, "buckets adopt orders")
		for _, manifest := range h.manifests() {
			require.NotContains(t, manifest, "old")
		}

		require.NoError(t, h.Cluster.Adopt(h.Ctx, "orders"))
		h.finish()
	})
}

func TestARestoredBucketGetsNoCollectionUntilEveryMemberHasAnswered(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		h := newHistory(t)
		h.create("old")
		backup := h.backUpStore()
		h.stopOrStart()
		h.restoreStore(backup)
		_, err := h.Cluster.CreateCollection(h.Ctx, "orders", rebalance.Collection{Name: "_default.new"})
		require.ErrorAs(t, err, new(*rebalance.StoreUnconfirmedError))
		h.finish()
	})
}

func TestACollectionThatWasDroppedAfterTheBackupStaysDropped(t *testing.T) {
	for name, isCreatedAgain := range map[string]bool{"dropped": false, "created again": true} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				h := newHistory(t)
				h.create("old")
				backup := h.backUpStore()
				h.create("new")
				_, ids := h.on("n0")
				h.stopOrStart()
				h.drop("new")
				if isCreatedAgain {
					h.create("new")
				}
				require.NoError(t, h.Cluster.Close(h.Ctx))
				h.stopOrStart()
				h.restoreStore(backup)
				require.NoError(t, h.Cluster.Adopt(h.Ctx, "orders"))
				h.finish()
				_, err := sendInCollection(h.World, mcbp.OpGet, ids["new"], "k0", "")
				require.ErrorIs(t, err, mcbp.StatusUnknownCollection)
			})
		})
	}
}
