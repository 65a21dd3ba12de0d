package clustertest

import (
	"context"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// World is a managed cluster of embedded nodes, with one bucket. It is closed when its test ends.
type World struct {
	T       *testing.T
	Ctx     context.Context
	Nodes   map[string]*kvnode.Node
	Cluster *rebalance.Cluster
	Bucket  rebalance.BucketConfig

	kit *rebalancetest.Kit
	// connecting guards clients. Virtual time would stand still while a goroutine waits
	// for a mutex.
	connecting chan struct{}
	clients    map[connection]*kv.Client
}

// Admin is the user that the nodes of a [World] accept.
var Admin = testbed.Admin

// Orders is the bucket of most tests.
var Orders = rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}

// Option changes the manager's configuration before the cluster is opened.
type Option func(*rebalance.Config)

// New starts the nodes n0, n1, …, makes the first of them members, and creates a bucket on these.
// The periodic janitor runs only once an hour. The test runs in parallel with others, because it
// mostly waits.
func New(t *testing.T, nodes, members int, bucket rebalance.BucketConfig, options ...Option) *World {
	t.Helper()
	return NewWith(t, nodes, members, bucket, func(*kvnode.Options) {}, options...)
}

// NewOnDisk is like [New], but all nodes are members, and keep their data over a restart.
func NewOnDisk(t *testing.T, nodes int, bucket rebalance.BucketConfig) *World {
	t.Helper()
	return NewWith(t, nodes, nodes, bucket, func(o *kvnode.Options) { o.Dir, o.DiskNoSync = t.TempDir(), true })
}

// LikeRealEngines is for [NewWith]. After a restart, such nodes have no bucket until it is created
// again, and admit no clients by themselves.
func LikeRealEngines(t *testing.T) func(*kvnode.Options) {
	return func(o *kvnode.Options) {
		o.Dir = t.TempDir()
		o.DiskNoSync = true
		o.BucketsOnDemand = true
	}
}

// NewWith is like [New], but lets tune change the options of each node.
func NewWith(t *testing.T, nodes, members int, bucket rebalance.BucketConfig, tune func(*kvnode.Options), options ...Option) *World {
	t.Helper()
	if Network(t) == nil {
		t.Parallel()
		checkGoroutinesEnd(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	w := &World{
		T: t, Ctx: ctx, Nodes: map[string]*kvnode.Node{}, Bucket: bucket,
		connecting: make(chan struct{}, 1), clients: map[connection]*kv.Client{},
	}
	w.kit = startKit(t, nodes, tune)
	config := w.kit.Config()
	for _, node := range config.Nodes {
		w.Nodes[node.Name] = w.kit.Engine(node.Name)
	}
	config.Nodes = config.Nodes[:members]
	config.JanitorInterval = time.Hour
	config.Dial = Dialer(t, rebalancetest.Manager)
	config.Store, config.DivergedFolder = nil, "" // the library's defaults need tests too
	for _, option := range options {
		option(&config)
	}
	w.Cluster = Open(t, config)
	bucket.AnyVBuckets, bucket.NoReplicas = true, bucket.Replicas == 0
	require.NoError(t, w.Cluster.CreateBucket(ctx, bucket))
	return w
}

// startKit starts nodes that have no disks, unless tune gives them some.
func startKit(t *testing.T, nodes int, tune func(*kvnode.Options)) *rebalancetest.Kit {
	t.Helper()
	return rebalancetest.Start(t, rebalancetest.Options{Nodes: nodes, Log: Log(), ConfigureEngine: func(o *kvnode.Options) {
		o.Dir = ""
		o.DiskNoSync = false
		o.BucketsOnDemand = false
		if Network(t) == nil {
			o.Listener, o.Dial = nil, nil
		}
		tune(o)
	}})
}

// StartEngine starts a node outside any [World], in real time. The result describes that node under
// any name.
func StartEngine(t *testing.T) (named func(name string) rebalance.Node) {
	t.Helper()
	node := startKit(t, 1, func(o *kvnode.Options) {
		o.Name = "engine"
		o.User = ""
		o.Password = ""
	}).Engine("n0")
	return func(name string) rebalance.Node { return rebalance.Node{Name: name, Addr: node.Addr()} }
}

// Open opens a manager, and closes it when the test ends.
func Open(t *testing.T, config rebalance.Config) *rebalance.Cluster {
	t.Helper()
	if config.Log == nil {
		config.Log = Log()
	}
	return testbed.OpenManager(t, config)
}

// Log returns a logger that discards everything, unless SHEARPIN_TEST_LOG is set.
func Log() *slog.Logger {
	if os.Getenv("SHEARPIN_TEST_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// Node describes a node as the manager needs it.
func (w *World) Node(name string) rebalance.Node {
	return rebalance.Node{Name: name, Addr: w.Nodes[name].Addr()}
}

// Kill crashes a node.
func (w *World) Kill(name string) {
	require.Same(w.T, w.kit.Engine(name), w.Nodes[name], "a test that replaces an engine must kill it directly")
	w.kit.Kill(name)
	w.ForgetClient(name)
}

// StartAgain starts a node that was stopped or killed, and waits for its warm-up.
func (w *World) StartAgain(name string) {
	w.T.Helper()
	w.kit.Restart(name)
	require.NoError(w.T, w.Nodes[name].Warm(w.Ctx))
}

// Restart stops nodes cleanly, and starts them again once all are down.
func (w *World) Restart(nodes ...string) {
	w.T.Helper()
	for _, name := range nodes {
		require.NoError(w.T, w.Nodes[name].Stop())
		w.ForgetClient(name)
	}
	for _, name := range nodes {
		w.kit.Restart(name)
	}
}

// Rebalance runs a rebalance to its end, regardless of its outcome.
func (w *World) Rebalance(request rebalance.Request) *rebalance.Report {
	w.T.Helper()
	run, err := w.Cluster.Rebalance(w.Ctx, request)
	require.NoError(w.T, err)
	report, err := run.Wait(w.Ctx)
	require.NoError(w.T, err)
	return report
}

// FailOver fails nodes over, and checks that CheckFailover has predicted the result.
func (w *World) FailOver(nodes ...string) *rebalance.FailoverReport {
	w.T.Helper()
	request := rebalance.FailoverRequest{Nodes: nodes}
	state, err := w.Cluster.State(w.Ctx)
	require.NoError(w.T, err)
	predicted, err := w.Cluster.CheckFailover(w.Ctx, request)
	require.NoError(w.T, err)
	report, err := w.Cluster.Failover(w.Ctx, request)
	require.NoError(w.T, err)
	if state != rebalance.Idle { // vbuckets have moved since the prediction
		return report
	}
	require.Len(w.T, predicted.Buckets, len(report.Buckets))
	for i, b := range report.Buckets {
		require.Equal(w.T, b.Shortened, predicted.Buckets[i].Shortened, b.Name)
		require.Equal(w.T, b.Reasons, predicted.Buckets[i].Reasons, b.Name)
	}
	return report
}

// Janitor runs the janitor once.
func (w *World) Janitor() rebalance.JanitorReport {
	w.T.Helper()
	report, err := w.Cluster.Janitor(w.Ctx)
	require.NoError(w.T, err)
	return report
}

// ActivesOn counts the copies that are active on a node, regardless of the map.
func (w *World) ActivesOn(name string) int {
	w.T.Helper()
	infos, err := w.Client(name).VBuckets(w.Ctx)
	require.NoError(w.T, err)
	actives := 0
	for _, info := range infos {
		if info.State == mcbp.VBucketActive {
			actives++
		}
	}
	return actives
}

// RequireClean checks that the nodes have exactly the copies that the map lists.
func (w *World) RequireClean() {
	w.T.Helper()
	m := w.Map()
	for name := range w.Nodes {
		client := w.Client(name)
		if client == nil {
			require.NotContains(w.T, m.Nodes(), name)
			continue
		}
		infos, err := client.VBuckets(w.Ctx)
		require.NoError(w.T, err)
		for vb, chain := range m {
			state := mcbp.VBucketMissing
			switch {
			case chain.Active() == name:
				state = mcbp.VBucketActive
			case chain.Contains(name):
				state = mcbp.VBucketReplica
			}
			require.Equal(w.T, state, infos[uint16(vb)].State, "vb %d on %s", vb, name)
			if state == mcbp.VBucketActive {
				require.Equal(w.T, [][]string{chain}, infos[uint16(vb)].Topology, "vb %d on %s", vb, name)
			}
		}
	}
}
