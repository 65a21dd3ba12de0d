package faults

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/engine/daemon"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// shape is the kind of cluster.
type shape struct {
	nodes, replicas int
	// spares is how many of the nodes, the last ones, are not members at first.
	spares int
	// agents means that nodes have agents, and that the managers' store has a lease.
	agents bool
	// declared has the buckets, as [world.parseBucket] reads them. Nil means the usual two.
	declared []string
	// onlyDCP gives filesBucket the default settings.
	onlyDCP bool
	// young means that the story begins as soon as the buckets exist.
	young bool
	// sessions adds the clients of sessions_test.go.
	sessions bool
	// verifies means that the manager compares copies in the background.
	verifies bool
	// units means that a service manager runs the engines, and tells the agents which stops are
	// clean, as the package's systemd unit does.
	units bool
}

// header returns the shape as a story declares it.
func (s shape) header() string {
	header := fmt.Sprintf("nodes=%d spares=%d replicas=%d", s.nodes, s.spares, s.replicas)
	words := []string{"agents", "young", "sessions", "verifies", "units", "buckets=(" + strings.Join(s.declared, ", ") + ")"}
	for i, set := range []bool{s.agents, s.young, s.sessions, s.verifies, s.units, s.declared != nil} {
		if set {
			header += " " + words[i]
		}
	}
	return header
}

// world is the machines of one simulation.
type world struct {
	shape
	t      *testing.T
	rng    *rand.Rand
	net    *memnet.Network
	wiring wiring
	around *surroundings
	// rewired is when the wiring last changed.
	rewired time.Time
	log     *slog.Logger

	machines map[string]*machine
	names    []string
	buckets  []bucket
	// store is the last of stores. The others are lost.
	store  store.Store
	stores []store.Store
	maps   *store.Buckets
	// published has the maps that clients follow. It only differs from maps while an older store
	// has yet to catch up with the nodes.
	published atomic.Pointer[store.Buckets]
	// savedStore is nil until the story has saved the store.
	savedStore *savedStore
	// manager is nil while none runs. endLease takes its store away.
	manager  *rebalance.Cluster
	endLease func()
	halted   bool
	metrics  *prometheus.Registry

	// autoFailover is in the configuration of each manager.
	autoFailover rebalance.AutoFailoverSettings
	// onEvent gets the events of each manager. It may be nil.
	onEvent func(rebalance.Event)

	// aimed is the trap that has been set, if any. The manager only sees it while it is armed.
	aimed *trap
	armed atomic.Pointer[trap]
	// voterIsDown means that the store reports one of its three voters as down.
	voterIsDown atomic.Bool
	// fences counts how often an agent has fenced a bucket.
	fences atomic.Int64
	// lastFailover is when the latest failover began, or nil.
	lastFailover atomic.Pointer[time.Time]
	// refusedAsStale is when an automatic failover was last refused because of stale copies, or
	// nil.
	refusedAsStale atomic.Pointer[time.Time]

	ledger *ledger
	history
	driver
	archives map[string]*archive
	// damaged is nil unless the story has damaged a copy.
	damaged *damage
	// quiet means that the clients make no changes.
	quiet atomic.Bool
	// restarts notifies the clients with sessions when an engine has restarted, and touches counts
	// their touches.
	restarts chan string
	touches  atomic.Uint32
	// discards means that the operator gives up diverged copies that are in the way of a rebalance.
	discards bool
	// unsafe means that the operator has allowed a failover that may leave two actives.
	unsafe atomic.Bool
	// took is how long the last command took.
	took time.Duration
	// afterwards identifies the losses that failovers have reported when it was too late.
	afterwards []time.Time
	counts     *counts
}

// machine has an engine and maybe an agent. Both are nil while they don't run.
type machine struct {
	name, dir string
	engine    engine
	agent     *rebalance.Agent
	frozen    bool
	frozenAt  time.Time
	readOnly  bool
	// diskRate is the speed of an embedded engine's disk in bytes per second, or 0 for no limit.
	diskRate atomic.Int64
	// flusherHasStopped means that the running engine writes nothing to disk.
	flusherHasStopped bool
	// stall is the latest period in which the disk took no writes, for whatever reason.
	stall period
	// loop is set while the engine is in a crash loop. The field engine is nil meanwhile.
	loop *crashLoop
	// started is when the engine last started. earlyCrashes counts its exits that came soon after a
	// start, except those that the agent could know to be clean.
	started      time.Time
	earlyCrashes atomic.Int64
	// isExpectedBack means that the manager may know the engine's last stop to have been a clean
	// one.
	isExpectedBack bool
	// starts counts the starts of the engine.
	starts int
	// hasExited means that the engine has ended at least once.
	hasExited atomic.Bool
	// isolated means that the manager hears nothing of the machine, not even through other nodes.
	isolated bool
	// abandoned means that it was failed over while the manager couldn't reach it. That ends the
	// streams on which other nodes heard it.
	abandoned bool
	// faults are those of an embedded engine. badDisk, deaf and withholds are among them, or nil.
	faults                   *fault.Script
	badDisk, deaf, withholds *fault.Fault
	// diskFails and consumersHang are set during those faults, also for a real engine.
	diskFails, consumersHang bool
	// condition is as of the last step, and changed is when it began. recovered and failed are the
	// start and end of the machine's last completed period of uptime.
	condition                  condition
	changed, recovered, failed time.Time
	// ballast is the file that fills the small disk of a real engine.
	ballast string
	// saved is a folder with an earlier copy of the engine's files.
	saved string
	fence fenceWatch
	// handover delivers the result of an announced stop. It is nil if there is none.
	handover chan error
	// daemon says how to start a real engine.
	daemon *daemon.Node
}

func (m *machine) addr() string      { return m.name + ":11210" }
func (m *machine) agentAddr() string { return m.name + ":11299" }

// newWorld returns a healthy cluster. Its log is shown if the test fails.
func newWorld(t *testing.T, s shape, seed uint64, counts *counts) *world {
	w := &world{
		shape: s, t: t, rng: rand.New(rand.NewPCG(seed, 2)), net: memnet.New(seed, usualLatency), machines: map[string]*machine{},
		wiring: newWiring(), around: newSurroundings(), ledger: newLedger(), counts: counts,
		archives: map[string]*archive{},
	}
	var log bytes.Buffer
	w.log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: w.countFences}))
	dir := t.TempDir() // so that it is removed after the engines have ended
	t.Cleanup(func() {
		w.close()
		if t.Failed() || *showLogs {
			t.Logf("the log:\n%s", &log)
		}
	})
	w.useStore(store.NewMemory())
	w.published.Store(w.maps)
	w.declareBuckets()
	for i := range s.nodes {
		m := &machine{name: fmt.Sprint("n", i), dir: filepath.Join(dir, fmt.Sprint(i)), faults: fault.NewScript(seed)}
		require.NoError(t, os.Mkdir(m.dir, 0o700))
		w.machines[m.name], w.names = m, append(w.names, m.name)
		w.startEngine(m)
		w.startAgent(m)
	}
	w.startManager()
	w.createBuckets()
	return w
}

func (w *world) close() {
	w.stopManager()
	for _, m := range w.machines {
		w.endLoop(m)
		w.killAgent(m)
		w.healDisk(m)
		if m.engine != nil {
			assert.NoError(w.t, m.engine.Close())
		}
	}
	for _, s := range w.stores {
		assert.NoError(w.t, s.Close())
	}
	elapse(5 * time.Second) // connections may wait for a last answer
}

// useStore gives s to the managers that start from now on.
func (w *world) useStore(s store.Store) {
	var err error
	w.stores = append(w.stores, s)
	w.store = s
	w.maps, err = store.NewBuckets(w.t.Context(), s)
	require.NoError(w.t, err)
}

// startEngine starts an engine that is down. It also cures a crash loop.
func (w *world) startEngine(m *machine) {
	w.endLoop(m)
	if m.engine == nil {
		m.engine = w.launchEngine(m)
		m.starts++
	}
}

func (w *world) launchEngine(m *machine) engine {
	w.markExited(m, false)
	w.markStopped(m, false)
	e := w.newEngine(m)
	m.started = time.Now()
	select {
	case w.restarts <- m.name:
	default: // nobody keeps sessions
	}
	return e
}

// stopEngine shuts an engine down cleanly.
func (w *world) stopEngine(m *machine) {
	w.endLoop(m)
	if m.engine != nil {
		w.markStopped(m, true)
		m.isExpectedBack = w.units || m.isExpectedBack
		w.closeEngine(m, m.engine, w.units)
		m.forgetEngine()
	}
}

// closeEngine ends the engine e of a machine, and records its exit. isKnownClean means that the
// agent can tell this exit from a crash.
func (w *world) closeEngine(m *machine, e engine, isKnownClean bool) {
	if !isKnownClean && time.Since(m.started) < stableUptime+noticeTime {
		m.earlyCrashes.Add(1)
	}
	w.ledger.recordFailure(m.name, time.Now())
	require.NoError(w.t, e.Close())
	m.hasExited.Store(true)
	w.markExited(m, true)
}

func (m *machine) forgetEngine() {
	m.engine, m.frozen, m.flusherHasStopped = nil, false, false
	m.followStall()
}

// killEngine kills an engine at the worst moment: its disk lags, and it has just acknowledged a
// durable write whose commit is still in transit.
func (w *world) killEngine(m *machine) {
	w.endLoop(m)
	if m.engine == nil {
		return
	}
	if !m.frozen {
		if embedded, ok := m.engine.(*kvnode.Node); ok {
			embedded.SetDiskRate(kvnode.DiskStalled)
		}
		elapse(time.Duration(w.rng.Int64N(int64(time.Second))))
		w.writeLast(m)
	}
	w.crashEngine(m)
}

// crashEngine kills an engine at once.
func (w *world) crashEngine(m *machine) {
	w.crash(m, m.engine)
	m.isExpectedBack = m.handover != nil
	m.forgetEngine()
}

// crash kills the engine e of a machine. Unlike [world.crashEngine], it may be called by the
// goroutine of a crash loop.
func (w *world) crash(m *machine, e engine) {
	for _, who := range w.relays() {
		w.net.Reset(who, m.addr())
	}
	e.Kill()
	w.counts.kills.Add(1)
	w.closeEngine(m, e, false)
}

// relays are the names under which replications connect to engines.
func (w *world) relays() (names []string) {
	for _, name := range w.names {
		names = append(names, "agent-"+name)
	}
	return append(names, "manager")
}

// saveFiles copies an engine's files, whether it runs or not.
func (w *world) saveFiles(m *machine) {
	elapse(0)
	if m.engine != nil && !m.frozen { // so that all files are from the same moment
		m.engine.Pause()
		defer m.engine.Resume()
	}
	m.saved = w.t.TempDir()
	require.NoError(w.t, os.CopyFS(m.saved, os.DirFS(filepath.Join(m.dir, "data"))))
}

// replaceFiles gives an engine that is down the files in a folder, or none.
func (w *world) replaceFiles(m *machine, from string) {
	if m.engine != nil {
		return
	}
	data := filepath.Join(m.dir, "data")
	require.NoError(w.t, os.RemoveAll(data))
	if from != "" {
		require.NoError(w.t, os.CopyFS(data, os.DirFS(from)))
	}
}

func (w *world) freeze(m *machine, frozen bool) {
	switch {
	case m.engine == nil:
		return
	case frozen:
		w.ledger.recordFailure(m.name, time.Now())
		if !m.frozen {
			m.frozenAt = time.Now()
		}
		m.engine.Pause()
	default:
		m.engine.Resume()
		if m.frozen && *program != "" {
			w.ledger.recordFreeze(period{m.frozenAt, time.Now()})
		}
	}
	m.frozen = frozen
}

func (w *world) startAgent(m *machine) {
	if !w.agents || m.agent != nil {
		return
	}
	if m.readOnly { // it may read its state, but no manager reaches it before that is protected again
		w.net.Forbid(managerHost, m.agentAddr(), true)
		defer w.net.Forbid(managerHost, m.agentAddr(), false)
		w.protectState(m, false)
		defer w.protectState(m, true)
	}
	agent, err := rebalance.OpenAgent(w.t.Context(), rebalance.AgentConfig{
		Node: m.name, Engine: m.addr(), Listener: w.net.Listen(m.agentAddr()),
		Dial: w.dialer("agent-" + m.name), LookupHost: w.resolver(m.name),
		State: filepath.Join(m.dir, "agent.state"), Log: w.log.With("agent", m.name), Credentials: credentials(),
		EngineFolder: w.engineFolder(m),
	})
	require.NoError(w.t, err)
	m.agent = agent
	w.updateIsolation(m)
}

func (w *world) killAgent(m *machine) {
	if m.agent != nil {
		w.kill("agent-"+m.name, m.agent.Close)
		m.agent = nil
	}
}

func (w *world) forbid(who string, forbidden bool) {
	for _, m := range w.machines {
		w.net.Forbid(who, m.addr(), forbidden)
		w.net.Forbid(who, m.agentAddr(), forbidden)
	}
}

// kill ends a program that can send nothing any more.
func (w *world) kill(who string, end func(context.Context) error) {
	w.forbid(who, true)
	defer w.forbid(who, false)
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	assert.NoError(w.t, end(ctx), "%s does not end", who)
}

var errLeaseLost = errors.New("the lease has ended")

// leased is a manager's hold on the store.
type leased struct {
	store.Store
	lost        chan struct{}
	voterIsDown *atomic.Bool
}

func (l leased) Voters(context.Context) ([]store.Voter, error) {
	return []store.Voter{{Works: true}, {Works: true}, {Hosts: []string{"etcd2"}, Works: !l.voterIsDown.Load()}}, nil
}

func (leased) Until() time.Time        { return time.Now().Add(5 * time.Second) }
func (l leased) Lost() <-chan struct{} { return l.lost }
func (leased) Err() error              { return errLeaseLost }

func (w *world) node(name string) rebalance.Node {
	node := rebalance.Node{Name: name, Addr: w.machines[name].addr()}
	if w.agents {
		node.Agent = w.machines[name].agentAddr()
	}
	return node
}

func (w *world) startManager() {
	if w.manager == nil {
		w.openManager(false)
		w.startReconciling()
	}
}

// openManager opens a manager. supersede is as in [rebalance.Config].
func (w *world) openManager(supersede bool) {
	lease := leased{trappedStore{surroundedStore{w.store, w.around}, w}, make(chan struct{}), &w.voterIsDown}
	config := rebalance.Config{
		Dial: w.dialer("manager"), LookupHost: w.resolver(managerHost), Store: lease.Store, Log: w.log, Seed: 1,
		Management: rebalance.Management{Listener: w.net.Listen(managementAddr)},
	}
	config.KeepRemoved, config.Supersede = true, supersede
	config.DivergedFolder = filepath.Join(w.machines["n0"].dir, "..", "diverged")
	if w.verifies {
		config.VerifyInterval = verifyInterval
	}
	w.metrics = prometheus.NewRegistry()
	config.Credentials, config.AutoFailover, config.Metrics = credentials(), w.autoFailover, w.metrics
	for _, name := range w.names[:w.nodes-w.spares] {
		config.Nodes = append(config.Nodes, w.node(name))
	}
	if w.agents {
		config.Store = lease
	}
	manager, err := rebalance.Open(w.t.Context(), config)
	require.NoError(w.t, err)
	w.manager, w.endLease = manager, func() { close(lease.lost) }
	manager.Events().Hear(w.followMaps(w.maps))
	manager.Events().Hear(w.auditor())
	manager.Events().Hear(w.handleStepEvent)
	if w.onEvent != nil {
		manager.Events().Hear(w.onEvent)
	}
}

// haltManager takes the store and the network away from the manager, without waiting for it.
func (w *world) haltManager() {
	w.halted = true
	w.around.readOnly.Store(true)
	w.forbid(managerHost, true)
}

func (w *world) stopManager() {
	if w.manager == nil {
		return
	}
	w.kill("manager", func(ctx context.Context) error {
		w.stopReconciling()
		w.endLease()
		return testbed.Crash(ctx, w.manager)
	})
	if w.halted {
		w.around.readOnly.Store(false)
	}
	w.manager, w.halted = nil, false
}
