package rebalance_test

import (
	"errors"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// requireCondition requires that the status and the metrics have these counts of vbuckets, and no other problems.
func (w *world) requireCondition(registry *prometheus.Registry, want map[string]int) {
	w.t.Helper()
	families, err := registry.Gather()
	require.NoError(w.t, err)
	got := map[string]int{}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			if n := int(metric.GetGauge().GetValue()); family.GetName() == "shearpin_bucket_vbuckets" && n > 0 {
				got[metric.GetLabel()[1].GetValue()] = n
			}
		}
	}
	require.Equal(w.t, want, got)
	status, err := w.cluster.Status(w.ctx)
	require.NoError(w.t, err)
	is := status.Buckets[0].Map
	require.Equal(w.t, []int{want["not_durable"], want["too_few_replicas"], want["out_of_sync"]}, []int{is.NotDurable, is.Short, is.OutOfSync})
}

// Each of four nodes has four actives and four replicas.
func TestALostMachineShowsUntilItsReplicasAreRebuilt(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		a, registry := agents{}, prometheus.NewRegistry()
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
		w := newWorld(t, 4, 4, bucket, noFault, a.beside(t), func(c *rebalance.Config) { c.Metrics = registry })
		w.requireAll(w.write(100, ""))
		w.requireCondition(registry, map[string]int{})

		w.killed("n0")
		require.NoError(t, a["n0"].Close(w.ctx))
		actortest.Elapse(10 * time.Second)
		w.requireCondition(registry, map[string]int{"no_active": 4, "not_durable": 4})
		status, err := w.cluster.Status(w.ctx)
		require.NoError(t, err)
		require.Len(t, status.Advice, 1)
		assert.Equal(t, "shearpin failover n0", status.Advice[0].Command)

		assert.Equal(t, 8, w.failOver("n0").Buckets[0].NotDurable)
		w.requireCondition(registry, map[string]int{"not_durable": 8, "too_few_replicas": 8})
		require.NoError(t, w.rebalance(rebalance.Request{}).Err)
		w.requireCondition(registry, map[string]int{})
	})
}

// The janitor's interval is an hour here. Once it has seen the link hang, it keeps looking until the replicas are in sync.
func TestAHangingLinkShowsUntilItsReplicasHaveCaughtUp(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		a, registry := agents{}, prometheus.NewRegistry()
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
		w := newWorld(t, 2, 2, bucket, noFault, a.beside(t), func(c *rebalance.Config) { c.Metrics = registry })
		w.requireAll(w.write(100, "first "))
		networkOf(t).Stall("agent-n1", w.nodes["n0"].Addr(), true)
		written := w.write(100, "second ")
		actortest.Elapse(5 * time.Second)
		w.janitor()
		w.requireCondition(registry, map[string]int{"out_of_sync": 8})

		networkOf(t).Stall("agent-n1", w.nodes["n0"].Addr(), false)
		actortest.Elapse(10 * time.Second)
		w.requireCondition(registry, map[string]int{})
		w.requireAll(written)
	})
}

// After the restart of n0, n1 can't connect to it. Later runs of the janitor would have to wait for this one.
func TestTheJanitorLeavesAHangingLinkToTheBackground(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		a, registry := agents{}, prometheus.NewRegistry()
		bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}
		w := newWorldOf(t, 3, 3, bucket, noFault, likeEngines(t), a.beside(t), func(c *rebalance.Config) { c.Metrics = registry })
		written := w.write(100, "")
		w.requireAll(written)
		events := w.cluster.Events().Subscribe(1000)
		defer events.Close()

		networkOf(t).Stall("agent-n1", w.nodes["n0"].Addr(), true)
		w.restart("n0")
		var report rebalance.JanitorReport
		for !errors.As(report.Problem(), new(*dcp.NotConnectedError)) {
			select {
			case event := <-events.C():
				if ended, ok := event.(rebalance.JanitorEnded); ok {
					report = ended.Report
				}
			case <-w.ctx.Done():
				t.Fatal("no run of the janitor has named the link")
			}
		}
		assert.ErrorContains(t, report.Problem(), "replication n0→n1/0: not connected")
		assert.Less(t, report.Ended.Sub(report.Started), 5*time.Second)

		report, err := w.cluster.Janitor(w.ctx)
		require.NoError(t, err)
		assert.ErrorContains(t, report.Problem(), "replication n0→n1/0: not connected")
		assert.Less(t, report.Ended.Sub(report.Started), 15*time.Second, "a command waits for the next attempt to connect, but no longer")

		networkOf(t).Stall("agent-n1", w.nodes["n0"].Addr(), false)
		actortest.Elapse(10 * time.Second)
		w.requireCondition(registry, map[string]int{})
		w.requireAll(written)
	})
}
