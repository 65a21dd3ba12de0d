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

var orders = rebalance.BucketConfig{Name: bucket, VBuckets: vbuckets, Replicas: 1}

// site has machines on an in-memory network, in virtual time.
type site struct {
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
	// machines has the latest machine of each node.
	machines map[string]*machine

	mu    sync.Mutex
	lines bytes.Buffer
}

// machine runs a node's engine, and its agent if the site has agents.
type machine struct {
	rebalance.Node
	host, disk string
	engine     *kvnode.Node
	agent      *rebalance.Agent
}

func onSite(t *testing.T, agents bool, test func(t *testing.T, s *site)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		s := &site{
			t: t, ctx: ctx, agents: agents, net: memnet.New(seeds.First(), time.Millisecond), store: store.NewMemory(),
			earlyEnd: fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: fault.AnyVBucket}),
			machines: map[string]*machine{},
		}
		s.log = slog.New(slog.NewTextHandler(s, nil))
		t.Cleanup(func() {
			actortest.Elapse(time.Minute) // a closed connection may still have data in transit
			if t.Failed() {
				t.Logf("the end of the log:\n%s", s.lines.Bytes()[max(0, s.lines.Len()-20_000):])
			}
		})
		s.bed = testbed.New(t, s.net)
		test(t, s)
	})
}

func withAndWithoutAgents(t *testing.T, test func(t *testing.T, s *site)) {
	t.Helper()
	t.Run("without agents", func(t *testing.T) { onSite(t, false, test) })
	t.Run("with agents", func(t *testing.T) { onSite(t, true, test) })
}

// Write adds to the log.
func (s *site) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lines.Write(line)
}

// dialer returns the dial function of a host. Across a cut it gets no answer, not even a refusal.
func (s *site) dialer(from string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return s.bed.Dialer(from)
}

const everybody = testbed.Everybody

// cut drops all packets between two hosts, or ends that.
func (s *site) cut(a, b string, cut bool) { s.bed.Cut(a, b, cut) }

// start starts a node on a host. A new disk is s.t.TempDir().
func (s *site) start(name, host, disk string) *machine {
	s.t.Helper()
	m := &machine{Node: rebalance.Node{Name: name, Addr: host + enginePort}, host: host, disk: disk}
	m.engine = s.bed.StartEngine(name, host, filepath.Join(disk, "data"), func(o *kvnode.Options) { o.Hooks = s.earlyEnd.For(name) })
	s.t.Cleanup(func() { s.stop(m) }) // the test may have replaced the agent
	if s.agents {
		m.agent = s.bed.StartAgent(m.Node, host, func(c *rebalance.AgentConfig) {
			c.State, c.Log = filepath.Join(disk, "agent"), s.log.With("on", host)
			c.SetUsers = func(context.Context, []byte, []byte) error { return nil }
		})
		m.Agent = m.agent.Addr()
	}
	s.machines[name] = m
	return m
}

// startNew starts nodes with new disks, on hosts that have the nodes' names.
func (s *site) startNew(names ...string) (nodes []rebalance.Node) {
	s.t.Helper()
	for _, name := range names {
		nodes = append(nodes, s.start(name, name, s.t.TempDir()).Node)
	}
	return nodes
}

// stop shuts a machine down cleanly.
func (s *site) stop(m *machine) {
	if m.agent != nil {
		assert.NoError(s.t, m.agent.Close(context.Background()))
	}
	assert.NoError(s.t, m.engine.Close())
}

// move restarts a node on another host, with its disk. The old address becomes a black hole.
func (s *site) move(name, host string) *machine {
	s.t.Helper()
	old := s.machines[name]
	s.cut(old.host, everybody, true)
	s.stop(old)
	return s.start(name, host, old.disk)
}

func (s *site) config(nodes ...rebalance.Node) rebalance.Config {
	return rebalance.Config{Nodes: nodes, Store: s.store, Dial: s.dialer("manager"), Log: s.log, Management: rebalance.Management{Disabled: true}}
}

func (s *site) open(config rebalance.Config) *rebalance.Cluster {
	s.t.Helper()
	return testbed.OpenManager(s.t, config)
}

// cluster opens a cluster of new nodes, with the bucket.
func (s *site) cluster(names ...string) *rebalance.Cluster {
	s.t.Helper()
	c := s.open(s.config(s.startNew(names...)...))
	require.NoError(s.t, c.CreateBucket(s.ctx, orders))
	return c
}

func (s *site) rebalance(c *rebalance.Cluster, request rebalance.Request) *rebalance.Report {
	s.t.Helper()
	run, err := c.Rebalance(s.ctx, request)
	require.NoError(s.t, err)
	report, err := run.Wait(s.ctx)
	require.NoError(s.t, err)
	require.NoError(s.t, report.Err)
	return report
}

// client returns a client whose seeds are the nodes' latest addresses.
func (s *site) client(nodes ...string) *kvclient.Client {
	o := kvclient.Options{Bucket: bucket, Dial: s.dialer("client")}
	for _, name := range nodes {
		o.Seeds = append(o.Seeds, s.machines[name].Addr)
	}
	client := kvclient.New(o)
	s.t.Cleanup(client.Close)
	return client
}

// write sets all keys to a value, durably.
func (s *site) write(client *kvclient.Client, value string) {
	s.t.Helper()
	for key := range keys {
		_, err := client.SetDurably(s.ctx, fmt.Sprint(key), kv.Item{Value: []byte(value)})
		require.NoError(s.t, err)
	}
}

func (s *site) requireValue(client *kvclient.Client, value string) {
	s.t.Helper()
	for key := range keys {
		item, err := client.Get(s.ctx, fmt.Sprint(key))
		require.NoError(s.t, err)
		require.Equal(s.t, value, string(item.Value))
	}
}

// stored returns everything in the store.
func (s *site) stored() []store.Entry {
	s.t.Helper()
	entries, err := s.store.List(s.ctx, "")
	require.NoError(s.t, err)
	return entries
}

func namesOf(nodes []rebalance.Node) (names []string) {
	for _, node := range nodes {
		names = append(names, node.Name)
	}
	return names
}
