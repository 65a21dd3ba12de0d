// Package testbed runs embedded nodes and agents on the hosts of a network that can be partitioned.
// The public kit, rebalance/rebalancetest, is built on it. Tests use it directly for faults that
// the kit doesn't offer, such as moving a disk to another host.
//
// Users' tests compile this package, so it must not register flags or import a test framework.
package testbed

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/memnet"
)

// closeTimeout limits the time that a manager or an agent may take to close.
const closeTimeout = 10 * time.Second

// Admin is the account of the kit's engines.
var Admin = kv.Credentials{User: "manager", Password: "secret"}

var (
	// beds has the result of [New] for each running test.
	beds         sync.Map
	processStart = time.Now()
)

// IsVirtualTime reports whether the caller is in a synctest bubble, whose clock starts in 2000.
func IsVirtualTime() bool { return time.Now().Before(processStart) }

// Bed has the hosts of one test. When the test ends, it closes their agents, and then their
// engines.
type Bed struct {
	// Net carries the connections of all dialers.
	Net *memnet.Network

	t         testing.TB
	accepting sync.WaitGroup
	closed    chan struct{}

	mu      sync.Mutex
	engines []*kvnode.Node
	agents  []*rebalance.Agent
	// In real time, sockets has the loopback socket that stands for each host:port, and hosts has
	// the host of each socket's address.
	sockets map[string]net.Listener
	hosts   map[string]string
	// Two hosts can't reach each other if they are a pair in cuts, or on different sides.
	cuts     map[[2]string]bool
	sides    map[string]int
	lastSide int
	// stalled has every route that was dialled, and says whether a partition stalls it now.
	stalled map[route]bool
}

// New makes a bed on a network. Kits that the test starts afterwards use this bed too.
func New(t testing.TB, network *memnet.Network) *Bed {
	b := newBed(t, network)
	beds.Store(t, b)
	t.Cleanup(func() { beds.Delete(t) })
	return b
}

// Find returns the bed that a test has made with [New], or nil.
func Find(t testing.TB) *Bed {
	found, _ := beds.Load(t)
	b, _ := found.(*Bed)
	return b
}

// For is like [Find], but if the test has no bed, it makes one that only the caller uses.
func For(t testing.TB) *Bed {
	if b := Find(t); b != nil {
		return b
	}
	if !IsVirtualTime() {
		return newBed(t, memnet.New(1, 0))
	}
	// Virtual time stops when the test ends, but closed connections may still have data in transit.
	t.Cleanup(func() { <-time.After(time.Minute) })
	// Without latency, a client that writes in a loop would keep virtual time from advancing.
	return newBed(t, memnet.New(1, time.Millisecond))
}

func newBed(t testing.TB, network *memnet.Network) *Bed {
	b := &Bed{
		Net: network, t: t, closed: make(chan struct{}), sockets: map[string]net.Listener{}, hosts: map[string]string{},
		cuts: map[[2]string]bool{}, sides: map[string]int{}, stalled: map[route]bool{},
	}
	t.TempDir() // the first call schedules the removal of all folders, which must follow the close
	t.Cleanup(b.close)
	return b
}

func (b *Bed) close() {
	b.mu.Lock()
	agents := b.agents
	engines := b.engines
	sockets := b.sockets
	b.mu.Unlock()
	var err error
	for _, agent := range agents {
		err = errors.Join(err, Close(agent))
	}
	for _, engine := range engines {
		_ = engine.Close() // its last flush fails if the test has broken its disk
	}
	for _, socket := range sockets {
		err = errors.Join(err, socket.Close())
	}
	close(b.closed)
	b.accepting.Wait()
	if err != nil {
		b.t.Errorf("stopping the nodes: %v", err)
	}
}

// Close closes a manager or an agent, even if the test's context has ended.
func Close(c interface{ Close(context.Context) error }) error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	return c.Close(ctx)
}

// Crash ends a manager without letting its takeovers finish, and waits until it has ended.
func Crash(ctx context.Context, manager *rebalance.Cluster) error {
	ended, cancel := context.WithCancel(ctx)
	cancel()
	_ = manager.Close(ended) // it reports what it has interrupted
	return manager.Close(ctx)
}

// StartEngine starts an embedded node on a host, with its data in dir. Like a real engine, it opens
// no bucket by itself. tune may change its options.
func (b *Bed) StartEngine(name, host, dir string, tune func(*kvnode.Options)) *kvnode.Node {
	b.t.Helper()
	options := kvnode.Options{
		Name: name, Listener: b.listen(host, EnginePort), Dial: b.Dialer(host), Dir: dir, DiskNoSync: true, BucketsOnDemand: true,
	}
	tune(&options)
	engine, err := kvnode.Start(options)
	if err != nil {
		b.t.Fatalf("starting the engine of %s: %v", name, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.engines = append(b.engines, engine)
	return engine
}

// StartAgent starts a node's agent on a host. tune may change its configuration.
func (b *Bed) StartAgent(node rebalance.Node, host string, tune func(*rebalance.AgentConfig)) *rebalance.Agent {
	b.t.Helper()
	config := rebalance.AgentConfig{Node: node.Name, Engine: node.Addr, Listener: b.listen(host, AgentPort), Dial: b.Dialer(host)}
	tune(&config)
	agent, err := rebalance.OpenAgent(b.t.Context(), config)
	if err != nil {
		b.t.Fatalf("starting the agent of %s: %v", node.Name, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.agents = append(b.agents, agent)
	return agent
}

// OpenManager opens a manager, and closes it when the test ends.
func OpenManager(t testing.TB, config rebalance.Config) *rebalance.Cluster {
	t.Helper()
	manager, err := rebalance.Open(t.Context(), config)
	if err != nil {
		t.Fatalf("opening the manager: %v", err)
	}
	t.Cleanup(func() {
		if err := Close(manager); err != nil {
			t.Errorf("closing the manager: %v", err)
		}
	})
	return manager
}
