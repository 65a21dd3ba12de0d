package clustertest

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// World is a managed cluster of embedded nodes, with one bucket. It is closed when its test ends.
type World struct {
	T       *testing.T
	Ctx     context.Context
	Nodes   map[string]*kvnode.Node
	Cluster *rebalance.Cluster
	Bucket  rebalance.BucketConfig

	// connecting guards clients. Virtual time would stand still while a goroutine waits for a mutex.
	connecting chan struct{}
	clients    map[connection]*kv.Client
}

// Admin is the user that the nodes of a [World] accept.
var Admin = kv.Credentials{User: "manager", Password: "secret"}

// Orders is the bucket of most tests.
var Orders = rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}

// Option changes the manager's configuration before the cluster is opened.
type Option func(*rebalance.Config)

// New starts the nodes n0, n1, …, makes the first of them members, and creates a bucket on these. The periodic janitor runs only once an
// hour. The test runs in parallel with others, because it mostly waits.
func New(t *testing.T, nodes, members int, bucket rebalance.BucketConfig, options ...Option) *World {
	t.Helper()
	return NewWith(t, nodes, members, bucket, func(*kvnode.Options) {}, options...)
}

// NewOnDisk is like [New], but all nodes are members, and keep their data over a restart.
func NewOnDisk(t *testing.T, nodes int, bucket rebalance.BucketConfig) *World {
	t.Helper()
	return NewWith(t, nodes, nodes, bucket, func(o *kvnode.Options) { o.Dir, o.DiskNoSync = t.TempDir(), true })
}

// LikeRealEngines is for [NewWith]. After a restart, such nodes have no bucket until it is created again, and admit no clients by themselves.
func LikeRealEngines(t *testing.T) func(*kvnode.Options) {
	return func(o *kvnode.Options) { o.Dir, o.DiskNoSync, o.BucketsOnDemand = t.TempDir(), true, true }
}

// NewWith is like [New], but lets tune change the options of each node.
func NewWith(t *testing.T, nodes, members int, bucket rebalance.BucketConfig, tune func(*kvnode.Options), options ...Option) *World {
	t.Helper()
	network := Network(t)
	if network == nil {
		t.Parallel()
		checkGoroutinesEnd(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	w := &World{T: t, Ctx: ctx, Nodes: map[string]*kvnode.Node{}, Bucket: bucket, connecting: make(chan struct{}, 1), clients: map[connection]*kv.Client{}}
	log := Log()
	config := rebalance.Config{Credentials: Admin, Log: log, JanitorInterval: time.Hour, Dial: Dialer(t, "manager")}
	config.Management.Disabled = network != nil // it needs a socket
	for i := range nodes {
		name := fmt.Sprintf("n%d", i)
		options := kvnode.Options{Name: name, User: Admin.User, Password: Admin.Password, Log: log}
		if network != nil {
			options.Listener = network.Listen(name + ":11210")
		}
		tune(&options)
		node, err := kvnode.Start(options)
		require.NoError(t, err)
		t.Cleanup(func() { _ = node.Close() })
		w.Nodes[name] = node
		if i < members {
			config.Nodes = append(config.Nodes, w.Node(name))
		}
	}
	for _, option := range options {
		option(&config)
	}
	cluster, err := rebalance.Open(ctx, config)
	require.NoError(t, err)
	w.Cluster = cluster
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		require.NoError(t, cluster.Close(ctx))
	})
	require.NoError(t, cluster.CreateBucket(ctx, bucket))
	return w
}

// StartEngine starts a node outside any [World]. The result describes that node under any name.
func StartEngine(t *testing.T) (named func(name string) rebalance.Node) {
	t.Helper()
	node, err := kvnode.Start(kvnode.Options{Name: "engine"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	return func(name string) rebalance.Node { return rebalance.Node{Name: name, Addr: node.Addr()} }
}

// Open opens a manager, and closes it when the test ends.
func Open(t *testing.T, config rebalance.Config) *rebalance.Cluster {
	t.Helper()
	if config.Log == nil {
		config.Log = Log()
	}
	cluster, err := rebalance.Open(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, cluster.Close(context.Background())) })
	return cluster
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
	w.Nodes[name].Kill()
	w.ForgetClient(name)
}

// StartAgain starts a node that was stopped or killed, and waits for its warm-up.
func (w *World) StartAgain(name string) {
	w.T.Helper()
	require.NoError(w.T, w.Nodes[name].Restart())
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
		require.NoError(w.T, w.Nodes[name].Restart())
	}
}

// Rebalance runs a rebalance to its end, whatever its outcome.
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

// ActivesOn counts the copies that are active on a node, whatever the map says.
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
