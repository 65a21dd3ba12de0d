package interop

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// startFilled starts a cluster whose buckets have four documents for each vbucket.
func (t *measurement) startFilled(buckets int) (documents int) {
	documents = 4 * *costsVBuckets
	for _, name := range t.startBuckets(buckets) {
		data := t.documentsOf(name)
		t.writeDocuments(data, documents, 256)
		data.Close()
	}
	t.awaitQuiet(t.engines)
	return documents
}

// graceful measures a graceful failover.
func (t *measurement) graceful(buckets int) map[string]float64 {
	t.startFilled(buckets)
	costs := map[string]float64{}
	t.measureSwaps(costs, "graceful", func() { t.must("failover", "--graceful", "n3") })
	return costs
}

// gracefulAndBack also measures the return of the node.
func (t *measurement) gracefulAndBack() map[string]float64 {
	costs := t.graceful(1)
	t.must("add-back", "n3")
	t.measureSwaps(costs, "return", func() { t.must("rebalance") })
	return costs
}

// handover measures how long a clean stop is delayed.
func (t *measurement) handover(buckets int) map[string]float64 {
	t.startFilled(buckets)
	t.must("auto-failover", "on", "--add-back-after", "1m", "--hand-over")
	costs := map[string]float64{}
	t.measureSwaps(costs, "handover", func() { t.run("engine", "--config", "cluster/n3/agent.yaml", "--hand-over", "--timeout", "2m") })
	require.Equal(t.t, rebalance.Complete, t.lastReport().Outcome)
	require.Len(t.t, t.lastReport().Buckets, buckets)
	return costs
}

// gracefulUnderLoad returns the latencies of an SDK during a graceful failover.
func (t *measurement) gracefulUnderLoad() map[string]float64 {
	return t.underLoad(t.startFilled(1), func() { t.must("failover", "--graceful", "n3") })
}

// measureSwaps adds the costs of work, which runs one rebalance. A pause lasts from the start of a
// vbucket's takeover until its new chain is stored.
func (t *measurement) measureSwaps(costs map[string]float64, name string, work func()) {
	used := t.cpuOf(name, t.engines, func() {
		began := time.Now()
		work()
		costs[name+"-s"] = time.Since(began).Seconds()
	})
	for kind, seconds := range used {
		costs[name+"-"+kind+"-cpu-s"] = seconds
	}
	report := t.lastReport()
	text, err := json.Marshal(report)
	require.NoError(t.t, err)
	t.keep(name+".json", string(text))
	var pauses []float64
	for _, bucket := range report.Buckets {
		for _, move := range bucket.VBuckets {
			steps := map[rebalance.Step]float64{}
			for _, step := range move.Steps {
				steps[step.Step] = 1000 * float64(step.Took)
			}
			if takeover, found := steps[rebalance.StepTakeover]; found {
				pauses = append(pauses, takeover+steps[rebalance.StepActivate]+steps[rebalance.StepCommit])
			}
		}
	}
	require.NotEmpty(t.t, pauses)
	slices.Sort(pauses)
	costs[name+"-median-pause-ms"] = pauses[len(pauses)/2]
	costs[name+"-p99-pause-ms"] = pauses[len(pauses)*99/100]
	costs[name+"-longest-pause-ms"] = pauses[len(pauses)-1]
}
