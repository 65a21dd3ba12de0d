package interop

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// These rows of BenchmarkCosts measure a cluster in which nothing moves.

var (
	costsBuckets = flag.Int("costs.buckets", 10, "the buckets in the row watching")
	costsWindow  = flag.Duration("costs.window", time.Minute, "how long the row watching measures each figure; some checks only run once a minute")
)

// startBuckets starts a healthy cluster without automatic failover, and returns the names of its buckets.
func (t *turn) startBuckets(count int) []string {
	names := []string{"orders"}
	t.startCluster(*costsVBuckets, "auto_failover:", "#")
	for i := 1; i < count; i++ {
		names = append(names, fmt.Sprint("more-", i))
		t.must("buckets", "create", names[i], "--vbuckets", strconv.Itoa(*costsVBuckets))
	}
	t.must("wait", "--healthy")
	return names
}

// watching returns the percentage of a core that each kind of process uses: without clients, with 100 writes per second to one bucket, and with
// managers and agents frozen. "watching" is all CPU time beyond that of the unwatched engines.
func (t *turn) watching() map[string]float64 {
	t.startBuckets(*costsBuckets)
	t.must("auto-failover", "on")
	t.awaitQuiet(t.engines)
	costs := map[string]float64{}
	measure := func(name string, tick func(i int)) {
		for kind, seconds := range t.cpuOf(name, t.engines, func() {
			ticks := time.NewTicker(10 * time.Millisecond)
			defer ticks.Stop()
			for i, began := 0, time.Now(); time.Since(began) < *costsWindow; i++ {
				tick(i)
				<-ticks.C
			}
		}) {
			if seconds > 0 {
				costs[name+"-"+kind+"-%"] = 100 * seconds / costsWindow.Seconds()
			}
		}
	}
	measure("idle", func(int) {})

	at := t.admin(0)
	data := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
	defer data.Close()
	measure("writes", func(i int) {
		_, err := data.Set(t.t.Context(), fmt.Sprint("document-", i), kv.Item{Value: []byte("value")})
		require.NoError(t.t, err)
	})

	for _, p := range slices.Concat(t.managers, t.agents) {
		p.signal("STOP")
	}
	t.awaitQuiet(t.engines)
	measure("unwatched", func(int) {})
	costs["watching-%"] = costs["idle-own-%"] + costs["idle-engines-%"] - costs["unwatched-engines-%"]
	return costs
}
