package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// These rows of BenchmarkCosts measure a cluster in which nothing moves.

var (
	costsBuckets = flag.Int("costs.buckets", 10, "the buckets in the rows watching, size and faults")
	costsWindow  = flag.Duration("costs.window", time.Minute,
		"how long the rows watching and size measure each figure; some checks only run once a minute")
)

// startBuckets starts a healthy cluster without automatic failover, and returns the
// names of its buckets.
func (t *measurement) startBuckets(count int) []string {
	names := []string{"orders"}
	t.startCluster(*costsVBuckets, "auto_failover:", "#")
	for i := 1; i < count; i++ {
		names = append(names, fmt.Sprint("more-", i))
		t.must("buckets", "create", names[i], "--replicas", "1", "--vbuckets", strconv.Itoa(*costsVBuckets))
	}
	t.must("wait", "--healthy")
	return names
}

// watching returns the percentage of a core that each kind of process uses: without clients, with
// 100 writes per second to one bucket, and with managers and agents frozen. "watching" is all CPU
// time beyond that of the unwatched engines.
func (t *measurement) watching() map[string]float64 {
	buckets := t.startBuckets(*costsBuckets)
	t.must("auto-failover", "on")
	t.awaitQuiet(t.engines)
	costs := map[string]float64{}
	measure := func(name string, window time.Duration, tick func(i int)) {
		for kind, seconds := range t.cpuOf(name, t.engines, func() {
			ticks := time.NewTicker(10 * time.Millisecond)
			defer ticks.Stop()
			for i, began := 0, time.Now(); time.Since(began) < window; i++ {
				tick(i)
				<-ticks.C
			}
		}) {
			if seconds > 0 {
				costs[name+"-"+kind+"-%"] = 100 * seconds / window.Seconds()
			}
		}
	}
	requests, bytes := t.engineTraffic(0, buckets...)
	measure("idle", *costsWindow, func(int) {})
	if requestsNow, bytesNow := t.engineTraffic(0, buckets...); requestsNow > 0 {
		costs["idle-engine-requests/s"] = float64(requestsNow-requests) / costsWindow.Seconds()
		costs["idle-engine-kB/s"] = float64(bytesNow-bytes) / 1000 / costsWindow.Seconds()
	}

	at := t.admin(0)
	data := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
	defer data.Close()
	measure("writes", *costsWindow, func(i int) {
		_, err := data.Set(t.t.Context(), fmt.Sprint("document-", i), kv.Item{Value: []byte("value")})
		require.NoError(t.t, err)
	})

	for _, p := range slices.Concat(t.managers, t.agents) {
		p.signal("STOP")
	}
	t.awaitQuiet(t.engines)
	measure("unwatched", *costsWindow/3, func(int) {}) // their load is even
	costs["watching-%"] = costs["idle-own-%"] + costs["idle-engines-%"] - costs["unwatched-engines-%"]
	costs["watching/unwatched"] = costs["watching-%"] / costs["unwatched-engines-%"]
	costs["writes-own/engines"] = costs["writes-own-%"] / costs["writes-engines-%"]
	return costs
}

// size returns what one manager and one agent need in an idle cluster, how long its status takes,
// and how long an automatic failover takes beyond its timeout. The last figure can be negative,
// because the timeout begins with the node's last answer, up to a second before the kill.
func (t *measurement) size() map[string]float64 {
	const after = 15 * time.Second
	t.startBuckets(*costsBuckets)
	t.must("auto-failover", "on", "--after", after.String(), "--rebuild-after", "1h")
	realtime.Hold(10 * time.Second) // a large cluster is never quiet enough for awaitQuiet
	used := t.cpuOf("idle", t.engines, func() { realtime.Observe(*costsWindow) })
	percent, nodes := 100/costsWindow.Seconds(), float64(len(t.engines))
	costs := map[string]float64{
		"manager-%": percent * used["managers"], "agent-%": percent * (used["own"] - used["managers"]) / nodes,
		"engine-%":    percent * used["engines"] / nodes,
		"manager-MiB": t.mebibytes(t.manager), "agent-MiB": t.mebibytes(t.agents[0]),
	}

	began := time.Now()
	t.must("status")
	costs["status-s"] = time.Since(began).Seconds()

	t.cpuOf("failover", t.engines[:len(t.engines)-1], func() {
		began = time.Now()
		t.engines[len(t.engines)-1].kill()
		ticks := time.NewTicker(100 * time.Millisecond)
		defer ticks.Stop()
		for ; !strings.Contains(t.read("manager.log"), `"failover_complete"`); <-ticks.C {
			require.Less(t.t, time.Since(began), 2*killTimeout, "the failover is not complete")
		}
		costs["failover-s"] = (time.Since(began) - after).Seconds()
	})
	return costs
}

// mebibytes returns the resident memory of a process, without its mapped files.
func (t *measurement) mebibytes(p *process) float64 {
	status, err := os.ReadFile("/proc/" + p.pid(t.t) + "/status")
	require.NoError(t.t, err)
	_, line, _ := strings.Cut(string(status), "RssAnon:")
	var kibibytes float64
	_, err = fmt.Sscan(line, &kibibytes)
	require.NoError(t.t, err)
	return kibibytes / 1024
}

// faults returns how long it takes until the status of an idle cluster shows a link that hangs, a
// link with a round trip of 3 s, a dead engine, a client's first reads, and with -engine a failed
// disk read or write. The link carries the replications from the last node. All figures but that
// for the dead engine are the mean of several tries, because they depend on when the polls are due.
func (t *measurement) faults() map[string]float64 {
	const times = 4
	last := *costsNodes - 1
	var l *link
	t.prepare = func() {
		host, port := hostAddress(last), freePort(t.t)
		l = newLinkAt(t.t, host+":"+port, host+":"+t.system)
		entry := host + ":" + t.port + `", system_port: `
		t.edit(t.path("cluster/n0/cluster.yaml"), entry+t.system, entry+port)
	}
	t.startBuckets(*costsBuckets)
	shows := func(fault func(), shown func(control.Status) bool) float64 {
		t.must("wait", "--healthy")
		t.eventually("the previous fault no longer shows", func() error {
			status, err := t.api.Status(t.t.Context())
			if err == nil && shown(status) {
				return errors.New("it still shows")
			}
			return err
		})
		// so that the buckets count as idle, and the fault comes anywhere between two polls
		realtime.Jitter(8*time.Second + rand.N(2*time.Second))
		began := time.Now()
		fault()
		ticks := time.NewTicker(100 * time.Millisecond)
		defer ticks.Stop()
		for ; ; <-ticks.C {
			status, err := t.api.Status(t.t.Context())
			require.NoError(t.t, err)
			if shown(status) {
				return time.Since(began).Seconds()
			}
			require.Less(t.t, time.Since(began), killTimeout, "the fault doesn't show")
		}
	}
	outOfSync := func(s control.Status) bool { return s.Buckets[0].Map.OutOfSync > 0 }
	at := t.admin(0)
	data := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
	defer data.Close()
	write := func() {
		_, err := data.Set(t.t.Context(), "document", kv.Item{Value: []byte("value")})
		require.NoError(t.t, err)
	}
	write()
	read := func() {
		for range 10 {
			_, err := data.Get(t.t.Context(), "document")
			require.NoError(t.t, err)
		}
	}
	busy := func(s control.Status) bool {
		return slices.ContainsFunc(s.Nodes, func(n rebalance.NodeStatus) bool { return n.OpsPerSecond > 0 })
	}
	costs := map[string]float64{}
	for range times {
		costs["reads-s"] += shows(read, busy) / times
		costs["hanging-link-s"] += shows(l.hang, outOfSync) / times
		l.release()
		costs["slow-link-s"] += shows(func() { l.setLatency(1500 * time.Millisecond) }, outOfSync) / times
		l.setLatency(0)
		if *engine != "" {
			hide, restore := func() { t.renameData("orders", "hidden") }, func() { t.renameData("hidden", "orders") }
			costs["failed-read-s"] += shows(func() { hide(); t.readFromDisk(data, "document"); restore() },
				hasProblem(rebalance.NodeDiskFailing)) / times
			costs["failed-write-s"] += shows(func() { hide(); write() }, hasProblem(rebalance.NodeFull)) / times
			restore()
		}
	}
	costs["dead-engine-s"] = shows(t.engines[last].kill, func(s control.Status) bool { return s.Nodes[last].State == rebalance.NodeDown })
	return costs
}

func hasProblem(problem rebalance.NodeProblem) func(control.Status) bool {
	return func(s control.Status) bool {
		return slices.ContainsFunc(s.Nodes, func(n rebalance.NodeStatus) bool { return n.Problem == problem })
	}
}

// renameData renames a bucket's directory on every node. Couchstore opens a file for each
// operation, so its reads and writes then fail.
func (t *measurement) renameData(from, to string) {
	for _, p := range t.engines {
		dir := t.path("cluster/" + p.name + "/engine/data")
		require.NoError(t.t, os.Rename(dir+"/"+from, dir+"/"+to))
	}
}

// readFromDisk makes an engine read a document from disk. The engine doesn't count that as a
// client's request, so the bucket stays idle.
func (t *measurement) readFromDisk(data *kvclient.Client, key string) {
	require.NoError(t.t, data.Do(t.t.Context(), key, func(ctx context.Context, c *kv.Client, vb uint16) error {
		return c.Stats(ctx, fmt.Sprint("vkey ", key, " ", vb), func(string, string) {})
	}))
}
