package inspect

import (
	"io"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/inspecttest"
)

// meterOf is the meter of a cluster without nodes.
func meterOf(view func() orchestrator.View) *meter {
	return newMeter(func(out chan<- prometheus.Metric) { collectOrchestrator(out, view(), false) })
}

func TestTheStuckGaugeStaysSetUntilSomethingAdvances(t *testing.T) {
	run, over := rebalancer.NewRunState(), false
	m := meterOf(func() orchestrator.View {
		if over {
			return orchestrator.View{}
		}
		return orchestrator.View{Running: &orchestrator.Running{Progress: run.View().Progress}}
	})
	stuck := func() float64 { return inspecttest.MetricValues(t, m)["rebalance_stuck "] }
	assert.Zero(t, stuck())
	run.Show(cluster.Progress{Stuck: &cluster.Stuck{}})
	assert.InDelta(t, 1, stuck(), 0)
	run.ShowTotals(cluster.Progress{MovesDone: 1})
	assert.InDelta(t, 1, stuck(), 0)
	run.Show(cluster.Progress{})
	assert.Zero(t, stuck())
	run.Show(cluster.Progress{Stuck: &cluster.Stuck{}})
	over = true
	assert.Zero(t, stuck())
}

// Held vbuckets are counted by reason, until they are repaired.
func TestMetricsOfTheJanitor(t *testing.T) {
	d := orchestrator.NewSnapshot()
	m := meterOf(d.View)
	d.JanitorEnded(cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{
		Name: "orders",
		Held: map[uint16]error{
			1: &cluster.Conflict{VB: 1}, 2: &cluster.Conflict{VB: 2}, 3: &cluster.UnknownVBucket{VB: 3}, 4: &cluster.WaitingForNodes{VB: 4},
			5: &cluster.OrphanedData{VB: 5}, 6: &cluster.NoData{VB: 6}, 7: io.EOF, 8: &cluster.HistoryNeeded{VB: 8},
		},
		Kept: map[uint16][]string{9: {"n1"}},
	}}})
	found := inspecttest.MetricValues(t, m)
	for reason, n := range map[cluster.HoldKind]float64{
		cluster.HeldConflict: 2, cluster.HeldUnknown: 1, cluster.HeldWaiting: 2,
		cluster.HeldOrphaned: 1, cluster.HeldLost: 1, cluster.HeldOther: 1,
	} {
		assert.InDelta(t, n, found["janitor_held_vbuckets orders,"+string(reason)], 0, reason)
	}
	assert.InDelta(t, 1, found["janitor_kept_vbuckets orders"], 0)
	d.JanitorEnded(cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{Name: "orders"}}})
	found = inspecttest.MetricValues(t, m)
	assert.Zero(t, found["janitor_held_vbuckets orders,conflict"])
	assert.Zero(t, found["janitor_kept_vbuckets orders"])

	before := inspecttest.MetricValues(t, m)
	m.event(cluster.JanitorEnded{Report: cluster.JanitorReport{}})
	m.event(cluster.JanitorEnded{
		Report: cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{Chains: 1, States: 2, Deletions: 3, Streams: 4}}},
	})
	m.event(cluster.JanitorEnded{Report: cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{Errs: []error{io.EOF}}}}})
	m.event(cluster.FailoverEnded{})
	m.event(cluster.FailoverEnded{Report: cluster.FailoverReport{Err: io.EOF}})
	for _, outcome := range []string{"stopped", "aborted", "failed"} {
		err := map[string]error{"stopped": cluster.ErrStopped, "aborted": cluster.ErrMoveAborted, "failed": io.EOF}[outcome]
		m.event(cluster.MoveEnded{Err: &cluster.MoveError{Err: err}})
		assert.InDelta(t, 1, inspecttest.MetricValues(t, m)["rebalance_moves_total "+outcome], 0)
	}
	after := inspecttest.MetricValues(t, m)
	for name, n := range map[string]float64{
		"janitor_runs_total clean": 1, "janitor_runs_total repaired": 1, "janitor_runs_total problem": 1, "janitor_fixes_total chain": 1,
		"janitor_fixes_total state": 2, "janitor_fixes_total deletion": 3, "janitor_fixes_total stream": 4,
		"failover_total complete": 1, "failover_total incomplete": 1,
	} {
		assert.InDelta(t, n, after[name]-before[name], 0, name)
	}
	registry := prometheus.NewPedanticRegistry()
	require.NoError(t, registry.Register(m))
	problems, err := testutil.GatherAndLint(registry)
	require.NoError(t, err)
	assert.Empty(t, problems)
}

func TestAMapIsSummarised(t *testing.T) {
	doc := store.BucketDoc{Epoch: 7, Replicas: 1, Map: vbmap.Map{{"n0", "n1"}, {"", "n1"}, {"n0", ""}, {"", ""}}}
	assert.Equal(t, cluster.MapSummary{
		Epoch: 7, Nodes: map[string]cluster.CopyCount{"n0": {Active: 2}, "n1": {Replica: 2}}, Lost: 2, Short: 2,
	}, summarise(doc))
}
