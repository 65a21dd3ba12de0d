package kvclient_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
)

// withSlowWrites runs a test on a healthy bucket whose durable writes are slowed down by a rule.
func withSlowWrites(t *testing.T, bucket rebalance.BucketConfig, slow fault.Rule, test func(t *testing.T, c *distant)) {
	synctest.Test(t, func(t *testing.T) {
		script := fault.NewScript(1)
		bucket.Name, bucket.Replicas = "orders", 1
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{
			Nodes: 2, ConfigureEngine: func(o *kvnode.Options) { o.Faults, o.DiskNoSync = script, true },
		}, bucket)
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // for what is in transit
		require.NoError(t, kit.Write(t.Context(), "orders", 20))
		rule, err := script.Add(slow)
		require.NoError(t, err)
		defer rule.Remove()
		test(t, connectOver(t, kit.Config(), time.Millisecond))
	})
}

// keepWriting runs writers for a period. Each pauses for a random time before every write.
func keepWriting(writers int, period, maxPause time.Duration, write func(writer int)) {
	var all sync.WaitGroup
	for writer := range writers {
		all.Go(func() {
			random := rand.New(rand.NewPCG(1, uint64(writer)))
			for start := time.Now(); time.Since(start) < period; {
				<-time.After(time.Duration(random.Int64N(int64(maxPause))))
				write(writer)
			}
		})
	}
	all.Wait()
}

func TestSlowDurableWritesResetNoConnections(t *testing.T) {
	const writers = 10
	bucket := rebalance.BucketConfig{
		VBuckets:      1,
		MinDurability: "persistToMajority",
	}
	for _, name := range []string{"Set", "Do"} {
		t.Run(name, func(t *testing.T) {
			withSlowWrites(t, bucket, fault.Rule{Do: fault.SlowDisk{For: 400 * time.Millisecond}}, func(t *testing.T, c *distant) {
				keepWriting(writers, 30*time.Second, 2*time.Second, func(writer int) {
					assert.NoError(t, writes[name](t.Context(), c.Client, fmt.Sprint(writer), ""))
				})
				assert.LessOrEqual(t, c.logins.Load(), int64(writers+2), "one for each writer, and one for the reads of each node")
			})
		})
	}
}

// The writers queue up more durable writes than fit into their deadlines, so some must fail.
func TestDurableWritesDoNotCollapseWhenTheirQueueIsTooLong(t *testing.T) {
	long.Only(t)
	const period = 3 * time.Second
	prepares := fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPPrepare}}
	for name, test := range map[string]struct {
		slow                     fault.Rule
		writers, keys, bestCount int
		deadline                 time.Duration
	}{
		"for a key": {
			slow:    fault.Rule{Match: prepares, Do: fault.Delay{For: 20 * time.Millisecond}},
			writers: 32, keys: 1, deadline: 500 * time.Millisecond, bestCount: int(period / (20 * time.Millisecond)),
		},
		"for a connection": { // there are 24 connections, whose writes the replica gets one by one
			slow:    fault.Rule{Match: prepares, Do: fault.Delay{For: 4 * time.Millisecond}},
			writers: 200, keys: 200, deadline: 500 * time.Millisecond, bestCount: int(period / (4 * time.Millisecond)),
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSlowWrites(t, rebalance.BucketConfig{VBuckets: 1}, test.slow, func(t *testing.T, c *distant) {
				var acknowledged atomic.Int64
				keepWriting(test.writers, period, 100*time.Millisecond, func(writer int) {
					if writes["SetDurably"](within(t, test.deadline), c.Client, fmt.Sprint(writer%test.keys), "") == nil {
						acknowledged.Add(1)
					}
				})
				assert.Greater(t, acknowledged.Load(), int64(test.bestCount*3/4))
			})
		})
	}
}

// Each write takes 100 ms, so the last of three in a queue finishes after 300 ms.
func TestDurableWritesThatCanMeetTheirDeadlinesKeepTheirPlace(t *testing.T) {
	prepares := fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPPrepare}}
	slow := fault.Rule{Match: prepares, Do: fault.Delay{For: 100 * time.Millisecond}}
	withSlowWrites(t, rebalance.BucketConfig{VBuckets: 1}, slow, func(t *testing.T, c *distant) {
		require.NoError(t, writes["SetDurably"](t.Context(), c.Client, "k", ""))
		deadlines := []time.Duration{350 * time.Millisecond, time.Minute, time.Minute}
		keepWriting(len(deadlines), 3*time.Second, time.Millisecond, func(writer int) {
			assert.NoError(t, writes["SetDurably"](within(t, deadlines[writer]), c.Client, "k", ""))
		})
	})
}

func TestAnEarlierStallDoesNotHideThatConnectionsWereLost(t *testing.T) {
	withLosableConnections(t, func(t *testing.T, client *kvclient.Client, lose func()) {
		stalled := func(ctx context.Context, node *kv.Client, vb uint16) error {
			<-time.After(2 * time.Second)
			_, err := node.Set(ctx, vb, "burst", nil, 0, 0, 0)
			return err
		}
		var writers sync.WaitGroup
		for i := range 50 {
			writers.Go(func() { assert.NoError(t, client.Do(t.Context(), fmt.Sprint("burst", i), stalled)) })
		}
		actortest.Elapse(20 * time.Second)
		lose()
		for i := range 50 {
			actortest.Elapse(100 * time.Millisecond)
			writers.Go(func() {
				if err := writes["Do"](aSecond(t), client, fmt.Sprint(i), ""); i >= 5 {
					assert.NoError(t, err, i)
				}
			})
		}
		writers.Wait()
	})
}
