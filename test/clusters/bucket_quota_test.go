package clusters

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// shortOfMemory makes an embedded node, which always loads everything, report that no
// keys have fitted.
type shortOfMemory struct {
	net.Conn
	on *atomic.Bool
}

func (c shortOfMemory) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.on.Load() {
		copy(b, bytes.Replace(b[:n], []byte("ep_warmup_oom0"), []byte("ep_warmup_oom1"), 1))
		copy(b, bytes.Replace(b[:n], []byte("ep_warmup_key_count"), []byte("ep_warmup_xxx_count"), 1))
	}
	return n, err
}

func TestABucketWhoseKeysDoNotFitInMemoryAdmitsNoClients(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		var short atomic.Bool
		onDisk := func(o *kvnode.Options) { o.Dir, o.DiskNoSync, o.BucketsOnDemand = t.TempDir(), true, true }
		w := clustertest.NewWith(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, onDisk, func(c *rebalance.Config) {
			dial := c.Dial
			c.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := dial(ctx, network, addr)
				if err != nil {
					return nil, err
				}
				return shortOfMemory{conn, &short}, nil
			}
		})
		written := w.Write(20, "")
		restart := func(tooSmall bool) rebalance.NodeStatus {
			actortest.Elapse(time.Second)
			w.Kill("n0")
			short.Store(tooSmall)
			w.StartAgain("n0")
			actortest.Elapse(time.Minute)
			return w.Cluster.NodeStatuses()[0]
		}

		status := restart(true)
		assert.Equal(t, rebalance.NodeDown, status.State)
		assert.Equal(t, rebalance.NodeWarmupOOM, status.Problem)
		assert.Contains(t, status.Reason, "damaged file", "twenty documents don't fill the quota")
		require.ErrorContains(t, w.Janitor().Problem(), "ran out of memory")
		_, err := w.Client("n0").Set(w.Ctx, 0, "key", []byte("value"), 0, 0, 0)
		require.ErrorIs(t, err, mcbp.StatusTemporaryFailure)

		assert.Empty(t, restart(false).Problem)
		w.RequireDocuments(written)
	})
}

func TestAQuotaThatIsTooLowForTheDataGetsAWarning(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4})
		for _, key := range []string{"a", "b", "c"} {
			_, err := w.Client("n0").Set(w.Ctx, 0, key, make([]byte, 1<<20), 0, 0, 0)
			require.NoError(t, err)
		}
		limits := func(quota int64) []string {
			change, err := w.Cluster.EditBucket(w.Ctx, "orders", rebalance.BucketEdit{QuotaBytes: &quota})
			require.NoError(t, err)
			return change.Limits
		}
		assert.Empty(t, limits(100<<20))
		assert.Equal(t, []string{"the quota is too low for n0: its documents take 150% of it, so it refuses writes"}, limits(2<<20))
	})
}
