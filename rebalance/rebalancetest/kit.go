package rebalancetest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// Manager is the name of the managers' machine, for [Kit.Partition].
const Manager = "manager"

// clientHost is the name of the clients' machine.
const clientHost = "client"

// Options describe the nodes of a [Kit]. The zero value means three nodes without agents.
type Options struct {
	// Nodes is the number of nodes to start, which are named n0, n1 and so on; 0 means 3.
	Nodes int
	// Agents gives every node an agent.
	Agents bool
	// Log gets the logs of engines, agents and managers; nil discards them.
	Log *slog.Logger
	// ConfigureEngine can change the options of each new engine; it may be nil. Some of the kit's
	// features stop working if you replace the options that the kit has set: [Kit.Partition] needs
	// Listener and Dial, [Kit.Inject] needs Hooks, and [Kit.Write] needs User and Password.
	ConfigureEngine func(*kvnode.Options)
	// ConfigureAgent can change an agent's configuration before each start; it may be nil.
	// [Kit.Partition] stops working if you replace the fields Listener and Dial.
	ConfigureAgent func(*rebalance.AgentConfig)
}

// Kit has the nodes of one test. Each node keeps its data in a temporary folder. As with a real
// engine, a restarted node has no bucket until a manager reaches it and creates the bucket again
// from its files.
//
// [Kit.Write] and [Kit.CheckWrites] may be called from any goroutine. The other methods must be
// called from the test's goroutine, because they stop the test on failure, for example if a node
// name is unknown.
type Kit struct {
	t        testing.TB
	options  Options
	bed      *testbed.Bed
	machines map[string]*machine
	initial  []rebalance.Node
	store    store.Store
	diverged string
	lastKey  atomic.Int64
	// plan is the latest injected fault.
	plan atomic.Pointer[fault.Plan]

	mu sync.Mutex
	// seeds are the addresses of all engines, by node.
	seeds map[string]string
	// acknowledged has the keys of the acknowledged writes, by bucket.
	acknowledged map[string][]string
}

// machine runs a node's engine, and its agent if the kit has agents.
type machine struct {
	node rebalance.Node
	// host is the machine's name in the network. It is the node's name until the node is relocated.
	host   string
	dir    string
	engine *kvnode.Node
	agent  *rebalance.Agent
}

// Start starts nodes, but no manager.
func Start(t testing.TB, options Options) *Kit {
	t.Helper()
	if options.Nodes < 0 {
		t.Fatalf("rebalancetest: Options.Nodes is %d, must not be negative", options.Nodes)
	}
	if options.ConfigureAgent != nil && !options.Agents {
		t.Fatalf("rebalancetest: Options.ConfigureAgent needs Options.Agents")
	}
	options.Log = cmp.Or(options.Log, slog.New(slog.DiscardHandler))
	k := &Kit{
		t: t, options: options, bed: testbed.For(t), store: store.NewMemory(), diverged: t.TempDir(),
		machines: map[string]*machine{}, seeds: map[string]string{}, acknowledged: map[string][]string{},
	}
	for i := range cmp.Or(options.Nodes, 3) {
		k.initial = append(k.initial, k.StartNode(fmt.Sprint("n", i)))
	}
	return k
}

// Open starts nodes, opens a manager for them, and creates the buckets. They may have any number of
// vbuckets, so that a test can give each node the same share.
func Open(t testing.TB, options Options, buckets ...rebalance.BucketConfig) (*Kit, *rebalance.Cluster) {
	t.Helper()
	k := Start(t, options)
	manager := testbed.OpenManager(t, k.Config())
	for _, bucket := range buckets {
		bucket.AnyVBuckets = true
		if err := manager.CreateBucket(t.Context(), bucket); err != nil {
			t.Fatalf("rebalancetest: creating bucket %q: %v", bucket.Name, err)
		}
	}
	return k, manager
}

// Config returns a configuration for [rebalance.Open], with the nodes that the kit started with, at
// their current addresses. Any field may be changed except Dial and, in virtual time, Management.
// All calls return the same in-memory store, so closing a manager and opening another simulates a
// restart. Close the manager before the test ends.
func (k *Kit) Config() rebalance.Config {
	return rebalance.Config{
		Nodes: slices.Clone(k.initial), Credentials: testbed.Admin, Store: k.store, DivergedFolder: k.diverged, Log: k.options.Log,
		Dial: k.bed.Dialer(Manager), Management: rebalance.Management{Disabled: testbed.IsVirtualTime()},
	}
}

// StartNode starts another empty node. Pass the result to [rebalance.Cluster.AddNode].
func (k *Kit) StartNode(name string) rebalance.Node {
	k.t.Helper()
	if k.machines[name] != nil || name == Manager || name == clientHost {
		k.t.Fatalf("rebalancetest: the name %q is taken", name)
	}
	return k.startMachine(name, name, k.t.TempDir())
}

// startMachine starts a node on a new host, with its files in dir.
func (k *Kit) startMachine(name, host, dir string) rebalance.Node {
	k.t.Helper()
	m := &machine{host: host, dir: dir}
	m.engine = k.bed.StartEngine(name, host, filepath.Join(m.dir, "data"), func(o *kvnode.Options) {
		o.User = testbed.Admin.User
		o.Password = testbed.Admin.Password
		o.Log = k.options.Log
		o.Hooks = hooks{&k.plan, name}
		if k.options.ConfigureEngine != nil {
			k.options.ConfigureEngine(o)
		}
	})
	m.node = rebalance.Node{Name: name, Addr: m.engine.Addr()}
	if k.options.Agents {
		k.startAgent(m)
		m.node.Agent = m.agent.Addr()
	}
	k.machines[name] = m
	k.mu.Lock()
	defer k.mu.Unlock()
	k.seeds[name] = m.node.Addr
	return m.node
}

func (k *Kit) startAgent(m *machine) {
	k.t.Helper()
	m.agent = k.bed.StartAgent(m.node, m.host, func(c *rebalance.AgentConfig) {
		c.Credentials = testbed.Admin
		c.State = filepath.Join(m.dir, "agent")
		c.Log = k.options.Log.With("agent", m.node.Name)
		c.SetUsers = func(_ context.Context, passwords, privileges []byte) error {
			return m.engine.SetUsers(passwords, privileges)
		}
		if k.options.ConfigureAgent != nil {
			k.options.ConfigureAgent(c)
		}
	})
}

// Engine returns a node's engine, for example to pause it, to stop it without its agent, or to wipe
// its disk while it is down.
func (k *Kit) Engine(name string) *kvnode.Node {
	k.t.Helper()
	return k.machine(name).engine
}

// Agent returns a node's latest agent, for example to close it while the engine keeps running.
func (k *Kit) Agent(name string) *rebalance.Agent {
	k.t.Helper()
	if !k.options.Agents {
		k.t.Fatalf("rebalancetest: node %q has no agent, because Options.Agents is not set", name)
	}
	return k.machine(name).agent
}

func (k *Kit) machine(name string) *machine {
	k.t.Helper()
	m := k.machines[name]
	if m == nil {
		k.t.Fatalf("rebalancetest: there is no node %q", name)
	}
	return m
}

// eventTimeout is longer than the default delay of an automatic failover, but shorter than the
// timeout of go test.
const eventTimeout = 8 * time.Minute

// Next returns a subscription's next event of the type E, and discards the events before it. It
// stops the test if the subscription is closed or has dropped events, or after waiting for eight
// minutes.
func Next[E, T any](t testing.TB, events *actors.Subscription[T]) E {
	t.Helper()
	return NextMatching(t, events, func(E) bool { return true })
}

// NextMatching is like [Next], but also discards the events for which matches returns false. Use it
// if several nodes or replications publish events of the same type.
func NextMatching[E, T any](t testing.TB, events *actors.Subscription[T], matches func(E) bool) E {
	t.Helper()
	timeout := time.After(eventTimeout)
	for {
		select {
		case event, open := <-events.C():
			if !open {
				t.Fatalf("rebalancetest: the subscription was closed before a %v arrived", reflect.TypeFor[E]())
			}
			if events.Dropped() > 0 {
				t.Fatalf("rebalancetest: the subscription has dropped events; give it a larger buffer")
			}
			if wanted, ok := any(event).(E); ok && matches(wanted) {
				return wanted
			}
		case <-timeout:
			t.Fatalf("rebalancetest: no %v arrived within %v", reflect.TypeFor[E](), eventTimeout)
		}
	}
}
