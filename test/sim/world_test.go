//go:build long

package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/support/testbed"
)

const (
	bucket   = "orders"
	vbuckets = 16
	// bound is the limit, in virtual time, for anything that has to end.
	bound = time.Hour
	// observer is the client that checks the nodes. Faults of the network do not affect it.
	observer = memnet.Observer
)

// world is a simulation.
type world struct {
	t       *testing.T
	rng     *rand.Rand
	net     *memnet.Network
	latency time.Duration
	log     *slog.Logger
	output  *lines

	store   store.Store
	buckets *store.Buckets
	nodes   []*simNode
	// known are the nodes that the manager knows.
	known    int
	replicas int
	// agents means that nodes have agents, which keep their state in the folder state.
	agents bool
	state  string
	// givesUp means that nodes are failed over.
	givesUp bool

	// generation numbers the managers, cluster is the current one, buried is closed
	// when it has to end.
	generation int
	cluster    *rebalance.Cluster
	buried     chan struct{}
	// run is the latest rebalance.
	run *rebalance.Run

	faults sync.WaitGroup // the faults that are still active
	// looking means that the observer is reading a node.
	looking atomic.Bool
	ledgers []*ledger
	writers sync.WaitGroup
	// rest is how long a writer pauses after each write.
	rest time.Duration
	stop context.CancelFunc
}

type simNode struct {
	name   string
	node   *kvnode.Node
	faults *fault.Script
	// agent is nil if the manager replicates into the node.
	agent     *rebalance.Agent
	agentAddr string
	metrics   *prometheus.Registry
	watch     *kv.Client
	paused    bool
	// givenUp: it is, or will be, failed over. No map leads to its copies, regardless
	// of their states.
	givenUp bool
	// states are those of its copies at the last check.
	states map[uint16]mcbp.VBucketState
}

// lines keeps the log for when something goes wrong.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *lines) tail(n int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := bytes.Split(l.b.Bytes(), []byte("\n"))
	return string(bytes.Join(all[max(0, len(all)-n):], []byte("\n")))
}

// count is how often something was logged.
func (l *lines) count(what string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Count(l.b.Bytes(), []byte(what))
}

func newWorld(t *testing.T, seed uint64, agents bool) *world {
	w := &world{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), output: &lines{}, store: store.NewMemory(),
		agents: agents, state: t.TempDir(), rest: 10 * time.Millisecond,
	}
	w.log = slog.New(slog.NewTextHandler(w.output, nil))
	began := time.Now()
	t.Cleanup(func() {
		t.Logf("%v: %d nodes, %d managers, %d rebalances (%d complete, %d failed, %d stopped), %d failovers",
			time.Since(began), len(w.nodes),
			w.generation, w.output.count("rebalance_started"), w.output.count("rebalance_complete"), w.output.count("rebalance_failed"),
			w.output.count("rebalance_stopped"), w.output.count("sim: failover ended"))
		if t.Failed() {
			t.Logf("the end of the log:\n%s", w.output.tail(400))
		}
	})
	w.latency = []time.Duration{time.Millisecond, 5 * time.Millisecond, 50 * time.Millisecond}[w.rng.IntN(3)]
	w.net = memnet.New(seed, w.latency)
	buckets, err := store.NewBuckets(t.Context(), w.store)
	require.NoError(t, err)
	w.buckets = buckets
	for i := range 3 + w.rng.IntN(3) {
		w.startNode(fmt.Sprintf("n%d", i))
	}
	w.known = 2 + w.rng.IntN(len(w.nodes)-1)
	w.replicas = 1 + w.rng.IntN(min(2, w.known-1))
	w.givesUp = w.rng.IntN(2) == 0
	w.open()
	require.NoError(t, w.cluster.CreateBucket(t.Context(), rebalance.BucketConfig{
		Name: bucket, VBuckets: vbuckets, Replicas: w.replicas, NoReplicas: w.replicas == 0,
	}))
	return w
}

func (w *world) startNode(name string) {
	faults := fault.NewScript(1)
	node, err := kvnode.Start(kvnode.Options{Name: name, Listener: w.net.Listen(name + ":11210"), Faults: faults})
	require.NoError(w.t, err)
	n := &simNode{name: name, node: node, faults: faults}
	w.nodes = append(w.nodes, n)
	if w.agents {
		w.startAgent(n)
	}
}

func (n *simNode) addr() string { return n.node.Addr() }

// manager is the name under which the current manager connects.
func (w *world) manager() string { return fmt.Sprintf("manager-%d", w.generation) }

// open starts a manager.
func (w *world) open() {
	w.generation++
	config := rebalance.Config{
		Dial: w.net.Dialer(w.manager()), Store: w.store, Log: w.log, Seed: w.rng.Uint64(),
		Management: rebalance.Management{Disabled: true}, // there is only the simulated network
	}
	for _, n := range w.nodes[:w.known] {
		config.Nodes = append(config.Nodes, n.member())
	}
	cluster, err := rebalance.Open(w.t.Context(), config)
	require.NoError(w.t, err)
	w.cluster, w.buried = cluster, make(chan struct{})
}

// stopLostManager ends a manager that has lost all of its connections, as if its machine had died.
func (w *world) stopLostManager() {
	for _, n := range w.nodes {
		w.net.Forbid(w.manager(), n.addr(), true)
		w.net.Forbid(w.manager(), n.agentAddr, true)
	}
	w.close()
	w.run = nil
}

func (w *world) close() {
	close(w.buried)
	ctx, cancel := context.WithTimeout(w.t.Context(), bound)
	defer cancel()
	require.NoError(w.t, testbed.Crash(ctx, w.cluster), "the manager does not end")
}

// client opens a client connection to a node.
func (w *world) client(ctx context.Context, who string, n *simNode) (*kv.Client, error) {
	return kv.Connect(ctx, kv.Endpoint{Node: n.name, Addr: n.addr(), Dial: w.net.Dialer(who)}, bucket)
}

func (w *world) nodeByName(name string) *simNode {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *simNode) bool { return n.name == name })]
}

// pollStates updates states. A paused node does not change.
func (w *world) pollStates(n *simNode) {
	if n.paused {
		return
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	w.looking.Store(true)
	defer w.looking.Store(false)
	if n.watch == nil {
		client, err := w.client(ctx, observer, n)
		if err != nil {
			n.states = nil // it has no bucket yet
			return
		}
		n.watch = client
	}
	infos, err := n.watch.VBuckets(ctx)
	if errors.Is(err, mcbp.StatusConfigOnly) && len(n.states) == 0 {
		return // a member that no rebalance has used yet only has the map
	}
	require.NoError(w.t, err)
	n.states = map[uint16]mcbp.VBucketState{}
	for vb, info := range infos {
		n.states[vb] = info.State
	}
}

// check verifies the invariants. It is called when nothing is moving, and lets no time pass.
func (w *world) check() {
	w.t.Helper()
	synctest.Wait()
	now := time.Now()
	active := map[uint16]string{}
	for _, n := range w.nodes {
		w.pollStates(n)
		for vb, state := range n.states {
			if state != mcbp.VBucketActive || n.givenUp {
				continue
			}
			require.Empty(w.t, active[vb], "vb %d is active on %s too", vb, n.name)
			active[vb] = n.name
		}
	}
	require.Equal(w.t, now, time.Now(), "looking takes no time")
}

// elapse lets time pass, with regular checks.
func (w *world) elapse(d time.Duration) {
	w.t.Helper()
	for d > 0 {
		step := min(d, w.pause(time.Second))
		actortest.Elapse(step)
		d -= step
		w.check()
	}
}

// pause is a random time from 1 ms to about twice most, with short ones as likely as long ones.
func (w *world) pause(most time.Duration) time.Duration {
	d := time.Millisecond
	for d < most && w.rng.IntN(6) > 0 {
		d *= 2
	}
	return d + time.Duration(w.rng.Int64N(int64(d)))
}
