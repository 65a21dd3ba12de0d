package interop

import (
	"errors"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/support/realtime"
)

// comparison returns the CPU time of one pass of the background comparison, beyond that of an idle
// cluster. The vbuckets are as large as in a bucket with ten million documents of 1 KiB.
func (t *measurement) comparison() map[string]float64 {
	const vbuckets, documents = 16, 16 * 10_000
	t.prepareSwap(vbuckets, documents, 1024)
	began := time.Now()
	busy := t.cpuOf("comparison", t.engines, func() {
		t.edit(t.path("cluster/n0/cluster.yaml"), "verify_interval: 168h", "verify_interval: 24s")
		t.must("reload")
		t.eventually("the pass is complete", func() error {
			realtime.Observe(time.Second)
			status, err := t.api.Status(t.t.Context())
			require.NoError(t.t, err)
			require.Empty(t.t, status.Buckets[0].Comparison.Differences)
			if status.Buckets[0].Comparison.Completed.IsZero() {
				return errors.New("not yet")
			}
			return nil
		})
		t.edit(t.path("cluster/n0/cluster.yaml"), "verify_interval: 24s", "verify_interval: 168h")
		t.must("reload")
	})
	idle := t.cpuOf("idle", t.engines, func() { realtime.Observe(time.Since(began)) })
	costs := map[string]float64{}
	for kind, seconds := range busy {
		costs[kind+"-cpu-s/million"] = (seconds - idle[kind]) * 1e6 / documents
	}
	return costs
}
