package clusters

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// waitForNode returns when a node is in a state.
func waitForNode(w *clustertest.World, events <-chan rebalance.Event, node string, state rebalance.NodeState) rebalance.NodeStatus {
	w.T.Helper()
	for {
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(w.T, err)
		for _, nodeStatus := range status.Nodes {
			if nodeStatus.Node == node && nodeStatus.State == state {
				return nodeStatus
			}
		}
		select {
		case <-events:
		case <-w.Ctx.Done():
			require.FailNow(w.T, "the node did not change", "%+v", status.Nodes)
		}
	}
}

func TestStatusReportsWhetherNodesAreUp(t *testing.T) {
	long.Only(t)
	registry := prometheus.NewRegistry()
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "b", VBuckets: 4}, func(c *rebalance.Config) { c.Metrics = registry })
	events := w.Cluster.Events().Subscribe(1000)
	defer events.Close()
	up := waitForNode(w, events.C(), "n1", rebalance.NodeUp)
	assert.NotEmpty(t, up.Version)
	assert.Empty(t, up.Reason)

	require.NoError(t, w.Nodes["n1"].Close())
	down := waitForNode(w, events.C(), "n1", rebalance.NodeDown)
	assert.Equal(t, rebalance.NodeRefused, down.Problem)
	assert.Contains(t, down.Reason, w.Nodes["n1"].Addr())
	waitForNode(w, events.C(), "n0", rebalance.NodeUp)
	assert.NoError(t, testutil.GatherAndCompare(registry, strings.NewReader(`
# HELP shearpin_node_problem The node's problem, whether it is up or down; missing if it has none.
# TYPE shearpin_node_problem gauge
shearpin_node_problem{node="n1",problem="refused"} 1
# HELP shearpin_node_up Whether the node is up. It is missing until the manager knows.
# TYPE shearpin_node_up gauge
shearpin_node_up{node="n0"} 1
shearpin_node_up{node="n1"} 0
`), "shearpin_node_up", "shearpin_node_problem"))
}

func TestStatusReportsMovesThatRebalanceWouldMake(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 3, 2, rebalance.BucketConfig{Name: "b", VBuckets: 16, Replicas: 1})
	toMove := func() int {
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		require.False(t, status.Buckets[0].Map.Planning)
		return status.Buckets[0].Map.Moving
	}
	assert.Zero(t, toMove())
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	plan, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	require.NotEmpty(t, plan.Buckets[0].Moves)
	assert.Equal(t, len(plan.Buckets[0].Moves), toMove())

	move := func(r rebalance.Request) {
		run, err := w.Cluster.Rebalance(w.Ctx, r)
		require.NoError(t, err)
		_, err = run.Wait(w.Ctx)
		require.NoError(t, err)
	}
	move(rebalance.Request{})
	assert.Zero(t, toMove())
	move(rebalance.Request{Keep: []string{"n0", "n1"}})
	assert.NotZero(t, toMove(), "n2 is still a member")
	require.NoError(t, w.Cluster.RemoveNode(w.Ctx, "n2"))
	assert.Zero(t, toMove())
}

// requireVBucketCounts requires that the status and the metrics have these counts of vbuckets, and
// no other problems.
func requireVBucketCounts(w *clustertest.World, registry *prometheus.Registry, want map[string]int) {
	w.T.Helper()
	families, err := registry.Gather()
	require.NoError(w.T, err)
	got := map[string]int{}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			if n := int(metric.GetGauge().GetValue()); family.GetName() == "shearpin_bucket_vbuckets" && n > 0 {
				got[metric.GetLabel()[1].GetValue()] = n
			}
		}
	}
	require.Equal(w.T, want, got)
	status, err := w.Cluster.Status(w.Ctx)
	require.NoError(w.T, err)
	summary := status.Buckets[0].Map
	require.Equal(w.T, []int{want["not_durable"], want["too_few_replicas"], want["out_of_sync"]}, []int{
		summary.NotDurable, summary.Short, summary.OutOfSync,
	})
}

// Each of four nodes has four actives and four replicas.
func TestALostMachineIsReportedUntilItsReplicasAreRebuilt(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a, registry := clustertest.Agents{}, prometheus.NewRegistry()
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
		w := clustertest.New(t, 4, 4, bucket, a.OnMembers(t), func(c *rebalance.Config) { c.Metrics = registry })
		w.RequireDocuments(w.Write(100, ""))
		requireVBucketCounts(w, registry, map[string]int{})

		w.Kill("n0")
		require.NoError(t, a["n0"].Close(w.Ctx))
		actortest.Elapse(10 * time.Second)
		requireVBucketCounts(w, registry, map[string]int{"no_active": 4, "not_durable": 4})
		status, err := w.Cluster.Status(w.Ctx)
		require.NoError(t, err)
		require.Len(t, status.Advice, 1)
		assert.Equal(t, "shearpin failover n0", status.Advice[0].Command)

		assert.Equal(t, 8, w.FailOver("n0").Buckets[0].NotDurable)
		requireVBucketCounts(w, registry, map[string]int{"not_durable": 8, "too_few_replicas": 8})
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		requireVBucketCounts(w, registry, map[string]int{})
	})
}

// The janitor's interval is an hour here. Once it has seen the link hang, it keeps polling until
// the replicas are in sync.
func TestAHangingLinkIsReportedUntilItsReplicasHaveCaughtUp(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a, registry := clustertest.Agents{}, prometheus.NewRegistry()
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
		w := clustertest.New(t, 2, 2, bucket, a.OnMembers(t), func(c *rebalance.Config) { c.Metrics = registry })
		w.RequireDocuments(w.Write(100, "first "))
		clustertest.Network(t).Stall("agent-n1", w.Nodes["n0"].Addr(), true)
		written := w.Write(100, "second ")
		actortest.Elapse(5 * time.Second)
		w.Janitor()
		requireVBucketCounts(w, registry, map[string]int{"out_of_sync": 8})

		clustertest.Network(t).Stall("agent-n1", w.Nodes["n0"].Addr(), false)
		actortest.Elapse(10 * time.Second)
		requireVBucketCounts(w, registry, map[string]int{})
		w.RequireDocuments(written)
	})
}

// The replica on n1 forgets three durable writes, and gets them again in a backfill. It is then in
// sync, but confirms nothing yet.
func TestAClusterIsNotHealthyWhileDurableWritesWaitForABackfillToReachTheDisk(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a, registry := clustertest.Agents{}, prometheus.NewRegistry()
		backfilling := func(o *kvnode.Options) { clustertest.LikeRealEngines(t)(o); o.CheckpointItems = 2 }
		w := clustertest.NewWith(t, 2, 2, clustertest.Orders, backfilling,
			a.OnMembers(t), func(c *rebalance.Config) { c.Metrics = registry })
		w.RequireDocuments(w.Write(16, ""))
		vb := uint16(slices.IndexFunc(w.Map(), func(c vbmap.Chain) bool { return c.Active() == "n0" }))
		write := func(key string) error {
			ctx, cancel := context.WithTimeout(w.Ctx, time.Second)
			defer cancel()
			_, err := w.Client("n0").SetDurably(ctx, vb, key, nil, 0, 0, 0)
			return err
		}
		unmet := func() []rebalance.Unmet {
			unmet, err := w.Cluster.Unmet(w.Ctx, rebalance.Healthy)
			require.NoError(t, err)
			return unmet
		}
		actortest.Elapse(5 * time.Second)
		w.Nodes["n1"].SetDiskRate(kvnode.DiskStalled)
		require.NoError(t, errors.Join(write("a"), write("b"), write("c")))
		w.Kill("n1")
		w.Nodes["n1"].SetDiskRate(0)
		clustertest.Network(t).Stall("agent-n1", w.Nodes["n0"].Addr(), true)
		w.StartAgain("n1")
		actortest.Elapse(3 * time.Second)
		w.Nodes["n1"].SetDiskRate(kvnode.DiskStalled)
		clustertest.Network(t).Stall("agent-n1", w.Nodes["n0"].Addr(), false)
		actortest.Elapse(6 * time.Second)

		require.Len(t, unmet(), 1)
		assert.Equal(t, "orders: 1 vbucket cannot accept durable writes until n1 has written its replicas to disk", unmet()[0].Reason)
		requireVBucketCounts(w, registry, map[string]int{"awaiting_disk": 1})
		require.ErrorIs(t, write("d"), context.DeadlineExceeded)

		w.Nodes["n1"].SetDiskRate(0)
		actortest.Elapse(3 * time.Second)
		assert.Empty(t, unmet())
		assert.NoError(t, write("e"))
	})
}

// After the restart of n0, n1 can't connect to it. Later runs of the janitor would have to wait for
// this one.
func TestTheJanitorReportsAHangingLinkWithoutWaitingForIt(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		a, registry := clustertest.Agents{}, prometheus.NewRegistry()
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
		w := clustertest.NewWith(t, 3, 3, bucket, clustertest.LikeRealEngines(t),
			a.OnMembers(t), func(c *rebalance.Config) { c.Metrics = registry })
		written := w.Write(100, "")
		w.RequireDocuments(written)
		events := w.Cluster.Events().Subscribe(1000)
		defer events.Close()

		clustertest.Network(t).Stall("agent-n1", w.Nodes["n0"].Addr(), true)
		w.Restart("n0")
		var report rebalance.JanitorReport
		for !errors.As(report.Problem(), new(*dcp.NotConnectedError)) {
			select {
			case event := <-events.C():
				if ended, ok := event.(rebalance.JanitorEnded); ok {
					report = ended.Report
				}
			case <-w.Ctx.Done():
				t.Fatal("no run of the janitor has named the link")
			}
		}
		assert.ErrorContains(t, report.Problem(), "replication n0→n1/0: not connected")
		assert.Less(t, report.Ended.Sub(report.Started), 5*time.Second)

		report, err := w.Cluster.Janitor(w.Ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Problem(), "replication n0→n1/0: not connected")
		assert.Less(t, report.Ended.Sub(report.Started), 15*time.Second, "a command waits for the next attempt to connect, but no longer")

		clustertest.Network(t).Stall("agent-n1", w.Nodes["n0"].Addr(), false)
		actortest.Elapse(10 * time.Second)
		requireVBucketCounts(w, registry, map[string]int{})
		w.RequireDocuments(written)
	})
}
