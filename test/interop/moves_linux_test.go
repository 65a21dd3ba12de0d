package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var movesWrites = flag.Int("moves.writes", 500, "the writes per second in BenchmarkFiles, and as many reads")

// BenchmarkFiles compares DCP and files in turns, on two nodes and while a client reads and writes.
// It also reports the client's slowest requests, and the time for a plain copy of the same files
// with fsync. An active with too many documents in memory moves by DCP in both turns, so
// share-as-files says how many copies really were files.
func BenchmarkFiles(b *testing.B) {
	for _, test := range []struct {
		name  string
		shape movingShape
		// swap moves the actives to the other node. Otherwise the other node gets replicas.
		swap bool
	}{
		{"replicas", movingShape{vbuckets: 16, documents: 320_000, bucket: "quota: 1GiB"}, false},
		{"small-replicas", movingShape{vbuckets: 64, documents: 64_000, bucket: "quota: 1GiB"}, false},
		{"actives", movingShape{vbuckets: 16, documents: 320_000, bucket: "quota: 64MiB"}, true},
	} {
		b.Run(test.name, func(b *testing.B) {
			test.shape.nodes, test.shape.size, test.shape.bucket = 2, 1024, test.shape.bucket+", replicas: 0, eviction: full_eviction"
			mc, holder := newMovingCluster(b, test.shape), 0
			if test.swap {
				mc.rebalance("n0")
			}
			mc.fill()
			var costs figures
			for b.Loop() {
				for _, method := range []rebalance.CopyMethod{rebalance.CopyDCP, rebalance.CopyFiles} {
					mc.edit("--copy", string(method))
					var keep string
					if test.swap {
						holder = 1 - holder
						keep = mc.nodes[holder].name
					} else {
						mc.edit("--replicas", "0")
						mc.rebalance("")
						mc.edit("--replicas", "1")
					}
					mc.settle()
					stop := mc.work(*movesWrites)
					cost := mc.measure(func() *rebalance.Report { return mc.rebalance(keep) })
					cost["slowest-read-ms"], cost["slowest-write-ms"] = stop()
					costs.add(string(method)+"-", cost)
				}
				if *engine != "" {
					costs.add("", map[string]float64{"plain-copy-s/GB": mc.plainCopy(mc.nodes[holder])})
				}
			}
			costs.report(b)
			for _, unit := range []string{"s/GB", "engines-cpu-s/GB"} {
				b.ReportMetric(costs.median("files-"+unit)/costs.median("dcp-"+unit), "x-"+unit)
			}
		})
	}
}

// figures are the results of all rounds, by unit.
type figures map[string][]float64

func (f *figures) add(prefix string, round map[string]float64) {
	if *f == nil {
		*f = figures{}
	}
	for unit, value := range round {
		(*f)[prefix+unit] = append((*f)[prefix+unit], value)
	}
}

func (f *figures) median(unit string) float64 {
	return slices.Sorted(slices.Values((*f)[unit]))[len((*f)[unit])/2]
}

func (f *figures) report(b *testing.B) {
	b.ReportMetric(0, "ns/op")
	for unit := range *f {
		b.ReportMetric(f.median(unit), unit)
	}
}

// movingShape is a cluster with one bucket. bucket and limits have further keys for its
// configuration.
type movingShape struct {
	nodes                     int
	agents                    bool
	vbuckets, documents, size int
	bucket, limits            string
}

// movingCluster has nodes, agents and a manager as processes, so that their CPU time can be
// distinguished.
type movingCluster struct {
	*processCluster
	movingShape
	nodes []*process
	// ours are the agents and the manager.
	ours []*process
	data *kvclient.Client
}

func newMovingCluster(t testing.TB, shape movingShape) *movingCluster {
	mc := &movingCluster{processCluster: &processCluster{t: t, dir: t.TempDir()}, movingShape: shape}
	mc.build()
	login := fmt.Sprintf("credentials: {user: %q, password_env: SHEARPIN_PASSWORD}, allow_plain_auth: true", user)
	var nodes, seeds []string
	for i := range shape.nodes {
		name, addr, agent := fmt.Sprint("n", i), freeAddress(t), ""
		node := mc.node(name, addr)
		node.start()
		if shape.agents {
			agent = "unix:" + mc.path(name+".sock")
			mc.launch("agent", "agent-"+name,
				fmt.Sprintf("{node: %s, engine: %q, listen: %q, state: %[1]s.state, %[4]s}", name, addr, agent, login))
			agent = fmt.Sprintf(", agent: %q", agent)
		}
		mc.nodes, seeds = append(mc.nodes, node), append(seeds, addr)
		nodes = append(nodes, fmt.Sprintf("{name: %s, addr: %q, disk: 20GiB%s}", name, addr, agent))
	}
	mc.manager = mc.launch("serve", "manager",
		fmt.Sprintf("{store: store.db, control: {socket: c.sock}, %s, limits: {%s}, nodes: [%s], buckets: [{name: %s, vbuckets: %d, %s}]}",
			login, shape.limits, strings.Join(nodes, ", "), bucketName, shape.vbuckets, shape.bucket))
	mc.eventually("the bucket is there", func() error {
		_, err := mc.command("buckets", "map", bucketName)
		return err
	})
	mc.idle()
	mc.data = kvclient.New(kvclient.Options{Bucket: bucketName, Seeds: seeds, Credentials: kv.Credentials{User: user, Password: password}})
	t.Cleanup(mc.data.Close)
	return mc
}

func (mc *movingCluster) launch(command, name, config string) *process {
	require.NoError(mc.t, os.WriteFile(mc.path(name+".yaml"), []byte(config), 0o600))
	p := mc.shearpin(name, command, "--config", mc.path(name+".yaml"))
	p.start()
	mc.ours = append(mc.ours, p)
	return p
}

func (mc *movingCluster) edit(args ...string) {
	_, err := mc.command(append([]string{"buckets", "edit", bucketName}, args...)...)
	require.NoError(mc.t, err)
}

// rebalance runs a rebalance to its end, and returns its report. Without keep it uses all nodes.
func (mc *movingCluster) rebalance(keep string) *rebalance.Report {
	args := []string{"rebalance"}
	if keep != "" {
		args = append(args, "--keep", keep)
	}
	_, err := mc.command(args...)
	require.NoError(mc.t, err)
	return mc.lastReport()
}

func (pc *processCluster) lastReport() *rebalance.Report {
	api := control.NewSocketClient(pc.path("c.sock"))
	defer api.Close()
	reports, err := api.Reports(pc.t.Context())
	require.NoError(pc.t, err)
	last := slices.MaxFunc(reports, func(a, b rebalance.Report) int { return a.Started.Compare(b.Started) })
	report, err := api.Report(pc.t.Context(), last.ID)
	require.NoError(pc.t, err)
	return report
}

// newCopies returns the copies that a rebalance has built.
func newCopies(report *rebalance.Report) (copies []rebalance.CopyReport) {
	for _, move := range report.Buckets[0].VBuckets {
		for _, built := range move.Copies {
			if !move.Before.Contains(built.Node) {
				copies = append(copies, built)
			}
		}
	}
	return copies
}

// fill writes the documents, and waits until the engines have replicated and flushed them.
func (mc *movingCluster) fill() {
	mc.writeDocuments(mc.data, mc.documents, mc.size)
	mc.settle()
}

// writeDocuments writes documents that can't be compressed.
func (pc *processCluster) writeDocuments(data *kvclient.Client, documents, size int) {
	random := rand.NewChaCha8([32]byte{})
	for first := 0; first < documents; first += 1000 {
		var batch []mcbp.Packet
		for i := first; i < min(first+1000, documents); i++ {
			value := make([]byte, size)
			_, _ = random.Read(value) // it never fails
			batch = append(batch, mcbp.Packet{
				Opcode: mcbp.OpSet, Extras: make([]byte, 8), Key: fmt.Append(nil, "document-", i), Value: value,
			})
		}
		answers, err := data.Batch(pc.t.Context(), batch)
		require.NoError(pc.t, err)
		for _, answer := range answers {
			require.Equal(pc.t, mcbp.StatusSuccess, answer.Status())
		}
	}
}

func (mc *movingCluster) settle() { mc.awaitQuiet(mc.nodes) }

// awaitQuiet waits until the engines have finished their work in the background, such as flushing
// and compacting.
func (pc *processCluster) awaitQuiet(engines []*process) {
	pc.eventually("the engines are idle", func() error {
		before := cpu(pc.t, engines)
		realtime.Observe(500 * time.Millisecond)
		if used := cpu(pc.t, engines) - before; used > 0.15 {
			return fmt.Errorf("they have used %.2f s of CPU in half a second", used)
		}
		return nil
	})
}

// cpu returns the CPU time of processes so far, in seconds.
func cpu(t testing.TB, processes []*process) (seconds float64) {
	const ticksPerSecond = 100
	for _, p := range processes {
		seconds += float64(p.ticks(t)) / ticksPerSecond
	}
	return seconds
}

// measure returns the costs of a rebalance.
func (mc *movingCluster) measure(run func() *rebalance.Report) map[string]float64 {
	engines, ours := cpu(mc.t, mc.nodes), cpu(mc.t, mc.ours)
	report := run()
	engines, ours = cpu(mc.t, mc.nodes)-engines, cpu(mc.t, mc.ours)-ours
	gigabytes := float64(len(newCopies(report))*mc.documents/mc.vbuckets*mc.size) / 1e9
	files := slices.DeleteFunc(newCopies(report), func(built rebalance.CopyReport) bool { return built.By != rebalance.CopyFiles })
	return map[string]float64{
		"s/GB": float64(report.Took) / gigabytes, "engines-cpu-s/GB": engines / gigabytes, "own-cpu-s/GB": ours / gigabytes,
		"share-as-files": float64(len(files)) / float64(len(newCopies(report))),
	}
}

// work writes and reads documents until stop is called. That checks that all acknowledged writes
// are there, and returns the times of the slowest requests in milliseconds.
func (mc *movingCluster) work(perSecond int) (stop func() (read, write float64)) {
	const clients = 4
	ctx, cancel := context.WithCancel(mc.t.Context())
	run := rand.Uint64()
	var all sync.WaitGroup
	var reads, writes [clients]time.Duration
	var written [clients][]string
	for c := range min(clients, perSecond) {
		all.Go(func() {
			ticks := time.NewTicker(clients * time.Second / time.Duration(perSecond))
			defer ticks.Stop()
			for ; ctx.Err() == nil; <-ticks.C {
				key, began := fmt.Sprint(run, "-", c, "-", len(written[c])), time.Now()
				// a failed write gives no guarantee
				if _, err := mc.data.Set(mc.t.Context(), key, kv.Item{Value: []byte(key)}); err == nil {
					written[c] = append(written[c], key)
				}
				writes[c], began = max(writes[c], time.Since(began)), time.Now()
				_, err := mc.data.Get(mc.t.Context(), fmt.Sprint("document-", rand.IntN(mc.documents)))
				assert.NoError(mc.t, err)
				reads[c] = max(reads[c], time.Since(began))
			}
		})
	}
	return func() (read, write float64) {
		cancel()
		all.Wait()
		for _, key := range slices.Concat(written[:]...) {
			item, err := mc.data.Get(mc.t.Context(), key)
			require.NoError(mc.t, err, "an acknowledged write is missing")
			require.Equal(mc.t, key, string(item.Value))
		}
		return slices.Max(reads[:]).Seconds() * 1000, slices.Max(writes[:]).Seconds() * 1000
	}
}

// files returns the files of a node whose paths match.
func (mc *movingCluster) files(node *process, matches func(path string) bool) (paths []string) {
	require.NoError(mc.t, filepath.WalkDir(mc.path(node.name), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && matches(path) {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

// plainCopy copies an engine's files one after the other, and returns the seconds per GB of
// documents.
func (mc *movingCluster) plainCopy(node *process) float64 {
	mc.settle()
	began := time.Now()
	for _, path := range mc.files(node, func(path string) bool { return strings.Contains(path, ".couch.") }) {
		content, err := os.ReadFile(path)
		require.NoError(mc.t, err)
		file, err := os.Create(mc.path("plain-copy"))
		require.NoError(mc.t, err)
		_, err = file.Write(content)
		require.NoError(mc.t, errors.Join(err, file.Sync(), file.Close()))
	}
	return time.Since(began).Seconds() / (float64(mc.documents*mc.size) / 1e9)
}
