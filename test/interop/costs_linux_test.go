package interop

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var (
	etcd = flag.String("etcd", "",
		"the program etcd; with it, BenchmarkCosts has three managers, and without it one that keeps its store in a file")
	costsBefore   = flag.String("costs.before", "", "another shearpin, with which BenchmarkCosts alternates")
	costsKeep     = flag.String("costs.keep", "", "a folder for the logs and reports of each measurement")
	costsProfile  = flag.Bool("costs.profile", false, "also keep a CPU profile of managers, agents and engines there; needs perf")
	costsVBuckets = flag.Int("costs.vbuckets", 1024, "the vbuckets of each bucket, except in the rows data and slow")
	costsNodes    = flag.Int("costs.nodes", 4,
		"the nodes in the rows watching, size, faults, kill, rebuild and restart; the other rows need 4")
	costsMegabytes = flag.Int("costs.megabytes", 1000, "the most that the row data moves; the engines need four times as much memory")
)

// BenchmarkCosts measures watching, rebalances and failovers on four nodes, in a cluster as
// `shearpin init --host` writes it. Each measurement has a new cluster. The figures are medians;
// -benchtime 3x makes three rounds. "own" is the CPU time of managers and agents. With
// -costs.before, each figure is also reported for that program (before-…), and as a ratio to it
// (x-…).
//
// With GODEBUG=http2debug=2, the manager logs its writes to agents, and the rows empty and rebuild
// count them: a batch of commands is one request. That distorts the other figures.
func BenchmarkCosts(b *testing.B) {
	for _, row := range []struct {
		name string
		run  func(*measurement) map[string]float64
	}{
		{"watching", (*measurement).watching},
		{"size", (*measurement).size},
		{"faults", (*measurement).faults},
		{"empty", (*measurement).emptyMoves},
		{"data", (*measurement).fullMoves},
		{"comparison", (*measurement).comparison},
		{"sdk", (*measurement).movesUnderLoad},
		{"graceful-one-bucket", (*measurement).gracefulAndBack},
		{"graceful-ten-buckets", func(t *measurement) map[string]float64 { return t.graceful(10) }},
		{"graceful-load", (*measurement).gracefulUnderLoad},
		{"handover", func(t *measurement) map[string]float64 { return t.handover(10) }},
		{"busy-one-replica", func(t *measurement) map[string]float64 { return t.busyReboot(1, 1) }},
		{"busy-two-replicas", func(t *measurement) map[string]float64 { return t.busyReboot(1, 2) }},
		{"busy-three-buckets", func(t *measurement) map[string]float64 { return t.busyReboot(3, 2) }},
		{"busy-growth", (*measurement).busyGrowth},
		{"kill-one-bucket", func(t *measurement) map[string]float64 { return t.failover(1) }},
		{"kill-ten-buckets", func(t *measurement) map[string]float64 { return t.failover(10) }},
		{"rebuild-one-bucket", func(t *measurement) map[string]float64 { return t.rebuild(1) }},
		{"rebuild-ten-buckets", func(t *measurement) map[string]float64 { return t.rebuild(10) }},
		{"restart", (*measurement).restart},
		{"slow-disk-2ms", func(t *measurement) map[string]float64 {
			return t.share(slowness{diskRate: 3e6, delay: 2 * time.Millisecond})
		}},
		{"slow-disk-20ms", func(t *measurement) map[string]float64 {
			return t.share(slowness{diskRate: 3e6, delay: 20 * time.Millisecond})
		}},
		{"slow-link-2ms", func(t *measurement) map[string]float64 {
			return t.share(slowness{linkRate: 2e6, delay: 2 * time.Millisecond})
		}},
		{"slow-link-20ms", func(t *measurement) map[string]float64 {
			return t.share(slowness{linkRate: 2e6, delay: 20 * time.Millisecond})
		}},
	} {
		b.Run(row.name, func(b *testing.B) {
			require.False(b, *costsProfile && *costsKeep == "", "-costs.profile needs -costs.keep")
			current := &processCluster{t: b, dir: b.TempDir()}
			current.build()
			var costs figures
			for round := 1; b.Loop(); round++ {
				if *costsBefore != "" {
					costs.add("before-", measureProgram(b, *costsBefore, fmt.Sprint(row.name, "-before-", round), row.run))
				}
				costs.add("", measureProgram(b, current.path("shearpin"), fmt.Sprint(row.name, "-", round), row.run))
			}
			costs.report(b)
			for unit := range costs {
				if costs["before-"+unit] != nil {
					b.ReportMetric(costs.median(unit)/costs.median("before-"+unit), "x-"+unit)
				}
			}
		})
	}
}

// measurement is one run of a benchmark with one program.
type measurement struct {
	*hosts
	api *control.Client
	// kept is the folder for its logs and profiles, if there is one.
	kept string
	// prepare, if set, may change the cluster's files before it starts.
	prepare func()
}

func measureProgram(b *testing.B, program, name string, run func(*measurement) map[string]float64) map[string]float64 {
	t := &measurement{hosts: &hosts{processCluster: &processCluster{t: b, dir: b.TempDir()}}}
	program, err := filepath.Abs(program)
	require.NoError(b, err)
	require.NoError(b, os.Symlink(program, t.path("shearpin")))
	if *costsKeep != "" {
		t.kept = filepath.Join(*costsKeep, name)
		require.NoError(b, os.MkdirAll(t.kept, 0o700))
	}
	t.api = control.NewSocketClient(t.path("c.sock"))
	defer func() { // so that this cluster doesn't slow down the next
		t.api.Close()
		for _, p := range slices.Concat(t.managers, t.nodes) {
			p.kill()
			t.keep(p.name+".log", t.read(p.name+".log"))
		}
		assert.NoError(b, os.RemoveAll(t.path("cluster")))
	}()
	return run(t)
}

func (t *measurement) keep(name, content string) {
	if t.kept != "" {
		assert.NoError(t.t, os.WriteFile(filepath.Join(t.kept, name), []byte(content), 0o600))
	}
}

func (t *measurement) startCluster(vbuckets int, edits ...string) {
	managers := 1
	if *etcd != "" {
		managers = 3
	}
	t.hosts = initHosts(t.processCluster, *costsNodes, managers, append(edits, "vbuckets: 1024", fmt.Sprint("vbuckets: ", vbuckets))...)
	if t.prepare != nil {
		t.prepare()
	}
	t.start()
}

func (t *measurement) admin(node int) kv.Endpoint {
	return t.endpoint(node, kv.Credentials{User: "@ns_server", Password: strings.TrimSpace(t.read("cluster/n0/password"))})
}

// prepareSwap starts a cluster with documents on three nodes, and adds the fourth.
func (t *measurement) prepareSwap(vbuckets, documents, size int) {
	require.Equal(t.t, 4, *costsNodes, "-costs.nodes")
	t.startCluster(vbuckets, `- {name: "n3"`, "#", "256MiB", fmt.Sprint(256+2*documents*size>>20, "MiB"))
	t.addFourthNode()
	at := t.admin(0)
	data := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
	defer data.Close()
	t.writeDocuments(data, documents, size)
	t.awaitQuiet(t.engines)
}

func (t *measurement) addFourthNode() {
	system, err := strconv.Atoi(t.system)
	require.NoError(t.t, err)
	_, err = t.api.AddNode(t.t.Context(), rebalance.Node{
		Name: "n3", Addr: t.admin(3).Addr, SystemPort: system, Agent: hostAddress(3) + ":" + t.agent,
	})
	require.NoError(t.t, err)
}

// swap replaces the third node with the fourth, and returns the report and the CPU time.
func (t *measurement) swap() (report *rebalance.Report, used map[string]float64) {
	var out string
	used = t.cpuOf("rebalance", t.engines, func() { out = t.must("rebalance", "--keep", "n0,n1,n3", "--json") })
	t.keep("report.json", out)
	require.NoError(t.t, json.Unmarshal([]byte(out), &report))
	return report, used
}

// cpuOf returns the seconds of CPU time that each kind of process uses during some work.
func (t *measurement) cpuOf(name string, engines []*process, work func()) map[string]float64 {
	kinds := map[string][]*process{"engines": engines, "managers": t.managers, "own": slices.Concat(t.managers, t.agents)}
	if t.etcd != nil {
		kinds["etcd"] = t.etcd
	}
	if *costsProfile {
		defer t.profile(name, slices.Concat(kinds["own"], engines))()
	}
	used := map[string]float64{}
	for kind, processes := range kinds {
		used[kind] = -cpu(t.t, processes)
	}
	work()
	for kind, processes := range kinds {
		used[kind] += cpu(t.t, processes)
	}
	return used
}

// profile uses perf, which also sees the kernel, and needs no help from the programs.
func (t *measurement) profile(name string, processes []*process) (stop func()) {
	var pids []string
	var legend strings.Builder
	for _, p := range processes {
		pids = append(pids, p.pid(t.t))
		fmt.Fprintln(&legend, p.pid(t.t), p.name)
	}
	t.keep("pids", legend.String())
	perf := exec.CommandContext(t.t.Context(), "perf", "record", "-q", "-g", "-e", "cpu-clock", "-F", "499", "-p", strings.Join(pids, ","),
		"-o", filepath.Join(t.kept, name+".perf"), "--", "cat") // it records until cat ends
	perf.Stderr = os.Stderr
	input, err := perf.StdinPipe()
	require.NoError(t.t, err)
	require.NoError(t.t, perf.Start())
	return func() {
		assert.NoError(t.t, input.Close())
		assert.NoError(t.t, perf.Wait())
	}
}

// perUnit divides a rebalance's time and CPU time by an amount of work.
func perUnit(report *rebalance.Report, used map[string]float64, unit string, amount float64) map[string]float64 {
	costs := map[string]float64{unit: float64(report.Took) / amount, "own/engines": used["own"] / used["engines"]}
	for kind, seconds := range used {
		costs[kind+"-cpu-"+unit] = seconds / amount
	}
	return costs
}

func (t *measurement) emptyMoves() map[string]float64 {
	t.prepareSwap(*costsVBuckets, 10**costsVBuckets, 256)
	toAgents, toEngines := t.agentRequests(), t.engineRequests(0, 1)
	report, used := t.swap()
	moves := float64(len(report.Buckets[0].VBuckets))
	costs := perUnit(report, used, "ms/move", moves/1000)
	if toAgents > 0 {
		costs["agent-requests/move"] = float64(t.agentRequests()-toAgents) / moves
	}
	if toEngines > 0 { // the node that leaves is missing, because its counters are deleted with the bucket
		costs["remaining-engines-requests/move"] = float64(t.engineRequests(0, 1, 3)-toEngines) / moves
	}
	return costs
}

// agentRequests counts the requests that the manager has logged so far.
func (t *measurement) agentRequests() int {
	return strings.Count(t.read("manager.log"), "wrote DATA")
}

// engineRequests counts the requests for the first bucket that real engines have answered so far.
// Embedded nodes don't count them.
func (t *measurement) engineRequests(nodes ...int) (sum int) {
	for _, node := range nodes {
		requests, _ := t.engineTraffic(node, "orders")
		sum += requests
	}
	return sum
}

// engineTraffic returns how many requests for some buckets a real engine has answered so far, and
// how many bytes it has read and written for them.
func (t *measurement) engineTraffic(node int, buckets ...string) (requests, bytes int) {
	if *engine == "" {
		return 0, 0
	}
	client, err := kv.Connect(t.t.Context(), t.admin(node), "")
	require.NoError(t.t, err)
	defer func() { assert.NoError(t.t, client.Close()) }()
	for _, bucket := range buckets {
		require.NoError(t.t, client.SelectBucket(t.t.Context(), bucket))
		var byStatus map[string]int
		require.NoError(t.t, client.Stats(t.t.Context(), "responses", func(_, value string) {
			assert.NoError(t.t, json.Unmarshal([]byte(value), &byStatus))
		}))
		for _, count := range byStatus {
			requests += count
		}
		require.NoError(t.t, client.Stats(t.t.Context(), "", func(key, value string) {
			if key == "bytes_read" || key == "bytes_written" {
				n, err := strconv.Atoi(value)
				assert.NoError(t.t, err)
				bytes += n
			}
		}))
	}
	return requests, bytes
}

func (t *measurement) fullMoves() map[string]float64 {
	const size, megabytesEach = 4096, 19
	most := max(4, *costsMegabytes*3/2/megabytesEach) // the node has a copy of two thirds of the vbuckets
	vbuckets := 1 << (bits.Len(uint(most)) - 1)       // a bucket needs a power of two
	t.prepareSwap(vbuckets, vbuckets*megabytesEach*1e6/size, size)
	report, used := t.swap()
	return perUnit(report, used, "s/GB", float64(len(newCopies(report)))*megabytesEach/1000)
}

func (t *measurement) movesUnderLoad() map[string]float64 {
	documents := 10 * *costsVBuckets
	t.prepareSwap(*costsVBuckets, documents, 256)
	return t.underLoad(documents, func() { t.swap() })
}

// underLoad has an unmodified SDK begin 200 reads and 200 writes per second during some work. No
// request waits for another, so a slow one hides none.
func (t *measurement) underLoad(documents int, work func()) map[string]float64 {
	sdk := t.connectSDK(t.user("add", "load", "--role", "bucket_full_access:*"))
	defer func() { assert.NoError(t.t, sdk.Close(nil)) }()
	bucket := sdk.Bucket("orders")
	require.NoError(t.t,
		bucket.WaitUntilReady(killTimeout, &gocb.WaitUntilReadyOptions{ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue}}))
	var (
		requests sync.WaitGroup
		mu       sync.Mutex
		times    figures
	)
	begin := func(kind string, request func(key string) error) {
		requests.Go(func() {
			began := time.Now()
			assert.NoError(t.t, request(fmt.Sprint("document-", rand.IntN(documents))))
			took := time.Since(began)
			mu.Lock()
			defer mu.Unlock()
			times.add("", map[string]float64{kind: took.Seconds() * 1000})
		})
	}
	ctx, stop := context.WithCancel(t.t.Context())
	defer requests.Wait()
	defer stop()
	requests.Go(func() {
		ticks := time.NewTicker(5 * time.Millisecond)
		defer ticks.Stop()
		for ; ctx.Err() == nil; <-ticks.C {
			begin("read", func(key string) error { _, err := bucket.DefaultCollection().Get(key, nil); return err })
			begin("write", func(key string) error { _, err := bucket.DefaultCollection().Upsert(key, key, nil); return err })
		}
	})
	work()
	stop()
	requests.Wait()
	costs := map[string]float64{"s": float64(t.lastReport().Took)}
	for kind, all := range times {
		slices.Sort(all)
		costs["slowest-"+kind+"-ms"], costs["p99-"+kind+"-ms"] = all[len(all)-1], all[len(all)*99/100]
	}
	return costs
}

// failover kills an engine, and returns the times until all vbuckets take writes, and until all
// have their replica again. The failover and the rebuild are each set to begin after a second.
func (t *measurement) failover(buckets int) map[string]float64 {
	ctx, names := t.t.Context(), t.startBuckets(buckets)
	for i, engine := range t.engines {
		engine.addr = t.admin(i).Addr
	}
	last := len(t.engines) - 1
	probe, maps := serviceProbe{
		processCluster: t.processCluster, victim: t.engines[last], connections: map[[2]string]*kv.Client{},
	}, map[string]vbmap.Map{}
	for _, name := range names {
		var err error
		maps[name], err = t.api.Map(ctx, name)
		require.NoError(t.t, err)
		probe.connectToSuccessors(name, maps[name], t.admin(0))
	}
	t.awaitQuiet(t.engines)
	t.must("auto-failover", "on", "--after", "1s", "--rebuild-after", "1s")
	realtime.Jitter(time.Second + rand.N(time.Second)) // so that the fault comes anywhere between two health checks

	costs, began := map[string]float64{}, time.Now()
	phase := func(name string, work func()) {
		for kind, seconds := range t.cpuOf(name, t.engines[:last], func() { work(); costs[name+"-s"] = time.Since(began).Seconds() }) {
			costs[name+"-"+kind+"-cpu-s"] = seconds
		}
	}
	phase("serving", func() {
		t.keep("killed", time.Now().Format(time.RFC3339Nano))
		probe.victim.kill()
		var serving sync.WaitGroup
		for name, m := range maps {
			serving.Go(func() { probe.awaitService(name, m) })
		}
		serving.Wait()
	})
	phase("rebuilt", func() {
		for _, name := range names {
			t.awaitRebuild(name, probe.victim.name, began.Add(time.Duration(buckets)*killTimeout))
		}
	})
	return costs
}

// awaitRebuild waits until all chains of a bucket are complete without a lost node.
func (t *measurement) awaitRebuild(bucket, lost string, deadline time.Time) {
	ticks := time.NewTicker(200 * time.Millisecond)
	defer ticks.Stop()
	for ; ; <-ticks.C {
		m, err := t.api.Map(t.t.Context(), bucket)
		require.NoError(t.t, err)
		if !slices.ContainsFunc(m, func(c vbmap.Chain) bool { return slices.Contains(c, "") || c.Contains(lost) }) {
			return
		}
		require.True(t.t, time.Now().Before(deadline), "%s is not rebuilt", bucket)
	}
}
