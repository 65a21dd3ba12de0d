//go:build long

package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// newExpiring returns a cluster in which the documents of vb expire in a minute on the active, and
// never on the replica. The manager knows that.
func newExpiring(t *testing.T) *damaged {
	d := &damaged{}
	d.World = clustertest.NewWith(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 1, Replicas: 1},
		func(*kvnode.Options) {}, func(c *rebalance.Config) {
			c.Store, c.DivergedFolder = memoryStore(t), t.TempDir()
			d.config = *c
		})
	require.NoError(t, d.Set("lost", "{}"))
	limit := func(ttl cluster.Lifetime) {
		_, err := d.Cluster.EditBucket(d.Ctx, "orders",
			rebalance.BucketEdit{MaxTTL: ttl, Confirm: true})
		require.NoError(t, err)
	}
	chain := d.Map()[d.vb]
	limit("1m")
	require.NoError(t, d.choose(chain[0], false)) // rebuilds the replica under the limit
	require.NoError(t, d.result(d.Cluster.GracefulFailover(d.Ctx, chain[:1])))
	require.NoError(t, d.Cluster.AddBack(d.Ctx, chain[0]))
	require.NoError(t, d.rebalance())
	limit("none")
	require.Equal(t, chain[1], d.Map()[d.vb].Active())
	require.Equal(t, chain[0], d.verify().Differences[0].Keep)
	return d
}

func TestEarlyExpiriesOnAnActiveAreReportedAsALoss(t *testing.T) {
	for name, next := range map[string]func(*damaged){
		"nothing":     func(*damaged) {},
		"verify":      func(d *damaged) { d.verify() },
		"keep-copy":   func(d *damaged) { require.NoError(d.T, d.choose(d.Map()[d.vb][1], false)) },
		"failover":    func(d *damaged) { d.FailOver(d.Map()[d.vb][0]) },
		"new manager": (*damaged).replaceManager,
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				d := newExpiring(t)
				actortest.Elapse(62 * time.Second)
				_, err := d.Client(d.Map()[d.vb][0]).Get(d.Ctx, d.vb, "lost")
				require.Error(t, err)
				next(d)
				d.Janitor()
				losses := d.status().Buckets[0].Losses
				require.Len(t, losses, 1)
				assert.Equal(t, []uint16{d.vb}, losses[0].VBuckets)
				assert.Contains(t, losses[0].Reason, "expired")

				_, err = d.Cluster.AcknowledgeLosses(d.Ctx, "orders")
				require.NoError(t, err)
				d.verify()
				d.Janitor()
				assert.Empty(t, d.status().Buckets[0].Losses, "it is reported once")
			})
		})
	}
}

func TestNothingIsLostIfTheRightCopyIsKeptInTime(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newExpiring(t)
		require.NoError(t, d.choose(d.Map()[d.vb][1], false))
		actortest.Elapse(62 * time.Second)
		d.Janitor()
		assert.Empty(t, d.status().Buckets[0].Losses)
		d.RequireDocuments(map[string]string{"lost": "{}"})
	})
}
