//go:build long

package faults

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
)

// These stories have no faults. They show that nothing fills up or drifts by itself.

func withTombstoneAge(age rebalance.Lifetime) rebalance.BucketConfig {
	return rebalance.BucketConfig{TombstoneAge: age}
}

func (w *cacheWorld) edit(settings rebalance.BucketSettings) {
	change, err := w.manager.EditBucket(w.t.Context(), "cache", rebalance.BucketEdit{BucketSettings: settings})
	require.NoError(w.t, err)
	require.Empty(w.t, change.Waiting)
}

// recreate replaces the cache with another kind of bucket.
func (w *cacheWorld) recreate(config rebalance.BucketConfig) {
	_, err := w.manager.DeleteBucket(w.t.Context(), "cache", rebalance.DiscardDocuments())
	require.NoError(w.t, err)
	config.Name = "cache"
	config.VBuckets = len(w.written)
	config.QuotaBytes = int64(w.quota)
	config.NoReplicas = config.Replicas == 0
	require.NoError(w.t, w.manager.CreateBucket(w.t.Context(), config))
}

func (w *cacheWorld) awaitProblem(text string) {
	w.t.Helper()
	w.awaitStatus(func(s rebalance.Status) bool {
		return strings.Contains(fmt.Sprint(statusOf(s, "cache").Problems), text)
	})
}

func TestCacheAcceptsDurableWritesIndefinitely(t *testing.T) {
	withCache(t, 2, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		w.edit(rebalance.BucketSettings{MinDurability: "majority"})
		assert.Less(t, w.writeFor(50*time.Second, w.quota/1000), 0.02)
		w.requireEqualCopies()
	})
}

func TestCacheKeepsConfiguredTombstoneAgeAndWarnsWhenFullOfDurableWrites(t *testing.T) {
	withCache(t, 1, withTombstoneAge("2h"), func(t *testing.T, w *cacheWorld) {
		w.edit(rebalance.BucketSettings{MinDurability: "majority"})
		w.writeFor(30*time.Second, w.quota/1000)
		w.awaitProblem("durable writes fill its memory on n0, where they can't be evicted for 2h0m0s")

		w.edit(rebalance.BucketSettings{TombstoneAge: "default"})
		require.True(t, within(time.Minute, func() bool { return w.statistic("n0", "mem_used") < w.quota/100*85 }), "it evicts")
		w.awaitStatus(healthy)
		assert.Less(t, w.writeFor(10*time.Second, w.quota/1000), 0.02)
	})
}

func TestTombstonesArePurgedOnceTheyHaveAnAgeAgain(t *testing.T) {
	t.Parallel()
	for _, age := range []rebalance.Lifetime{"2s", "default"} {
		t.Run(string(age), func(t *testing.T) {
			withCache(t, 1, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
				w.edit(rebalance.BucketSettings{TombstoneAge: "none"})
				size := w.quota / 1000
				if age == "default" { // it only falls if there are many tombstones
					size = smallValue
				}
				w.writeFor(20*time.Second, size)
				before := w.statistic("n0", "vb_active_seqlist_deleted_count")
				w.edit(rebalance.BucketSettings{TombstoneAge: age})
				assert.True(t, within(time.Minute, func() bool { return w.statistic("n0", "vb_active_seqlist_deleted_count") < before/2 }))
			})
		})
	}
}

func (w *cacheWorld) setOnEngine(key string, value any) {
	client := w.connect("n0")
	defer client.Close()
	require.NoError(w.t, client.SetParam(w.t.Context(), key, fmt.Sprint(value)))
}

func (w *cacheWorld) awaitQuota(bytes int) {
	w.t.Helper()
	require.True(w.t, within(2*time.Minute, func() bool { return w.statistic("n0", "ep_max_size") == bytes }))
}

func TestAnEnginesQuotaIsCorrected(t *testing.T) {
	withCache(t, 1, rebalance.BucketConfig{}, func(_ *testing.T, w *cacheWorld) {
		for _, quota := range []int{w.quota / 2, 2 * w.quota} {
			w.awaitStatus(healthy)
			w.setOnEngine("max_size", quota)
			w.awaitQuota(quota)
			w.awaitQuota(w.quota)
		}
	})
}

func TestAnEnginesQuotaIsNotLoweredBelowItsData(t *testing.T) {
	t.Parallel()
	for _, eviction := range []rebalance.Eviction{rebalance.AutoDelete, rebalance.FailNewData} {
		t.Run(string(eviction), func(t *testing.T) {
			withCache(t, 1, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
				w.recreate(rebalance.BucketConfig{Kind: rebalance.Ephemeral, Eviction: eviction})
				w.stopManager()
				w.setOnEngine("max_size", 3*w.quota)
				require.Zero(t, w.writeFor(30*time.Second, w.quota/1000))
				w.startManager()
				w.awaitProblem(fmt.Sprintf("shearpin buckets edit cache --quota %dMiB", 3*w.quota>>20))
				require.Zero(t, w.writeFor(5*time.Second, w.quota/1000))
				assert.Equal(t, w.keys, w.statistic("n0", "curr_items"))

				_, err := w.manager.EditBucket(t.Context(), "cache", rebalance.BucketEdit{QuotaBytes: new(int64(3 * w.quota))})
				require.NoError(t, err)
				status, err := w.manager.Status(t.Context())
				require.NoError(t, err)
				assert.Empty(t, statusOf(status, "cache").Problems)
			})
		})
	}
}

func TestAFullCacheGetsALowerQuotaThatItHasMissed(t *testing.T) {
	withCache(t, 1, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		w.writeFor(20*time.Second, w.quota/1000)
		w.killAgent(w.machines["n0"])
		change, err := w.manager.EditBucket(t.Context(), "cache", rebalance.BucketEdit{QuotaBytes: new(int64(w.quota / 2))})
		require.NoError(t, err)
		require.Equal(t, []string{"n0"}, change.Waiting)
		w.startAgent(w.machines["n0"])
		w.awaitQuota(w.quota / 2)
	})
}

// An embedded node has all keys in memory, so it finds expired documents without a compaction.
func TestExpiredDocumentsLeaveTheDiskWithFullEviction(t *testing.T) {
	needs.That(t, *program != "", "-engine")
	withCache(t, 2, rebalance.BucketConfig{}, func(t *testing.T, w *cacheWorld) {
		w.recreate(rebalance.BucketConfig{Replicas: 1, Eviction: rebalance.FullEviction})
		c := w.newClient()
		defer c.close()
		const documents, size, ttlSeconds = 2000, 64 << 10, 120
		set := &mcbp.Packet{Opcode: mcbp.OpSet, Extras: binary.BigEndian.AppendUint64(nil, ttlSeconds), Value: make([]byte, size)}
		_, err := rand.NewChaCha8([32]byte{}).Read(set.Value) // so that it can't be compressed
		require.NoError(t, err)
		for i := range documents {
			set.VBucket = w.written[i%len(w.written)]
			set.Key = fmt.Append(nil, i)
			require.True(t, within(time.Minute, func() bool {
				_, err := c.do(vbucket{"cache", set.VBucket}, set)
				return err == nil
			}))
		}
		onDisk := func() int { return w.statistic("n0", "ep_db_file_size") + w.statistic("n1", "ep_db_file_size") }
		before := onDisk()
		require.Greater(t, before, documents*size)
		assert.True(t, within(15*time.Minute, func() bool {
			elapse(10 * time.Second)
			return onDisk() < before/10
		}))
		t.Logf("%d of %d MiB are left", onDisk()>>20, before>>20)
	})
}
