//go:build long

package clusters

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

var unreplicated = rebalance.BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}

// withoutDisk restarts n1 without its files, which had the only copies of two vbuckets. The
// function that it returns restarts n1 with those files.
func withoutDisk(t *testing.T) (c kitCluster, mount func()) {
	var dir string
	kit, manager := rebalancetest.Open(t, rebalancetest.Options{Nodes: 2, Agents: true, ConfigureEngine: func(o *kvnode.Options) {
		if o.Name == "n1" {
			dir = o.Dir
		}
	}}, unreplicated)
	c = kitCluster{kit, t, manager}
	require.NoError(t, c.Write(t.Context(), "orders", 30))
	actortest.Elapse(10 * time.Second)
	restart := func(from, to string) {
		c.Kill("n1")
		require.NoError(t, os.RemoveAll(to))
		require.NoError(t, os.Rename(from, to))
		require.NoError(t, os.Mkdir(from, 0o700))
		c.Restart("n1")
		actortest.Elapse(20 * time.Second)
	}
	restart(dir, dir+".away")
	require.Equal(t, 2, c.buckets()[0].Map.Lost)
	return c, func() { restart(dir+".away", dir) }
}

func TestVBucketsWhoseFilesHaveVanishedAreOnlyRecreatedWithConsent(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c, _ := withoutDisk(t)
		require.ErrorAs(t, c.rebalance(rebalance.Request{}).Err, new(*rebalance.LostVBuckets))
		require.NoError(t, c.rebalance(rebalance.Request{AllowLoss: true}).Err)
		require.NoError(t, c.Write(t.Context(), "orders", 30))
		assert.NotEmpty(t, c.buckets()[0].Losses)
	})
}

func TestVBucketsReturnWithTheirFiles(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c, mount := withoutDisk(t)
		mount()
		require.NoError(t, c.CheckWrites(t.Context()))
	})
}

func TestAFlushRecreatesLostVBuckets(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 2, unreplicated)
		c.Kill("n1")
		c.failOverUnsafely("n1")
		_, err := c.manager.FlushBucket(t.Context(), "orders", rebalance.DiscardDocuments())
		require.NoError(t, err)
		require.NoError(t, c.Write(t.Context(), "orders", 30))
		require.NoError(t, c.rebalance(rebalance.Request{}).Err)
	})
}

func TestARemovalWithConsentSavesTheOnlyCopiesOfLostVBuckets(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 2, unreplicated)
		c.failOverUnsafely("n1")
		require.ErrorIs(t, c.manager.RemoveNode(t.Context(), "n1"), rebalance.ErrLossNotAllowed)
		require.NoError(t, c.manager.RemoveNodeWith(t.Context(), "n1", rebalance.Removal{AllowLoss: true}))
		status, err := c.manager.Status(t.Context())
		require.NoError(t, err)
		require.Len(t, status.Saved, 1)
		assert.Positive(t, status.Saved[0].Changes)
	})
}

func TestEphemeralVBucketsOfAnEngineThatHasExitedNeedNoConsent(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		c := openKit(t, 2, rebalance.BucketConfig{Name: "sessions", VBuckets: 4, Kind: rebalance.Ephemeral})
		c.Engine("n1").Kill()
		c.failOverUnsafely("n1")
		require.NoError(t, c.rebalance(rebalance.Request{}).Err)
		require.NoError(t, c.manager.RemoveNode(t.Context(), "n1"))
	})
}
