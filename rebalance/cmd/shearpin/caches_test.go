package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"net"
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

// inCacheDrill starts a cluster with the bucket cache, which has one replica unless it has one node.
func inCacheDrill(t *testing.T, nodes int) *drill {
	t.Helper()
	long.Only(t)
	t.Parallel()
	d := newDrill(t, nodes)
	d.run("buckets create cache %s --quota %dMiB --replicas %d", cacheFlags, cacheQuota>>20, min(1, nodes-1))
	return d
}

// numbers returns a statistic of the cache for each node.
func (d *drill) numbers(name string) (values []int) {
	d.onNodes("cache", func(node *kv.Client) {
		require.NoError(d.t, node.Stats(d.t.Context(), "", func(key, value string) {
			if n, err := strconv.Atoi(value); key == name && assert.NoError(d.t, err) {
				values = append(values, n)
			}
		}))
	})
	return values
}

// fillCache writes documents until a node is just below the point at which it evicts.
func (d *drill) fillCache() map[place]version {
	const size = 8000
	all, limit := map[place]version{}, int(d.buckets()["cache"].QuotaBytes)/100*84
	for {
		room := (limit - slices.Max(d.numbers("mem_used"))) / size
		if room < 20 {
			return all
		}
		maps.Copy(all, d.fill("cache", defaultCollection, fmt.Sprint("k", len(all), "-"), min(room/2, limit/size/8), size))
	}
}

func TestCacheIsRestoredOntoAnIdenticalCluster(t *testing.T) {
	d := inCacheDrill(t, 1)
	if *realEngine != "" { // so that the engine's own needs are a small part
		d.run("buckets edit cache --quota 64MiB")
	}
	want := d.fillCache()
	d.run("backup create-cluster %s", d.backups)
	d = d.successor(1)
	d.run("backup restore-cluster %s", d.backups)
	assert.Greater(t, len(d.read("cache", sortedPlaces(want))), len(want)*3/4)
}

func TestCacheIsRestoredOntoFewerNodes(t *testing.T) {
	d := inCacheDrill(t, 3)
	d.fillCache()
	d.run("backup create-cluster %s", d.backups)
	assert.Contains(t, d.successor(2).run("backup restore-cluster %s", d.backups), "documents were evicted")
}

func TestCacheThatIsTooSmallForARestoreSaysThatItEvicts(t *testing.T) {
	d := inCacheDrill(t, 1)
	all := sortedPlaces(d.fillCache())
	d.run("backup create-cluster %s", d.backups)
	d.run("buckets create large %s --replicas 0 --quota 64MiB", cacheFlags)
	assert.Contains(t, d.run("backup restore %s large", d.folder("cache")), "all copies have them")

	d.run("buckets create small %s --replicas 0 --quota 10MiB", cacheFlags)
	printed := d.run("backup restore %s small", d.folder("cache"))
	require.Less(t, len(d.read("small", all)), len(all))
	assert.NotContains(t, printed, "all copies have them")
	assert.Contains(t, printed, "documents were evicted")
}

func TestCacheThatLosesANodeSaysThatItEvicts(t *testing.T) {
	d := inCacheDrill(t, 3)
	all := sortedPlaces(d.fillCache())
	assert.NotContains(t, d.run("plan"), "evict")
	assert.Regexp(t, `n0 will evict about \d+ documents from the cache "cache"`, d.run("plan --remove n2"))
	_, said, found := strings.Cut(d.run("rebalance --remove n2"), "evicts about ")
	require.True(t, found)
	estimate, err := strconv.Atoi(strings.Fields(said)[0])
	require.NoError(t, err)
	d.stopNodes(d.nodes[2])
	d.nodes = d.nodes[:2]
	require.Eventually(t, func() bool { return slices.Max(d.numbers("mem_used")) < cacheQuota/100*85 }, within, time.Second)
	assert.InEpsilon(t, estimate, len(all)-len(d.read("cache", all)), 0.5)
}

// The vbuckets move after the purge, so their new copies have never had the tombstones.
func TestCacheBackupsStayCorrectAfterAPurge(t *testing.T) {
	d := inCacheDrill(t, 1)
	all := sortedPlaces(d.fillCache())
	d.run("backup create-cluster %s", d.backups)
	d.onNodes("cache", func(node *kv.Client) {
		require.NoError(t, node.SetParam(t.Context(), "ephemeral_metadata_purge_age", "0"))
	})
	for i := range 15 {
		d.fill("cache", defaultCollection, fmt.Sprint("new", i, "-"), 50, 8000)
	}
	d.run("buckets edit cache --quota 64MiB") // ends the evictions
	added := d.newNode()
	d.run("nodes add %s=%s", added.name, added.addr)
	d.configure()
	d.run("rebalance")
	d.run("backup create-cluster %s", d.backups)
	d.run("buckets create copy %s --replicas 0 --quota 64MiB", cacheFlags)
	d.run("backup restore %s copy", d.folder("cache"))
	assert.Zero(t, len(d.read("copy", all))-len(d.read("cache", all)), "evicted documents have returned")
}

// startAgents gives each node an agent in this process.
func (d *drill) startAgents() {
	for _, n := range d.nodes {
		listener, err := new(net.ListenConfig).Listen(d.t.Context(), "unix", d.path(n.name+".sock"))
		require.NoError(d.t, err)
		config := rebalance.AgentConfig{Node: n.name, Engine: n.addr, Listener: listener, Credentials: d.login()}
		if n.daemon != nil {
			config.EngineFolder = d.path(n.name)
		}
		agent, err := rebalance.OpenAgent(d.t.Context(), config)
		require.NoError(d.t, err)
		d.t.Cleanup(func() { assert.NoError(d.t, testbed.Close(agent)) })
		d.run("nodes edit %s --agent unix:%s", n.name, listener.Addr())
	}
	d.healthy()
}

// writeCounts are the outcomes of writes, none of which was repeated.
type writeCounts struct {
	// refused were answered with a temporary failure or "no memory". unserved have reached no active.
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
func (d *drill) writeNewKeys(bucket string, rate, size int) (stop func() writeCounts) {
	options := kvclient.Options{Bucket: bucket, Credentials: d.login(), Timeout: time.Second}
	for _, n := range d.nodes {
		options.Seeds = append(options.Seeds, n.addr)
	}
	ctx, cancel := context.WithCancel(d.t.Context())
	var counts writeCounts
	var writer sync.WaitGroup
	writer.Go(func() {
		client := kvclient.New(options)
		defer client.Close()
		for now := range time.Tick(time.Second / 10) {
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
	d.t.Cleanup(func() { writer.Wait(); d.t.Logf("%s: %v", bucket, counts) })
	return func() writeCounts { cancel(); writer.Wait(); return counts }
}

func TestCacheEnduresFaultsBesideAPersistentBucket(t *testing.T) {
	needs.That(t, *cacheDuration > 0, "-cache.for")
	d := inCacheDrill(t, 3)
	d.startAgents()
	d.run("buckets create orders --vbuckets 16 --quota 64MiB")
	orders := d.fill("orders", defaultCollection, "order", 2000, 100)
	d.run("auto-failover on --after 10s --max-nodes 100 --rebuild-after 2s --add-back-after 10s")
	d.fillCache()
	faults := []func(n *drillNode){
		func(n *drillNode) { n.kill(); d.startNode(n) },
		func(n *drillNode) {
			others := slices.DeleteFunc([]string{"n0", "n1", "n2"}, func(name string) bool { return name == n.name })
			d.run("rebalance --keep %s", strings.Join(others, ","))
			d.run("rebalance")
		},
		func(n *drillNode) {
			n.kill()
			require.Eventually(t, func() bool {
				return !slices.ContainsFunc([]string{"cache", "orders"}, func(name string) bool {
					m := d.buckets()[name].Map
					return m.Short > 0 || m.Nodes[n.name].Active > 0
				})
			}, 3*time.Minute, time.Second, "%s is not failed over, or its replicas are not rebuilt", n.name)
			d.startNode(n)
		},
		func(n *drillNode) {
			d.run("failover %s --graceful", n.name)
			d.run("add-back %s", n.name)
			d.run("rebalance")
		},
	}
	stopCache, stopOrders := d.writeNewKeys("cache", *cacheRate, 1000), d.writeNewKeys("orders", 10, 100)
	rounds := time.Tick(min(time.Minute, *cacheDuration/time.Duration(len(faults))))
	for round, end := 0, time.Now().Add(*cacheDuration); round < len(faults) || time.Now().Before(end); round++ {
		d.run("backup create-cluster %s", d.backups)
		faults[round%len(faults)](d.nodes[round%len(d.nodes)])
		<-rounds
		d.run("wait --healthy --balanced --idle --timeout 10m")
		d.requireDocuments("orders", orders)
		t.Logf("round %d: documents %v, memory %v, tombstone ages %v",
			round, d.numbers("curr_items"), d.numbers("mem_used"), d.numbers("ep_ephemeral_metadata_purge_age"))
	}
	counts := stopCache()
	stopOrders()
	assert.Less(t, counts.share(counts.refused), 0.05)
	d.run("verify cache")
	d.run("verify orders")
}
