package clusters

import (
	"bytes"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/support/clustertest"
	"github.com/shearpin/shearpin/test/support/inspecttest"
)

// damaged is a cluster with four vbuckets, in which the replicas of vb lack the document "lost".
type damaged struct {
	*clustertest.World
	config  rebalance.Config
	faults  *fault.Script
	vb      uint16
	written map[string]string
}

func newDamaged(t *testing.T, replicas int, configure clustertest.Option) *damaged {
	t.Helper()
	d := &damaged{faults: fault.NewScript(1)}
	d.World = clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: replicas},
		func(o *kvnode.Options) { o.Faults = d.faults }, func(c *rebalance.Config) {
			c.Store = memoryStore(t)
			configure(c)
			d.config = *c
		})
	_, err := d.faults.Add(fault.Rule{
		Match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
			Where: func(f mcbp.Frame) bool { return bytes.HasSuffix(f.Key(), []byte("lost")) },
		}, Times: replicas, Do: fault.Drop{},
	})
	require.NoError(t, err)
	require.NoError(t, d.Set("lost", "x"))
	d.vb = d.VB("lost")
	d.written = d.Write(40, "later ") // these writes hide the gap
	return d
}

func (d *damaged) comparison() *cluster.Comparison {
	status, err := d.Cluster.Status(d.Ctx)
	require.NoError(d.T, err)
	return status.Buckets[0].Comparison
}

func (d *damaged) replaceManager() {
	require.NoError(d.T, d.Cluster.Close(d.Ctx))
	d.Cluster = clustertest.Open(d.T, d.config)
}

func TestTheBackgroundComparisonSurvivesManagersAndRepairsNothing(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d := newDamaged(t, 1, func(c *rebalance.Config) {
			c.VerifyInterval = 20 * time.Second
			c.Metrics = registry
		})
		for range 4 { // no manager lasts for a whole pass
			actortest.Elapse(10 * time.Second)
			d.replaceManager()
		}
		chain, found := d.Map()[d.vb], d.comparison()
		want := []cluster.DifferingCopies{{VB: d.vb, Nodes: chain, Kind: cluster.DiffersDocuments, Documents: 1}}
		assert.Equal(t, want, found.Differences)
		require.NotZero(t, found.Completed)
		metrics := inspecttest.MetricValues(t, registry)
		assert.InDelta(t, 1, metrics["verify_differing_vbuckets orders,"+chain[1]], 0)
		assert.InDelta(t, found.Completed.Unix(), metrics["verify_completed_timestamp_seconds orders"], 0)

		require.NoError(t, d.Set("lost", "again"))
		require.Eventually(t, func() bool { return d.comparison().Differences == nil }, 15*time.Second, time.Second)

		_, err := d.Cluster.DeleteBucket(d.Ctx, "orders", rebalance.DiscardDocuments())
		require.NoError(t, err)
		actortest.Elapse(6 * time.Second)
		left, err := d.config.Store.List(d.Ctx, "scrub/")
		require.NoError(t, err)
		assert.Empty(t, left)
	})
}

func TestTheBackgroundComparisonMakesWayAndBlocksNoFailover(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, func(*rebalance.Config) {})
		assert.Nil(t, d.comparison(), "it is off by default")
		_, err := d.Cluster.StartMaintenance(d.Ctx, time.Hour, "")
		require.NoError(t, err)
		d.config.VerifyInterval = 2 * time.Second
		_, err = d.Cluster.Reconfigure(d.Ctx, d.config)
		require.NoError(t, err)
		actortest.Elapse(10 * time.Second)
		assert.Equal(t, &cluster.Comparison{Overdue: true, Problem: "a maintenance window is open"}, d.comparison())

		require.NoError(t, d.Cluster.EndMaintenance(d.Ctx))
		require.Eventually(t, func() bool { return !d.comparison().Overdue }, 10*time.Second, time.Second)
		require.Len(t, d.comparison().Differences, 1)
		active := d.Map()[d.vb].Active()
		d.FailOver(active)
		require.Len(t, d.comparison().Differences, 1)
		assert.Equal(t, active, d.comparison().Differences[0].Outside)
	})
}

func TestARaisedLimitStartsAComparisonAtOnce(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newDamaged(t, 1, func(c *rebalance.Config) { c.VerifyInterval = 7 * 24 * time.Hour })
		limit := func(ttl cluster.Lifetime) {
			_, err := d.Cluster.EditBucket(d.Ctx, "orders",
				rebalance.BucketEdit{MaxTTL: ttl, Confirm: true})
			require.NoError(t, err)
		}
		revision := func() uint64 {
			actortest.Elapse(10 * time.Second)
			_, revision, err := d.config.Store.Get(d.Ctx, "scrub/orders")
			require.NoError(t, err)
			return revision
		}
		limit("1h")
		first := revision()
		assert.Equal(t, first, revision(), "nothing is written between two turns")
		assert.Empty(t, d.comparison().Differences)
		limit("none")
		require.Eventually(t, func() bool { return len(d.comparison().Differences) == 1 }, 30*time.Second, time.Second)
	})
}
