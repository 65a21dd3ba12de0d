package embedding

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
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
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/seeds"
	"github.com/shearpin/shearpin/test/support/testbed"
)

const (
	bucket   = "orders"
	vbuckets = 6
	keys     = 32

	enginePort, agentPort = testbed.EnginePort, testbed.AgentPort
)

var orders = rebalance.BucketConfig{Name: bucket, VBuckets: vbuckets, AnyVBuckets: true, Replicas: 1}

// testEnv has machines on an in-memory network, in virtual time.
type testEnv struct {
	t *testing.T
	// ctx ends after an hour.
	ctx    context.Context
	agents bool
	bed    *testbed.Bed
	net    *memnet.Network
	log    *slog.Logger
	store  store.Store
	// earlyEnd ends a stream while it is being set up, once it is armed.
	earlyEnd *fault.Plan
	// tuneAgent, if set, changes the configuration of each new agent.
	tuneAgent func(*rebalance.AgentConfig)
	// machines has the latest machine of each node.
	machines map[string]*machine

	mu    sync.Mutex
	lines bytes.Buffer
}

// machine runs a node's engine, and its agent if the cluster has agents.
type machine struct {
	rebalance.Node
	host, disk string
	engine     *kvnode.Node
	agent      *rebalance.Agent
}

func withEnv(t *testing.T, agents bool, test func(t *testing.T, e *testEnv)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		e := &testEnv{
			t: t, ctx: ctx, agents: agents, net: memnet.New(seeds.First(), time.Millisecond), store: store.NewMemory(),
			earlyEnd: fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: fault.AnyVBucket}),
			machines: map[string]*machine{},
		}
		e.log = slog.New(slog.NewTextHandler(e, nil))
		t.Cleanup(func() {
			actortest.Elapse(time.Minute) // a closed connection may still have data in transit
			if t.Failed() {
				t.Logf("the end of the log:\n%s", e.lines.Bytes()[max(0, e.lines.Len()-20_000):])
			}
		})
		e.bed = testbed.New(t, e.net)
		test(t, e)
	})
}

func withAndWithoutAgents(t *testing.T, test func(t *testing.T, e *testEnv)) {
	t.Helper()
	t.Run("without agents", func(t *testing.T) { withEnv(t, false, test) })
	t.Run("with agents", func(t *testing.T) { withEnv(t, true, test) })
}

// Write adds to the log.
func (e *testEnv) Write(line []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.lines.Write(line)
}

// dialer returns the dial function of a host. Across a cut it gets no answer, not even a refusal.
func (e *testEnv) dialer(from string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return e.bed.Dialer(from)
}

const everybody = testbed.Everybody

// cut drops all packets between two hosts, or ends that.
func (e *testEnv) cut(a, b string, cut bool) { e.bed.Cut(a, b, cut) }

// start starts a node on a host. A new disk is e.t.TempDir().
func (e *testEnv) start(name, host, disk string) *machine {
	e.t.Helper()
	m := &machine{Name: name, Addr: host + enginePort, host: host, disk: disk}
	m.engine = e.bed.StartEngine(name, host, filepath.Join(disk, "data"), func(o *kvnode.Options) { o.Hooks = e.earlyEnd.For(name) })
	e.t.Cleanup(func() { e.stop(m) }) // the test may have replaced the agent
	if e.agents {
		e.startAgent(m)
	}
	e.machines[name] = m
	return m
}

func (e *testEnv) startAgent(m *machine) {
	e.t.Helper()
	m.agent = e.bed.StartAgent(m.Node, m.host, func(c *rebalance.AgentConfig) {
		c.State, c.Log = filepath.Join(m.disk, "agent"), e.log.With("on", m.host)
		c.SetUsers = func(context.Context, []byte, []byte) error { return nil }
		if e.tuneAgent != nil {
			e.tuneAgent(c)
		}
	})
	m.Agent = m.agent.Addr()
}

// startNew starts nodes with new disks, on hosts that have the nodes' names.
func (e *testEnv) startNew(names ...string) (nodes []rebalance.Node) {
	e.t.Helper()
	for _, name := range names {
		nodes = append(nodes, e.start(name, name, e.t.TempDir()).Node)
	}
	return nodes
}

// stop shuts a machine down cleanly.
func (e *testEnv) stop(m *machine) {
	if m.agent != nil {
		assert.NoError(e.t, m.agent.Close(context.Background()))
	}
	assert.NoError(e.t, m.engine.Close())
}

// move restarts a node on another host, with its disk. The old address becomes a black hole.
func (e *testEnv) move(name, host string) *machine {
	e.t.Helper()
	old := e.machines[name]
	e.cut(old.host, everybody, true)
	e.stop(old)
	return e.start(name, host, old.disk)
}

func (e *testEnv) config(nodes ...rebalance.Node) rebalance.Config {
	return rebalance.Config{
		Nodes: nodes, Store: e.store, Dial: e.dialer("manager"), Log: e.log, Management: rebalance.Management{Disabled: true},
	}
}

func (e *testEnv) open(config rebalance.Config) *rebalance.Cluster {
	e.t.Helper()
	return testbed.OpenManager(e.t, config)
}

// cluster opens a cluster of new nodes, with the bucket.
func (e *testEnv) cluster(names ...string) *rebalance.Cluster {
	e.t.Helper()
	c := e.open(e.config(e.startNew(names...)...))
	require.NoError(e.t, c.CreateBucket(e.ctx, orders))
	return c
}

func (e *testEnv) rebalance(c *rebalance.Cluster, request rebalance.Request) *rebalance.Report {
	e.t.Helper()
	run, err := c.Rebalance(e.ctx, request)
	require.NoError(e.t, err)
	report, err := run.Wait(e.ctx)
	require.NoError(e.t, err)
	require.NoError(e.t, report.Err)
	return report
}

// reconcile calls Reconcile, whatever its errors, until it reports convergence.
func (e *testEnv) reconcile(c *rebalance.Cluster, wanted []rebalance.Node) {
	e.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; actortest.Elapse(time.Second) {
		result, err := c.Reconcile(e.ctx, wanted)
		if result.Converged {
			return
		}
		require.True(e.t, time.Now().Before(deadline), "no convergence: %+v, %v", result, err)
	}
}

// client returns a client whose seeds are the nodes' latest addresses.
func (e *testEnv) client(nodes ...string) *kvclient.Client {
	o := kvclient.Options{Bucket: bucket, Dial: e.dialer("client")}
	for _, name := range nodes {
		o.Seeds = append(o.Seeds, e.machines[name].Addr)
	}
	client := kvclient.New(o)
	e.t.Cleanup(client.Close)
	return client
}

// write sets all keys to a value, durably.
func (e *testEnv) write(client *kvclient.Client, value string) {
	e.t.Helper()
	for key := range keys {
		_, err := client.SetDurably(e.ctx, fmt.Sprint(key), kv.Item{Value: []byte(value)})
		require.NoError(e.t, err)
	}
}

func (e *testEnv) requireValue(client *kvclient.Client, value string) {
	e.t.Helper()
	for key := range keys {
		item, err := client.Get(e.ctx, fmt.Sprint(key))
		require.NoError(e.t, err)
		require.Equal(e.t, value, string(item.Value))
	}
}

// storeEntries returns everything in the store.
func (e *testEnv) storeEntries() []store.Entry {
	e.t.Helper()
	entries, err := e.store.List(e.ctx, "")
	require.NoError(e.t, err)
	return entries
}

func namesOf(nodes []rebalance.Node) (names []string) {
	for _, node := range nodes {
		names = append(names, node.Name)
	}
	return names
}
