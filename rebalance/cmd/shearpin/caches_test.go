package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/support/testbed"
)

var (
	cacheDuration = flag.Duration("cache.for", 0, "how long a full cache gets new keys while its cluster has faults")
	cacheRate     = flag.Int("cache.rate", 500, "new keys per second for -cache.for")
)

const (
	cacheFlags = "--vbuckets 16 --kind ephemeral --eviction auto_delete"
	cacheQuota = 16 << 20
)

// inCacheDrill starts a cluster with the bucket cache, which has one replica unless it
// has one node.
func inCacheDrill(t *testing.T, nodes int) *recoveryCluster {
	t.Helper()
	long.Only(t)
	t.Parallel()
	rc := newRecoveryCluster(t, nodes)
	rc.run("buckets create cache %s --quota %dMiB --replicas %d", cacheFlags, cacheQuota>>20, min(1, nodes-1))
	return rc
}

// numbers returns a statistic of the cache for each node.
func (rc *recoveryCluster) numbers(name string) (values []int) {
	rc.onNodes("cache", func(node *kv.Client) {
		require.NoError(rc.t, node.Stats(rc.t.Context(), "", func(key, value string) {
			if n, err := strconv.Atoi(value); key == name && assert.NoError(rc.t, err) {
				values = append(values, n)
			}
		}))
	})
	return values
}

// fillCache writes documents until a node is just below the point at which it evicts.
func (rc *recoveryCluster) fillCache() map[place]version {
	const size = 8000
	all, limit := map[place]version{}, int(rc.buckets()["cache"].QuotaBytes)/100*84
	for {
		room := (limit - slices.Max(rc.numbers("mem_used"))) / size
		if room < 20 {
			return all
		}
		maps.Copy(all, rc.fill("cache", defaultCollection, fmt.Sprint("k", len(all), "-"), min(room/2, limit/size/8), size))
	}
}

func TestCacheIsRestoredOntoAnIdenticalCluster(t *testing.T) {
	rc := inCacheDrill(t, 1)
	if *realEngine != "" { // so that the engine's own needs are a small part
		rc.run("buckets edit cache --quota 64MiB")
	}
	want := rc.fillCache()
	rc.run("backup create-cluster %s", rc.backups)
	rc = rc.successor(1)
	rc.run("backup restore-cluster %s", rc.backups)
	assert.Greater(t, len(rc.read("cache", sortedPlaces(want))), len(want)*3/4)
}

func TestCacheIsRestoredOntoFewerNodes(t *testing.T) {
	rc := inCacheDrill(t, 3)
	rc.fillCache()
	rc.run("backup create-cluster %s", rc.backups)
	assert.Contains(t, rc.successor(2).run("backup restore-cluster %s", rc.backups), "documents were evicted")
}

func TestRestoreIntoUndersizedCacheWarnsOfEviction(t *testing.T) {
	rc := inCacheDrill(t, 1)
	all := sortedPlaces(rc.fillCache())
	rc.run("backup create-cluster %s", rc.backups)
	rc.run("buckets create large %s --replicas 0 --quota 64MiB", cacheFlags)
	assert.Contains(t, rc.run("backup restore %s large", rc.folder("cache")), "all copies have them")

	rc.run("buckets create small %s --replicas 0 --quota 10MiB", cacheFlags)
	printed := rc.run("backup restore %s small", rc.folder("cache"))
	require.Less(t, len(rc.read("small", all)), len(all))
	assert.NotContains(t, printed, "all copies have them")
	assert.Contains(t, printed, "documents were evicted")
}

func TestCacheWarnsOfEvictionAfterLosingNode(t *testing.T) {
	rc := inCacheDrill(t, 3)
	all := sortedPlaces(rc.fillCache())
	assert.NotContains(t, rc.run("plan"), "evict")
	assert.Regexp(t, `n0 will evict about \d+ documents from the cache "cache"`, rc.run("plan --remove n2"))
	_, output, found := strings.Cut(rc.run("rebalance --remove n2"), "evicts about ")
	require.True(t, found)
	estimate, err := strconv.Atoi(strings.Fields(output)[0])
	require.NoError(t, err)
	rc.stopNodes(rc.nodes[2])
	rc.nodes = rc.nodes[:2]
	require.Eventually(t, func() bool { return slices.Max(rc.numbers("mem_used")) < cacheQuota/100*85 }, within, time.Second)
	assert.InEpsilon(t, estimate, len(all)-len(rc.read("cache", all)), 0.5)
}

// The vbuckets move after the purge, so their new copies have never had the tombstones.
func TestCacheBackupsStayCorrectAfterAPurge(t *testing.T) {
	rc := inCacheDrill(t, 1)
	all := sortedPlaces(rc.fillCache())
	rc.run("backup create-cluster %s", rc.backups)
	rc.onNodes("cache", func(node *kv.Client) {
		require.NoError(t, node.SetParam(t.Context(), "ephemeral_metadata_purge_age", "0"))
	})
	for i := range 15 {
		rc.fill("cache", defaultCollection, fmt.Sprint("new", i, "-"), 50, 8000)
	}
	rc.run("buckets edit cache --quota 64MiB") // ends the evictions
	added := rc.newNode()
	rc.run("nodes add %s=%s", added.name, added.addr)
	rc.configure()
	rc.run("rebalance")
	rc.run("backup create-cluster %s", rc.backups)
	rc.run("buckets create copy %s --replicas 0 --quota 64MiB", cacheFlags)
	rc.run("backup restore %s copy", rc.folder("cache"))
	assert.Zero(t, len(rc.read("copy", all))-len(rc.read("cache", all)), "evicted documents have returned")
}

// startAgents gives each node an agent in this process.
func (rc *recoveryCluster) startAgents() {
	for _, n := range rc.nodes {
		listener, err := new(net.ListenConfig).Listen(rc.t.Context(), "unix", rc.path(n.name+".sock"))
		require.NoError(rc.t, err)
		config := rebalance.AgentConfig{Node: n.name, Engine: n.addr, Listener: listener, Credentials: rc.login()}
		if n.daemon != nil {
			config.EngineFolder = rc.path(n.name)
		}
		agent, err := rebalance.OpenAgent(rc.t.Context(), config)
		require.NoError(rc.t, err)
		rc.t.Cleanup(func() { assert.NoError(rc.t, testbed.Close(agent)) })
		rc.run("nodes edit %s --agent unix:%s", n.name, listener.Addr())
	}
	rc.healthy()
}

// writeCounts are the outcomes of writes, none of which was repeated.
type writeCounts struct {
	// refused were answered with a temporary failure or "no memory". unserved have
	// reached no active.
	accepted, refused, unserved int
}

func (c writeCounts) share(n int) float64 {
	return float64(n) / float64(c.accepted+c.refused+c.unserved)
}

func (c writeCounts) String() string {
	return fmt.Sprintf("%d writes accepted, %d refused (%.2f %%), %d reached no active (%.2f %%)",
		c.accepted, c.refused, 100*c.share(c.refused), c.unserved, 100*c.share(c.unserved))
}

// writeNewKeys writes so many documents per second until stop is called.
func (rc *recoveryCluster) writeNewKeys(bucket string, rate, size int) (stop func() writeCounts) {
	options := kvclient.Options{Bucket: bucket, Credentials: rc.login(), Timeout: time.Second}
	for _, n := range rc.nodes {
		options.Seeds = append(options.Seeds, n.addr)
	}
	ctx, cancel := context.WithCancel(rc.t.Context())
	var counts writeCounts
	var writer sync.WaitGroup
	writer.Go(func() {
		client := kvclient.New(options)
		defer client.Close()
		ticker := time.NewTicker(time.Second / 10)
		defer ticker.Stop()
		for now := range ticker.C {
			requests := make([]mcbp.Packet, rate/10)
			for i := range requests {
				key := fmt.Appendf(nil, "session-%d-%d", now.UnixNano(), i)
				requests[i] = mcbp.Packet{Opcode: mcbp.OpSet, Extras: make([]byte, 8), Key: key, Value: make([]byte, size)}
			}
			answers, _ := client.Batch(ctx, requests) // missing answers are counted
			if ctx.Err() != nil {
				return
			}
			for i := range requests {
				switch {
				case i >= len(answers) || answers[i] == nil:
					counts.unserved++
				case answers[i].Status() == mcbp.StatusSuccess:
					counts.accepted++
				case answers[i].Status() == mcbp.StatusTemporaryFailure, answers[i].Status() == mcbp.StatusNoMemory:
					counts.refused++
				default:
					counts.unserved++
				}
			}
		}
	})
	rc.t.Cleanup(func() { writer.Wait(); rc.t.Logf("%s: %v", bucket, counts) })
	return func() writeCounts { cancel(); writer.Wait(); return counts }
}

func TestCacheSurvivesFaultsAlongsidePersistentBucket(t *testing.T) {
	needs.That(t, *cacheDuration > 0, "-cache.for")
	rc := inCacheDrill(t, 3)
	rc.startAgents()
	rc.run("buckets create orders --vbuckets 16 --quota 64MiB --replicas 1")
	orders := rc.fill("orders", defaultCollection, "order", 2000, 100)
	rc.run("auto-failover on --after 10s --max-nodes 100 --rebuild-after 2s --add-back-after 10s")
	rc.fillCache()
	faults := []func(n *drillNode){
		func(n *drillNode) { n.kill(); rc.startNode(n) },
		func(n *drillNode) {
			others := slices.DeleteFunc([]string{"n0", "n1", "n2"}, func(name string) bool { return name == n.name })
			rc.run("rebalance --keep %s", strings.Join(others, ","))
			rc.run("rebalance")
		},
		func(n *drillNode) {
			n.kill()
			require.Eventually(t, func() bool {
				return !slices.ContainsFunc([]string{"cache", "orders"}, func(name string) bool {
					m := rc.buckets()[name].Map
					return m.Short > 0 || m.Nodes[n.name].Active > 0
				})
			}, 3*time.Minute, time.Second, "%s is not failed over, or its replicas are not rebuilt", n.name)
			rc.startNode(n)
		},
		func(n *drillNode) {
			rc.run("failover %s --graceful", n.name)
			rc.run("add-back %s", n.name)
			rc.run("rebalance")
		},
	}
	stopCache, stopOrders := rc.writeNewKeys("cache", *cacheRate, 1000), rc.writeNewKeys("orders", 10, 100)
	rounds := time.NewTicker(min(time.Minute, *cacheDuration/time.Duration(len(faults))))
	defer rounds.Stop()
	for round, end := 0, time.Now().Add(*cacheDuration); round < len(faults) || time.Now().Before(end); round++ {
		rc.run("backup create-cluster %s", rc.backups)
		faults[round%len(faults)](rc.nodes[round%len(rc.nodes)])
		<-rounds.C
		rc.run("wait --healthy --balanced --idle --timeout 10m")
		rc.requireDocuments("orders", orders)
		t.Logf("round %d: documents %v, memory %v, tombstone ages %v",
			round, rc.numbers("curr_items"), rc.numbers("mem_used"), rc.numbers("ep_ephemeral_metadata_purge_age"))
	}
	counts := stopCache()
	stopOrders()
	assert.Less(t, counts.share(counts.refused), 0.05)
	rc.run("verify cache")
	rc.run("verify orders")
}

func TestAdoptionKnowsWhoChoseTheTombstoneAgeOfACache(t *testing.T) {
	t.Parallel()
	for chosen, onEngine := range map[rebalance.Lifetime]string{"default": "50", "50s": "50", "1d": "86400"} {
		t.Run(string(chosen), func(t *testing.T) {
			rc := inCacheDrill(t, 1)
			rc.run("buckets edit cache --tombstone-age %s", chosen)
			rc.stopManager()
			rc.onNodes("cache", func(node *kv.Client) {
				require.NoError(t, node.SetParam(t.Context(), "ephemeral_metadata_purge_age", onEngine))
			})
			require.NoError(t, os.Remove(rc.path("s.db")))
			rc.run("buckets adopt cache --standalone")
			rc.startManager()
			assert.Equal(t, chosen, rc.buckets()["cache"].TombstoneAge)
		})
	}
}
