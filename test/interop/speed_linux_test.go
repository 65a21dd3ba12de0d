package interop

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

const (
	speedRounds  = 5
	speedClients = 64
	speedKeys    = 10_000
	speedTime    = time.Second
)

// BenchmarkNodeBesideEngine measures the embedded node, as a process with a disk. If -engine names
// a real engine, gocb uses them in turns. It then reports the node's throughput and CPU per
// operation relative to the engine: 2 means twice as many operations, or twice the CPU.
func BenchmarkNodeBesideEngine(b *testing.B) {
	pc := &processCluster{t: b, dir: b.TempDir()}
	pc.build()
	ours := pc.contestant("node", pc.embeddedNode)
	var theirs *contestant
	if *engine != "" {
		theirs = pc.contestant("engine", pc.node)
	}

	value := map[string]string{"text": string(bytes.Repeat([]byte("x"), 200))}
	for _, work := range []struct {
		name string
		act  func(c *gocb.Collection, key string) error
	}{
		{"sets", func(c *gocb.Collection, key string) error {
			_, err := c.Upsert(key, value, nil)
			return err
		}},
		{"gets", func(c *gocb.Collection, key string) error {
			_, err := c.Get(key, nil)
			return err
		}},
		{"durable-sets", func(c *gocb.Collection, key string) error {
			_, err := c.Upsert(key, value, &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelMajority})
			return err
		}},
	} {
		b.Run(work.name, func(b *testing.B) {
			var node, reference throughput
			for b.Loop() {
				for range speedRounds {
					node.add(ours.run(b, work.act))
					if theirs != nil {
						reference.add(theirs.run(b, work.act))
					}
				}
			}
			b.ReportMetric(0, "ns/op")
			if theirs != nil {
				b.ReportMetric(float64(node.operations)/float64(reference.operations), "x-operations")
				b.ReportMetric(node.cost()/reference.cost(), "x-cpu/operation")
			}
			b.ReportMetric(float64(node.operations)/(float64(b.N)*speedRounds*speedTime.Seconds()), "operations/s")
		})
	}
}

// throughput is how many operations a node did, and the CPU ticks that they took it.
type throughput struct{ operations, ticks int64 }

func (tp *throughput) add(more throughput) {
	tp.operations += more.operations
	tp.ticks += more.ticks
}

func (tp *throughput) cost() float64 { return float64(tp.ticks) / float64(tp.operations) }

// contestant is one node that has all of a bucket, and a client.
type contestant struct {
	process    *process
	collection *gocb.Collection
}

func (pc *processCluster) contestant(name string, begin func(name, addr string) *process) *contestant {
	addr := freeAddress(pc.t)
	node := begin(name, addr)
	node.start()
	ctx, cancel := context.WithTimeout(pc.t.Context(), testTimeout)
	defer cancel()
	cluster, err := rebalance.Open(ctx, rebalance.Config{
		Credentials: kv.Credentials{User: user, Password: password}, Log: slog.New(slog.DiscardHandler),
		Nodes: []rebalance.Node{{Name: name, Addr: addr}},
	})
	require.NoError(pc.t, err)
	pc.t.Cleanup(func() { _ = cluster.Close(context.Background()) })
	require.NoError(pc.t, cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: bucketName, VBuckets: vbuckets, NoReplicas: true}))
	client, err := gocb.Connect("couchbase://"+addr, gocb.ClusterOptions{
		Username: user, Password: password, AppTelemetryConfig: gocb.AppTelemetryConfig{Disabled: true},
	})
	require.NoError(pc.t, err)
	pc.t.Cleanup(func() { _ = client.Close(nil) })
	bucket := client.Bucket(bucketName)
	require.NoError(pc.t,
		bucket.WaitUntilReady(testTimeout, &gocb.WaitUntilReadyOptions{ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue}}))
	return &contestant{node, bucket.DefaultCollection()}
}

// run lets all clients work for a while.
func (c *contestant) run(b *testing.B, act func(c *gocb.Collection, key string) error) (tp throughput) {
	var done atomic.Int64
	before, end := c.process.ticks(b), time.Now().Add(speedTime)
	var clients sync.WaitGroup
	for client := range speedClients {
		clients.Go(func() {
			for i := client; time.Now().Before(end); i += speedClients {
				if err := act(c.collection, fmt.Sprintf("document-%d", i%speedKeys)); err != nil {
					b.Errorf("%s: %v", c.process.name, err)
					return
				}
				done.Add(1)
			}
		})
	}
	clients.Wait()
	return throughput{done.Load(), c.process.ticks(b) - before}
}

// pid is the program's process ID. The shell around it has only one child.
func (p *process) pid(b testing.TB) string {
	shell := strconv.Itoa(p.cmd.Process.Pid)
	children, err := os.ReadFile("/proc/" + shell + "/task/" + shell + "/children")
	require.NoError(b, err)
	return string(bytes.TrimSpace(children))
}

// ticks is the CPU time that the program has used so far, in the kernel's units.
func (p *process) ticks(b testing.TB) int64 {
	stat, err := os.ReadFile("/proc/" + p.pid(b) + "/stat")
	require.NoError(b, err)
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:]) // from the third on
	var total int64
	for _, at := range []int{11, 12} { // user and system
		ticks, err := strconv.ParseInt(string(fields[at]), 10, 64)
		require.NoError(b, err)
		total += ticks
	}
	return total
}
