//go:build long

package buckets

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A replica limits each expiry to the maximum TTL by its own clock. So it shortens the lives of the
// documents that it receives while its clock is behind.
func TestCopiesFromATimeWithASlowClockExpireNothingEarly(t *testing.T) {
	for name, test := range map[string]struct {
		meanwhile, afterwards func(*damaged)
	}{
		"the node stays": {
			meanwhile: func(*damaged) {},
			afterwards: func(d *damaged) {
				require.ErrorIs(d.T, d.rebalance(), rebalance.ErrCopiesInDoubt)
				actortest.Elapse(time.Minute)
				for _, copies := range d.comparison().Differences {
					require.NotEqual(d.T, "n1", copies.Keep)
					d.vb = copies.VB
					require.NoError(d.T, d.choose(copies.Keep, false))
				}
			},
		},
		"the node is failed over": {
			meanwhile:  func(d *damaged) { require.NoError(d.T, d.result(d.Cluster.GracefulFailover(d.Ctx, []string{"n1"}))) },
			afterwards: func(d *damaged) { require.NoError(d.T, d.Cluster.AddBack(d.Ctx, "n1")) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				var lag atomic.Int64
				bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1, MaxTTL: "1h"}
				d := &damaged{World: clustertest.NewWith(t, 3, 3, bucket, func(o *kvnode.Options) {
					if o.Name == "n1" {
						o.Now = func() time.Time { return time.Now().Add(-time.Duration(lag.Load())) }
					}
				}, func(c *rebalance.Config) { c.Store, c.DivergedFolder = memoryStore(t), t.TempDir() })}
				lag.Store(int64(2 * time.Hour))
				actortest.Elapse(time.Minute)
				require.Zero(t, d.ActivesOn("n1"))
				written := d.Write(100, "order ")
				actortest.Elapse(time.Second)
				test.meanwhile(d)

				lag.Store(0)
				actortest.Elapse(12 * time.Second)
				test.afterwards(d)
				require.NoError(t, d.rebalance())
				assert.Positive(t, d.ActivesOn("n1"))
				d.RequireDocuments(written)
			})
		})
	}
}
