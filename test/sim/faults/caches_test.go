//go:build long

package faults

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// cacheWorld has the ephemeral bucket "cache", which only ever gets new keys.
type cacheWorld struct {
	*world
	quota, keys int
	// written are the vbuckets that get the keys.
	written []uint16
}

func withCache(t *testing.T, nodes int, config rebalance.BucketConfig, test func(t *testing.T, w *cacheWorld)) {
	long.Only(t)
	t.Parallel()
	inTime(t, func(t *testing.T) {
		s := shape{nodes: nodes, agents: true, declared: []string{firstBucket}}
		w := &cacheWorld{world: newWorld(t, s, 1, new(counts)), quota: 1 << 20}
		if *program != "" {
			w.quota = 16 << 20
		}
		config.Name, config.VBuckets, config.Replicas, config.QuotaBytes = "cache", 16, min(1, nodes-1), int64(w.quota)
		config.Kind, config.Eviction = rebalance.Ephemeral, rebalance.AutoDelete
		require.NoError(t, w.manager.CreateBucket(t.Context(), config))
		for vb := range uint16(config.VBuckets) {
			w.written = append(w.written, vb)
		}
		test(t, w)
	})
}

// Small documents take 250 bytes or more as tombstones, because of their long keys.
const smallValue, keyLength = 200, 200

// writeFor writes a twentieth of the quota per second, and returns the share of the
// writes that failed.
func (w *cacheWorld) writeFor(d time.Duration, valueSize int) float64 {
	c := w.newClient()
	defer c.close()
	first, failed, began := w.keys, 0, time.Now()
	for tenth := time.Duration(0); tenth < d; tenth += time.Second / 10 {
		for range w.quota / 200 / (keyLength + valueSize) {
			w.keys++
			set := &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: w.written[w.keys%len(w.written)], Extras: make([]byte, 8)}
			set.Key, set.Value = fmt.Appendf(nil, "%0*d", keyLength, w.keys), make([]byte, valueSize)
			if _, err := c.do(vbucket{"cache", set.VBucket}, set); err != nil {
				failed++
			}
		}
		elapse(max(0, time.Until(began.Add(tenth))))
	}
	w.t.Logf("%d of %d writes failed in %v", failed, w.keys-first, time.Since(began))
	return float64(failed) / float64(w.keys-first)
}

func (w *cacheWorld) connect(node string) *kv.Client { return w.connectTo(node, "cache") }

func (w *world) connectTo(node, bucket string) *kv.Client {
	endpoint := w.endpoint(node)
	endpoint.Credentials = credentials()
	client, err := kv.Connect(w.t.Context(), endpoint, bucket)
	require.NoError(w.t, err)
	return client
}

func (w *cacheWorld) statistic(node, name string) (n int) {
	var err error
	client := w.connect(node)
	defer client.Close()
	require.NoError(w.t, client.Stats(w.t.Context(), "", func(key, value string) {
		if key == name {
			n, err = strconv.Atoi(value)
		}
	}))
	require.NoError(w.t, err)
	return n
}

func (w *cacheWorld) awaitStatus(wanted func(rebalance.Status) bool) {
	w.t.Helper()
	var status rebalance.Status
	isReached := within(2*time.Minute, func() bool {
		var err error
		status, err = w.manager.Status(w.t.Context())
		require.NoError(w.t, err)
		return wanted(status)
	})
	require.True(w.t, isReached, "%+v\n%+v", status.Nodes, status.Buckets)
}

func (w *cacheWorld) requireEqualCopies() {
	w.t.Helper()
	w.awaitStatus(func(s rebalance.Status) bool { return healthy(s) && s.State == rebalance.Idle })
	report, err := w.manager.VerifyReplicas(w.t.Context(), "cache", rebalance.VerifyRequest{Documents: true})
	require.NoError(w.t, err)
	require.True(w.t, report.Equal, "%+v", report.Differences)
}

func TestCacheAcceptsNewKeysIndefinitely(t *testing.T) {
	withCache(t, 2, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		assert.Less(t, w.writeFor(50*time.Second, smallValue), 0.02)
		assert.Greater(t, 2*w.statistic("n0", "curr_items")*(keyLength+smallValue), w.quota/5)
		w.requireEqualCopies()

		w.stopManager()
		assert.Less(t, w.writeFor(20*time.Second, smallValue), 0.02, "without a manager")
	})
}

func TestCacheKeepsConfiguredTombstoneAgeAndWarnsWhenFullOfTombstones(t *testing.T) {
	var config rebalance.BucketConfig
	config.TombstoneAge = "2h"
	withCache(t, 1, config, func(t *testing.T, w *cacheWorld) {
		w.writeFor(30*time.Second, smallValue)
		w.awaitStatus(func(s rebalance.Status) bool {
			return strings.Contains(fmt.Sprint(statusOf(s, "cache").Problems), "tombstones fill its memory on n0, where they last 2h0m0s")
		})
	})
}

func TestACacheReplicaThatHasMissedPurgedTombstonesIsRebuilt(t *testing.T) {
	withCache(t, 2, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		w.writeFor(15*time.Second, smallValue)
		w.killAgent(w.machines["n1"])
		w.writeFor(40*time.Second, smallValue)
		w.startAgent(w.machines["n1"])
		w.writeFor(10*time.Second, smallValue)
		w.requireEqualCopies()
		assert.Equal(t, w.statistic("n0", "curr_items"), w.statistic("n1", "vb_replica_curr_items"))
	})
}

// crashFullNode leaves n0 with only replicas, and makes them outgrow its quota.
func (w *cacheWorld) crashFullNode() {
	size := w.quota / 1000
	w.writeFor(25*time.Second, size)
	w.killEngine(w.machines["n0"])
	w.written = slices.DeleteFunc(w.written, func(vb uint16) bool { return !w.chainOf(vbucket{"cache", vb}).Contains("n0") })
	w.writeFor(10*time.Second, size)
	w.startEngine(w.machines["n0"])
	w.writeFor(20*time.Second, size)
	require.Zero(w.t, w.statistic("n0", "vb_active_num"))
	w.t.Logf("n0 uses %d %% of its quota", 100*w.statistic("n0", "mem_used")/w.quota)
}

func TestAFullCacheHealsAfterACrash(t *testing.T) {
	withCache(t, 3, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		settings := rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, AddBackAfter: 40}
		require.NoError(t, w.manager.SetAutoFailover(t.Context(), settings))
		w.crashFullNode()
		w.awaitStatus(func(s rebalance.Status) bool { return statusOf(s, "cache").Map.Nodes["n0"].Active >= 5 })
		w.requireEqualCopies()
		assert.True(t, within(10*time.Minute, func() bool {
			elapse(10 * time.Second)
			return !slices.ContainsFunc(w.names, func(node string) bool {
				return w.statistic(node, "ep_max_size") != w.quota || w.statistic(node, "ep_mem_high_wat") < w.quota/100*84
			})
		}), "the quota and the watermarks return")
	})
}

func TestAFullCacheCanBeRebalancedAfterACrash(t *testing.T) {
	withCache(t, 3, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		w.crashFullNode()
		w.rebalanceOnto(w.names...)
		w.requireEqualCopies()
	})
}

// A new copy doesn't know which tombstones its producer had purged, but an older
// replica still has them.
func TestCacheCopiesCompareEqualRegardlessOfPurgedTombstones(t *testing.T) {
	withCache(t, 3, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		w.rebalanceOnto("n0", "n1")
		client := w.connect("n0")
		defer client.Close()
		require.NoError(t, client.SetParam(t.Context(), "ephemeral_metadata_purge_age", "1"))
		w.writeFor(40*time.Second, w.quota/300)
		_, err := w.manager.EditBucket(t.Context(), "cache", rebalance.BucketEdit{QuotaBytes: new(int64(2 * w.quota))})
		require.NoError(t, err)
		w.rebalanceOnto("n1", "n2")
		w.requireEqualCopies()
	})
}

func (w *cacheWorld) rebalanceOnto(nodes ...string) {
	w.t.Helper()
	run, err := w.manager.Rebalance(w.t.Context(), rebalance.Request{Keep: nodes})
	require.NoError(w.t, err)
	report, err := run.Wait(w.t.Context())
	require.NoError(w.t, err)
	require.NoError(w.t, report.Err)
}
