package restarts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// cluster has a bucket, usually with one vbucket, and a copy of each vbucket on each node.
type cluster struct {
	t       *testing.T
	bed     *testbed.Bed
	network *memnet.Network
	store   *failingStore
	config  rebalance.Config
	manager *rebalance.Cluster
	engines map[string]*kvnode.Node
	dirs    map[string]string
	faults  *fault.Script
	// version is the version of the engines that start from now on.
	version kvnode.Version
}

// failingStore can refuse all writes. The manager still gives a restarted engine its bucket then,
// but can't repair it.
type failingStore struct {
	store.Store
	fails atomic.Bool
}

func (s *failingStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.fails.Load() {
		return 0, errors.New("no space left on device")
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func inCluster(t *testing.T, replicas int, test func(t *testing.T, c *cluster)) {
	t.Helper()
	inClusterOf(t, rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: replicas}, time.Millisecond, test)
}

func inClusterOf(t *testing.T, bucket rebalance.BucketConfig, latency time.Duration, test func(t *testing.T, c *cluster)) {
	t.Helper()
	withoutBucket(t, bucket.Replicas+1, latency, func(t *testing.T, c *cluster) {
		require.NoError(t, c.manager.CreateBucket(t.Context(), bucket))
		test(t, c)
	})
}

func withoutBucket(t *testing.T, nodes int, latency time.Duration, test func(t *testing.T, c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{
			t: t, network: memnet.New(1, latency), engines: map[string]*kvnode.Node{},
			dirs: map[string]string{}, faults: fault.NewScript(1),
		}
		t.Cleanup(func() { actortest.Elapse(time.Minute) }) // closed connections may still have data in transit
		c.bed = testbed.New(t, c.network)
		c.config = rebalance.Config{
			Dial: c.network.Dialer("manager"), DivergedFolder: t.TempDir(), Management: rebalance.Management{Disabled: true},
		}
		for i := range nodes {
			name := fmt.Sprint("n", i)
			c.dirs[name], c.config.Nodes = t.TempDir(), append(c.config.Nodes, rebalance.Node{Name: name, Addr: name + ":11210"})
			c.start(name)
		}
		c.store = &failingStore{Store: store.NewMemory()}
		c.openManager()
		test(t, c)
	})
}

func (c *cluster) openManager() {
	c.config.Store = c.store
	c.manager = testbed.OpenManager(c.t, c.config)
}

func (c *cluster) start(name string) {
	c.engines[name] = c.bed.StartEngine(name, name, c.dirs[name], func(o *kvnode.Options) { o.Faults, o.Version = c.faults, c.version })
}

func (c *cluster) stop(name string) { require.NoError(c.t, c.engines[name].Close()) }

func (c *cluster) kill(name string) {
	c.engines[name].Kill()
	c.stop(name)
}

// copyFiles returns a copy of the folder of an engine that is stopped.
func (c *cluster) copyFiles(name string) string {
	dir := c.t.TempDir()
	require.NoError(c.t, os.CopyFS(dir, os.DirFS(c.dirs[name])))
	return dir
}

// startUnadmitted starts an engine, and lets clients use it before the manager can admit them.
func (c *cluster) startUnadmitted(name string, clients func()) {
	c.store.fails.Store(true)
	c.start(name)
	actortest.Elapse(5 * time.Second)
	clients()
	actortest.Elapse(5 * time.Second)
	c.store.fails.Store(false)
	c.settle()
}

// settle leaves time for a few runs of the janitor.
func (*cluster) settle() { actortest.Elapse(12 * time.Second) }

func (c *cluster) chain() vbmap.Chain {
	chains, err := c.manager.Map(c.t.Context(), "b")
	require.NoError(c.t, err)
	return chains[0]
}

// each calls f for the keys with a prefix and the numbers from 0 to count-1, over a connection to
// the active.
func (c *cluster) each(prefix string, count int, f func(active *kv.Client, key string) error) {
	c.t.Helper()
	name := c.chain().Active()
	client, err := kv.Connect(c.t.Context(), kv.Endpoint{Node: name, Addr: name + ":11210", Dial: c.network.Dialer("client")}, "b")
	require.NoError(c.t, err)
	defer func() { assert.NoError(c.t, client.Close()) }()
	for i := range count {
		require.NoError(c.t, f(client, fmt.Sprint(prefix, i)), "%s%d on %s", prefix, i, name)
	}
}

func (c *cluster) status() rebalance.Status {
	status, err := c.manager.Status(c.t.Context())
	require.NoError(c.t, err)
	return status
}

// requireHealthy also requires that no loss is reported.
func (c *cluster) requireHealthy() {
	c.t.Helper()
	status := c.status().Buckets[0]
	require.Empty(c.t, status.Held)
	require.Empty(c.t, status.Problems)
	require.Empty(c.t, status.Losses)
	require.Zero(c.t, status.Map.Short+status.Map.OutOfSync+status.Map.NotDurable, "%+v", status.Map)
	c.write("probe", 1)
}

func (c *cluster) requireEqualCopies() {
	c.t.Helper()
	report, err := c.manager.VerifyReplicas(c.t.Context(), "b", rebalance.VerifyRequest{Documents: true})
	require.NoError(c.t, err)
	require.Empty(c.t, report.Differences)
}
