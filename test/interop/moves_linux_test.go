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

// BenchmarkFiles compares DCP and files in turns, on two nodes and while a client reads and writes. It also reports the client's slowest
// requests, and the time for a plain copy of the same files with fsync. An active with too many documents in memory moves by DCP in both turns, so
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
			s, holder := newMovingSite(b, test.shape), 0
			if test.swap {
				s.rebalance("n0")
			}
			s.fill()
			var costs figures
			for b.Loop() {
				for _, method := range []rebalance.CopyMethod{rebalance.CopyDCP, rebalance.CopyFiles} {
					s.edit("--copy", string(method))
					var keep string
					if test.swap {
						holder = 1 - holder
						keep = s.nodes[holder].name
					} else {
						s.edit("--replicas", "0")
						s.rebalance("")
						s.edit("--replicas", "1")
					}
					s.settle()
					stop := s.work(*movesWrites)
					cost := s.measure(func() *rebalance.Report { return s.rebalance(keep) })
					cost["slowest-read-ms"], cost["slowest-write-ms"] = stop()
					costs.add(string(method)+"-", cost)
				}
				if *engine != "" {
					costs.add("", map[string]float64{"plain-copy-s/GB": s.plainCopy(s.nodes[holder])})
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

// movingShape is a cluster with one bucket. bucket and limits have further keys for its configuration.
type movingShape struct {
	nodes                     int
	agents                    bool
	vbuckets, documents, size int
	bucket, limits            string
}

// movingSite has nodes, agents and a manager as processes, so that their CPU time can be told apart.
type movingSite struct {
	*site
	movingShape
	nodes []*process
	// ours are the agents and the manager.
	ours []*process
	data *kvclient.Client
}

func newMovingSite(t testing.TB, shape movingShape) *movingSite {
	s := &movingSite{site: &site{t: t, dir: t.TempDir()}, movingShape: shape}
	s.build()
	login := fmt.Sprintf("credentials: {user: %q, password_env: SHEARPIN_PASSWORD}, allow_plain_auth: true", user)
	var nodes, seeds []string
	for i := range shape.nodes {
		name, addr, agent := fmt.Sprint("n", i), freeAddress(t), ""
		node := s.node(name, addr)
		node.start()
		if shape.agents {
			agent = "unix:" + s.path(name+".sock")
			s.launch("agent", "agent-"+name, fmt.Sprintf("{node: %s, engine: %q, listen: %q, state: %[1]s.state, %[4]s}", name, addr, agent, login))
			agent = fmt.Sprintf(", agent: %q", agent)
		}
		s.nodes, seeds = append(s.nodes, node), append(seeds, addr)
		nodes = append(nodes, fmt.Sprintf("{name: %s, addr: %q, disk: 20GiB%s}", name, addr, agent))
	}
	s.manager = s.launch("serve", "manager", fmt.Sprintf("{store: store.db, control: {socket: c.sock}, %s, limits: {%s}, nodes: [%s], buckets: [{name: %s, vbuckets: %d, %s}]}",
		login, shape.limits, strings.Join(nodes, ", "), bucketName, shape.vbuckets, shape.bucket))
	s.eventually("the bucket is there", func() error {
		_, err := s.command("buckets", "map", bucketName)
		return err
	})
	s.idle()
	s.data = kvclient.New(kvclient.Options{Bucket: bucketName, Seeds: seeds, Credentials: kv.Credentials{User: user, Password: password}})
	t.Cleanup(s.data.Close)
	return s
}

func (s *movingSite) launch(command, name, config string) *process {
	require.NoError(s.t, os.WriteFile(s.path(name+".yaml"), []byte(config), 0o600))
	p := s.shearpin(name, command, "--config", s.path(name+".yaml"))
	p.start()
	s.ours = append(s.ours, p)
	return p
}

func (s *movingSite) edit(args ...string) {
	_, err := s.command(append([]string{"buckets", "edit", bucketName}, args...)...)
	require.NoError(s.t, err)
}

// rebalance runs a rebalance to its end, and returns its report. Without keep it uses all nodes.
func (s *movingSite) rebalance(keep string) *rebalance.Report {
	args := []string{"rebalance"}
	if keep != "" {
		args = append(args, "--keep", keep)
	}
	_, err := s.command(args...)
	require.NoError(s.t, err)
	return s.lastReport()
}

func (s *site) lastReport() *rebalance.Report {
	api := control.NewSocketClient(s.path("c.sock"))
	defer api.Close()
	reports, err := api.Reports(s.t.Context())
	require.NoError(s.t, err)
	last := slices.MaxFunc(reports, func(a, b rebalance.Report) int { return a.Started.Compare(b.Started) })
	report, err := api.Report(s.t.Context(), last.ID)
	require.NoError(s.t, err)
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
func (s *movingSite) fill() {
	s.writeDocuments(s.data, s.documents, s.size)
	s.settle()
}

// writeDocuments writes documents that can't be compressed.
func (s *site) writeDocuments(data *kvclient.Client, documents, size int) {
	random := rand.NewChaCha8([32]byte{})
	for first := 0; first < documents; first += 1000 {
		var batch []mcbp.Packet
		for i := first; i < min(first+1000, documents); i++ {
			value := make([]byte, size)
			_, _ = random.Read(value) // it never fails
			batch = append(batch, mcbp.Packet{Opcode: mcbp.OpSet, Extras: make([]byte, 8), Key: fmt.Append(nil, "document-", i), Value: value})
		}
		answers, err := data.Batch(s.t.Context(), batch)
		require.NoError(s.t, err)
		for _, answer := range answers {
			require.Equal(s.t, mcbp.StatusSuccess, answer.Status())
		}
	}
}

func (s *movingSite) settle() { s.awaitQuiet(s.nodes) }

// awaitQuiet waits until the engines have finished their work in the background, such as flushing and compacting.
func (s *site) awaitQuiet(engines []*process) {
	s.eventually("the engines are idle", func() error {
		before := cpu(s.t, engines)
		realtime.Observe(500 * time.Millisecond)
		if used := cpu(s.t, engines) - before; used > 0.15 {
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
func (s *movingSite) measure(run func() *rebalance.Report) map[string]float64 {
	engines, ours := cpu(s.t, s.nodes), cpu(s.t, s.ours)
	report := run()
	engines, ours = cpu(s.t, s.nodes)-engines, cpu(s.t, s.ours)-ours
	gigabytes := float64(len(newCopies(report))*s.documents/s.vbuckets*s.size) / 1e9
	files := slices.DeleteFunc(newCopies(report), func(built rebalance.CopyReport) bool { return built.By != rebalance.CopyFiles })
	return map[string]float64{
		"s/GB": float64(report.Took) / gigabytes, "engines-cpu-s/GB": engines / gigabytes, "own-cpu-s/GB": ours / gigabytes,
		"share-as-files": float64(len(files)) / float64(len(newCopies(report))),
	}
}

// work writes and reads documents until stop is called. That checks that all acknowledged writes are there, and returns the times of the
// slowest requests in milliseconds.
func (s *movingSite) work(perSecond int) (stop func() (read, write float64)) {
	const clients = 4
	ctx, cancel := context.WithCancel(s.t.Context())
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
				if _, err := s.data.Set(s.t.Context(), key, kv.Item{Value: []byte(key)}); err == nil { // a failed write gives no guarantee
					written[c] = append(written[c], key)
				}
				writes[c], began = max(writes[c], time.Since(began)), time.Now()
				_, err := s.data.Get(s.t.Context(), fmt.Sprint("document-", rand.IntN(s.documents)))
				assert.NoError(s.t, err)
				reads[c] = max(reads[c], time.Since(began))
			}
		})
	}
	return func() (read, write float64) {
		cancel()
		all.Wait()
		for _, key := range slices.Concat(written[:]...) {
			item, err := s.data.Get(s.t.Context(), key)
			require.NoError(s.t, err, "an acknowledged write is missing")
			require.Equal(s.t, key, string(item.Value))
		}
		return slices.Max(reads[:]).Seconds() * 1000, slices.Max(writes[:]).Seconds() * 1000
	}
}

// files returns the files of a node whose paths match.
func (s *movingSite) files(node *process, matches func(path string) bool) (paths []string) {
	require.NoError(s.t, filepath.WalkDir(s.path(node.name), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && matches(path) {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

// plainCopy copies an engine's files one after the other, and returns the seconds per GB of documents.
func (s *movingSite) plainCopy(node *process) float64 {
	s.settle()
	began := time.Now()
	for _, path := range s.files(node, func(path string) bool { return strings.Contains(path, ".couch.") }) {
		content, err := os.ReadFile(path)
		require.NoError(s.t, err)
		file, err := os.Create(s.path("plain-copy"))
		require.NoError(s.t, err)
		_, err = file.Write(content)
		require.NoError(s.t, errors.Join(err, file.Sync(), file.Close()))
	}
	return time.Since(began).Seconds() / (float64(s.documents*s.size) / 1e9)
}
