package interop

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// In these rows of BenchmarkCosts, three nodes take 1,000 plain writes a second, on disks that need
// 5 ms for a sync.

const (
	busyDocuments = 20_000
	busyValueSize = 500
	busyRate      = 1000
)

// busyReboot measures a handover, and the time from the engine's restart until the cluster has
// settled.
func (t *measurement) busyReboot(buckets, replicas int) map[string]float64 {
	defer t.startBusy(buckets, replicas)()
	costs := map[string]float64{}
	t.measureSwaps(costs, "handover", func() { t.run("engine", "--config", "cluster/n1/agent.yaml", "--hand-over", "--timeout", "10m") })
	t.engines[1].terminate()
	realtime.Observe(5 * time.Second)
	t.engines[1].start()
	t.measureSwaps(costs, "return", func() { t.run("wait", "--settled", "--timeout", "10m", "--control", t.path("c.sock")) })
	return costs
}

// busyGrowth measures a rebalance to four nodes with two replicas, and a graceful failover of the
// new node.
func (t *measurement) busyGrowth() map[string]float64 {
	defer t.startBusy(1, 2)()
	t.addFourthNode()
	t.must("wait", "--healthy")
	costs := map[string]float64{}
	t.measureSwaps(costs, "rebalance", func() { t.run("rebalance", "--control", t.path("c.sock")) })
	t.measureSwaps(costs, "graceful", func() { t.must("failover", "--graceful", "n3") })
	require.Equal(t.t, rebalance.Complete, t.lastReport().Outcome)
	return costs
}

// startBusy starts a cluster whose buckets share the writes.
func (t *measurement) startBusy(buckets, replicas int) (stop func()) {
	require.Equal(t.t, 4, *costsNodes, "-costs.nodes")
	t.setSlowness(slowness{diskRate: unlimited})
	t.startCluster(*costsVBuckets, `- {name: "n3"`, "#", "replicas: 1", fmt.Sprint("replicas: ", replicas))
	names := []string{"orders"}
	for i := 1; i < buckets; i++ {
		names = append(names, fmt.Sprint("more-", i))
		t.must("buckets", "create", names[i], "--vbuckets", strconv.Itoa(*costsVBuckets), "--replicas", strconv.Itoa(replicas))
	}
	for _, name := range names {
		data := t.documentsOf(name)
		t.writeDocuments(data, busyDocuments, busyValueSize)
		data.Close()
	}
	t.must("wait", "--settled")
	t.setSlowness(slowness{sync: 5 * time.Millisecond})

	ctx, cancel := context.WithCancel(t.t.Context())
	var writers sync.WaitGroup
	for _, name := range names {
		writers.Go(func() { t.writeSteadily(ctx, name, busyRate/buckets) })
	}
	realtime.Observe(7 * time.Second) // the flushers fall behind
	return func() {
		cancel()
		writers.Wait()
	}
}

// writeSteadily overwrites random documents until ctx ends. No batch waits for the one before, so a
// pause doesn't lower the rate.
func (t *measurement) writeSteadily(ctx context.Context, bucket string, perSecond int) {
	const batchSize = 50
	data := t.documentsOf(bucket)
	defer data.Close()
	var batches sync.WaitGroup
	defer batches.Wait()
	value := make([]byte, busyValueSize)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value) // it never fails
	ticks := time.NewTicker(batchSize * time.Second / time.Duration(perSecond))
	defer ticks.Stop()
	for ; ctx.Err() == nil; <-ticks.C {
		batch := make([]mcbp.Packet, batchSize)
		for i := range batch {
			key := fmt.Append(nil, "document-", rand.IntN(busyDocuments))
			batch[i] = mcbp.Packet{Opcode: mcbp.OpSet, Extras: make([]byte, 8), Key: key, Value: value}
		}
		batches.Go(func() {
			if _, err := data.Batch(ctx, batch); ctx.Err() == nil {
				assert.NoError(t.t, err)
			}
		})
	}
}
