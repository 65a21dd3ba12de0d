package embedding

import (
	"context"
	"flag"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/engine/daemon"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/testbed"
)

var (
	shearpin = flag.String("shearpin", "", "the command that starts real engines; by default, each test builds it")
	engine   = flag.String("engine", "", "run the tests of outages on real engines: the path of their daemon, memcached")
)

// loop is a program in which the test itself calls Reconcile. Its nodes have agents.
type loop struct {
	program
	wanted []string
	result rebalance.Reconciliation
	kill   map[string]func()
	// shearpin and admin are only set for real engines.
	shearpin string
	admin    kv.Credentials
}

// largeValue makes a throttled rebuild take minutes. It is random, because engines compress values.
var largeValue = func() string {
	value := make([]byte, 30_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value) // it never fails
	return string(value)
}()

// withLoop runs a test on the nodes a, b and c. Afterwards all documents must be there, and accept
// durable writes.
func withLoop(t *testing.T, test func(*testing.T, *loop)) {
	long.Only(t)
	l := &loop{shearpin: *shearpin, kill: map[string]func(){}, wanted: []string{"a", "b", "c"}}
	run := func(t *testing.T, e *testEnv) {
		l.testEnv = e
		for _, name := range l.wanted {
			l.boot(name, name)
		}
		config := e.config(l.wantNodes(l.wanted...)...)
		config.Name = "shop"
		l.manager = e.open(config)
		require.NoError(t, l.manager.CreateBucket(e.ctx, orders))
		e.write(l.connect(), largeValue)
		e.await(l.manager, rebalance.Settled)
		test(t, l)
		l.requireData()
	}
	if *engine == "" {
		withEnv(t, true, run)
		return
	}
	if *shearpin == "" {
		path, err := daemon.Build(t.Context(), t.TempDir())
		require.NoError(t, err)
		l.shearpin = path
	}
	l.admin = kv.Credentials{User: daemon.User, Password: "password"}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	run(t, &testEnv{t: t, ctx: ctx, bed: testbed.For(t), log: log, store: store.NewMemory(), machines: map[string]*machine{}})
}

// boot starts a node on a host, with its old disk if it has one.
func (l *loop) boot(name, host string) {
	t, disk := l.t, l.t.TempDir()
	if old := l.machines[name]; old != nil {
		disk = old.disk
	}
	if *engine == "" {
		m := l.start(name, host, disk)
		l.kill[name] = func() {
			m.engine.Kill()
			l.stop(m)
		}
		return
	}
	node := l.absent(name)
	require.NoError(t, os.RemoveAll(disk+".init")) // it has the old address
	d, err := daemon.Prepare(l.ctx, daemon.Options{
		Shearpin: l.shearpin, Program: *engine, Dir: disk, Addr: node.Addr, Password: l.admin.Password,
	})
	require.NoError(t, err)
	require.NoError(t, os.RemoveAll(d.Ready))
	process := exec.Command(d.Command[0], d.Command[1:]...)
	require.NoError(t, process.Start())
	agent := l.bed.StartAgent(node, host, func(c *rebalance.AgentConfig) {
		c.State = filepath.Join(disk, "agent")
		c.Credentials = l.admin
	})
	node.Agent = agent.Addr()
	l.machines[name] = &machine{Node: node, disk: disk}
	l.kill[name] = sync.OnceFunc(func() {
		assert.NoError(t, process.Process.Kill())
		assert.ErrorContains(t, process.Wait(), "killed")
		assert.NoError(t, testbed.Close(agent))
	})
	t.Cleanup(l.kill[name])
	require.Eventually(t, func() bool {
		text, err := os.ReadFile(d.Ready)
		return err == nil && len(text) > 0
	}, time.Minute, 10*time.Millisecond, "the daemon does not start")
}

// absent returns a node at an address where nothing runs.
func (l *loop) absent(name string) rebalance.Node {
	if *engine == "" {
		return rebalance.Node{Name: name, Addr: "no-" + name + enginePort, Agent: "no-" + name + agentPort}
	}
	addr, err := daemon.FreeAddress(l.ctx)
	require.NoError(l.t, err)
	return rebalance.Node{Name: name, Addr: addr, Agent: addr}
}

// want sets the wanted nodes, which needn't have started.
func (l *loop) want(names ...string) {
	l.wanted = names
	for _, name := range names {
		if l.machines[name] == nil {
			l.machines[name] = &machine{Node: l.absent(name), disk: l.t.TempDir()}
		}
	}
}

// reopen replaces the manager with one that has the given Config.Name.
func (l *loop) reopen(name string) {
	require.NoError(l.t, l.manager.Close(l.ctx))
	config := l.config(l.wantNodes(l.wanted...)...)
	config.Name, config.NodesOnlySeed = name, true
	l.manager = l.open(config)
}

// keepCalling calls Reconcile once a second.
func (l *loop) keepCalling(times int) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for range times {
		var err error
		l.result, err = l.manager.Reconcile(l.ctx, l.wantNodes(l.wanted...))
		require.NoError(l.t, err)
		<-ticker.C
	}
}

func (l *loop) until(what string, holds func() bool) {
	l.t.Helper()
	for range 45 {
		l.keepCalling(1)
		if holds() {
			return
		}
	}
	require.FailNow(l.t, "still waiting for "+what, "%+v", l.result)
}

func (l *loop) hasConverged() bool { return l.result.Converged }

func (l *loop) connect() *kvclient.Client {
	seed := l.machines[l.status().Buckets[0].Servers[0]].Addr
	client := kvclient.New(kvclient.Options{Bucket: bucket, Seeds: []string{seed}, Dial: l.dialer("client"), Credentials: l.admin})
	l.t.Cleanup(client.Close)
	return client
}

func (l *loop) requireData() {
	l.t.Helper()
	client := l.connect()
	l.requireValue(client, largeValue)
	l.write(client, largeValue)
}
