package interop

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// These rows of BenchmarkCosts have slow disks or links of their own, regardless of the flags.

// unlimited is a rate that slows nothing down, but that can be lowered later.
const unlimited = math.MaxInt64

// restart returns how long a crashed engine needs until all its actives take writes, without a
// delay and over links of 50 ms. The difference gives the number of round trips in a row.
func (t *measurement) restart() map[string]float64 {
	const delay = 50 * time.Millisecond
	t.setSlowness(slowness{linkRate: unlimited})
	t.startBuckets(1)
	at := t.admin(0)
	data := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
	defer data.Close()
	for i := range 2 * *costsVBuckets { // unlike a batch, Set retries while the new bucket's map is being published
		_, err := data.Set(t.t.Context(), fmt.Sprint("document-", i), kv.Item{Value: []byte("value")})
		require.NoError(t.t, err)
	}
	near := t.crashAndWrite(1)
	t.must("wait", "--healthy")
	t.setSlowness(slowness{delay: delay})
	far := t.crashAndWrite(2)
	return map[string]float64{"0ms-s": near, "50ms-s": far, "round-trips": (far - near) / delay.Seconds()}
}

// crashAndWrite returns the seconds from an engine's restart until each of its actives has taken a
// write. Clients have no delay.
func (t *measurement) crashAndWrite(node int) float64 {
	ctx, victim := t.t.Context(), t.engines[node]
	m, err := t.api.Map(ctx, "orders")
	require.NoError(t.t, err)
	t.awaitQuiet(t.engines)
	victim.kill()
	began := time.Now()
	victim.start()
	var client *kv.Client
	t.eventually("the engine listens", func() (err error) { client, err = kv.Connect(ctx, t.admin(node), ""); return err })
	defer client.Close()
	t.eventually("the engine has the bucket", func() error { return client.SelectBucket(ctx, "orders") })
	for vb, chain := range m {
		if chain.Active() == victim.name {
			t.eventually("the engine takes writes", func() error {
				_, err := client.Set(ctx, uint16(vb), "probe", nil, 0, 0, 0)
				return err
			})
		}
	}
	return time.Since(began).Seconds()
}

// share returns the percentage of the busiest disk or link that a swap rebalance uses, and then a
// rebuild. slow has a rate for either disks or links. Only the documents' values count, not what
// protocols and file formats add.
func (t *measurement) share(slow slowness) map[string]float64 {
	const vbuckets, documentsEach, size = 64, 64, 16_000
	loading := slowness{linkRate: unlimited}
	if slow.diskRate > 0 {
		loading.diskRate = unlimited
	}
	t.setSlowness(loading)
	t.prepareSwap(vbuckets, vbuckets*documentsEach, size)
	t.setSlowness(slow)

	costs := map[string]float64{}
	add := func(name string, report *rebalance.Report) {
		bytes := map[string]float64{}
		for _, move := range report.Buckets[0].VBuckets {
			for _, built := range move.Copies {
				switch {
				case move.Before.Contains(built.Node):
				case slow.diskRate > 0:
					bytes[built.Node] += documentsEach * size
				default: // a replication passes through the port of its source
					bytes[move.Before.Active()] += documentsEach * size
				}
			}
		}
		require.NotEmpty(t.t, bytes, "the %s has built no copy", name)
		costs[name+"-s"] = float64(report.Took)
		costs[name+"-%"] = 100 * slices.Max(slices.Collect(maps.Values(bytes))) /
			float64(cmp.Or(slow.diskRate, slow.linkRate)) / float64(report.Took)
	}
	report, _ := t.swap()
	add("rebalance", report)

	t.must("wait", "--healthy")
	t.must("auto-failover", "on", "--after", "2s", "--rebuild-after", "1s")
	t.engines[3].kill()
	t.awaitRebuild("orders", t.engines[3].name, time.Now().Add(killTimeout))
	t.must("wait", "--idle")
	add("rebuild", t.lastReport())
	return costs
}
