package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// faultyCluster is a cluster whose operator follows the product's advice. Nodes and manager run in
// this process, commands in a shell.
type faultyCluster struct {
	faults *fault.Script
	t      *testing.T
	dir    string // with cluster.yaml; its path is short
	nodes  []*kvnode.Node
	// rest is the configuration without the nodes.
	rest    string
	manager *serve.Manager
	// tls makes the nodes that are started from now on use TLS.
	tls *tls.Config
	// clocks says, by node, how far an engine's clock is ahead.
	clocks sync.Map
	// agents has the processes that [faultyCluster.startAgents] has started, in the order of the
	// nodes.
	agents []*service

	documents documents
}

// slow is the polling interval for commands that take a while themselves.
const slow = 100 * time.Millisecond

// quiet configures a manager whose janitor runs once at the start, and then only after an event or
// on request.
const quiet = "store: s.db\ncontrol: {socket: c.sock}\njanitor_interval: 1h\n"

// newFaultyCluster starts n0, n1, …, and a manager that knows the first of them and has a bucket
// with documents.
func newFaultyCluster(t *testing.T, nodes, known, replicas int) *faultyCluster {
	t.Helper()
	c := &faultyCluster{
		t: t, dir: shortDir(t), rest: quiet + fmt.Sprintf("buckets: [{name: orders, vbuckets: 8, replicas: %d}]\n", replicas),
	}
	c.faults = fault.NewScript(1)
	for i := range nodes {
		c.nodes = append(c.nodes, c.startNode(i, ""))
	}
	c.configure(known)
	c.start()
	c.load()
	if replicas > 0 && known > 1 { // a fault must not find the documents still on their way to the replicas
		require.Eventually(t, func() bool { _, err := c.run("shearpin verify orders"); return err == nil }, within, slow)
	}
	return c
}

// shortDir is a folder in which sockets can be made.
func shortDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "a") //nolint:usetesting // the path of a socket must be short
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// startNode starts a node on the files of number i.
func (c *faultyCluster) startNode(i int, addr string) *kvnode.Node {
	c.t.Helper()
	name := fmt.Sprintf("n%d", i)
	var node *kvnode.Node
	var err error
	require.Eventually(c.t, func() bool { // a command that another test is starting holds a closed listener open until its exec
		node, err = kvnode.Start(kvnode.Options{
			Name: name, Addr: addr, Dir: filepath.Join(c.dir, name), DiskNoSync: true, BucketsOnDemand: true, Faults: c.faults, TLS: c.tls,
			Now: func() time.Time {
				value, _ := c.clocks.Load(name)
				ahead, _ := value.(time.Duration)
				return time.Now().Add(ahead)
			},
		})
		return !errors.Is(err, syscall.EADDRINUSE)
	}, within, slow, "%s stays in use", addr)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { assert.NoError(c.t, node.Close()) })
	return node
}

// startAgents starts an agent for each node, with further keys in its configuration.
func (c *faultyCluster) startAgents(keys ...string) {
	c.t.Helper()
	for _, node := range c.nodes {
		name, endpoint := node.Name(), "unix:"+filepath.Join(c.dir, node.Name()+".sock")
		text := fmt.Sprintf("node: %s\nengine: %q\nlisten: %q\nstate: %s.state\n", name, node.Addr(), endpoint, name)
		text += strings.Join(keys, "\n")
		require.NoError(c.t, os.WriteFile(filepath.Join(c.dir, name+".yaml"), []byte(text), 0o600))
		agent := new(service)
		agent.start(c.t, c.dir, filepath.Join(c.dir, name+".log"), "agent", "--config", name+".yaml")
		c.agents = append(c.agents, agent)
		c.awaitOutput("shearpin nodes edit "+name+" --agent "+endpoint, "its agent at")
	}
	c.healthy()
}

func (c *faultyCluster) configure(known int) {
	c.t.Helper()
	text := c.rest + "nodes:\n"
	for _, node := range c.nodes[:known] {
		text += fmt.Sprintf("  - {name: %s, addr: %q}\n", node.Name(), node.Addr())
	}
	require.NoError(c.t, os.WriteFile(filepath.Join(c.dir, "cluster.yaml"), []byte(text), 0o600))
}

// start starts the manager.
func (c *faultyCluster) start() {
	c.t.Helper()
	settings, err := config.Load(filepath.Join(c.dir, "cluster.yaml"))
	require.NoError(c.t, err)
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("SHEARPIN_TEST_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	c.manager, err = serve.Start(c.t.Context(), settings, log, nil)
	require.NoError(c.t, err)
	c.t.Cleanup(c.stop)
}

// stop stops the manager, if it runs.
func (c *faultyCluster) stop() {
	if c.manager == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	assert.NoError(c.t, c.manager.Close(ctx))
	c.manager = nil
}

// awaitReady waits until the manager has created its buckets.
func (c *faultyCluster) awaitReady() {
	c.t.Helper()
	api := client.NewSocketClient(c.manager.Socket())
	defer api.Close()
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		_, err := api.Ready(c.t.Context())
		assert.NoError(t, err)
	}, within, 5*time.Millisecond)
}

// load writes all documents, which reach all replicas.
func (c *faultyCluster) load() {
	c.t.Helper()
	c.awaitReady()
	var seeds []string
	for _, node := range c.nodes {
		seeds = append(seeds, node.Addr())
	}
	c.documents = writeDocuments(c.t, 200, seeds)
	c.healthy()
}

// healthy waits until nothing is missing.
func (c *faultyCluster) healthy() {
	c.t.Helper()
	c.require("shearpin wait --healthy --timeout 1m")
}

// run runs a line in a shell and returns its output, regardless of its exit status.
func (c *faultyCluster) run(line string) (printed string, err error) {
	c.t.Helper()
	return shell(c.t, c.dir, line)
}

// require runs a line that must succeed.
func (c *faultyCluster) require(line string) {
	c.t.Helper()
	printed, err := c.run(line)
	require.NoError(c.t, err, printed)
}

// follow runs the commands that a text advises. The text must have the command as it is; known has
// each placeholder, followed by its value.
func (c *faultyCluster) follow(text string, way advice.Advice, known ...string) {
	c.t.Helper()
	require.NotEmpty(c.t, way.Command)
	require.Contains(c.t, text, way.Command)
	c.require(strings.NewReplacer(known...).Replace(way.Command))
}

// reads requires that a text has some advice, but doesn't run its command.
func (c *faultyCluster) reads(text string, way advice.Advice) {
	c.t.Helper()
	if way.Command != "" {
		require.Contains(c.t, text, way.Command)
		return
	}
	require.Contains(c.t, text, way.Text)
}

// requireDocuments requires that no acknowledged write is lost.
func (c *faultyCluster) requireDocuments() {
	c.t.Helper()
	c.documents.require(c.t)
}

// awaitOutput repeats a command until its output contains all the words.
func (c *faultyCluster) awaitOutput(line string, words ...string) (printed string) {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		printed, _ = c.run(line)
		for _, word := range words {
			if !strings.Contains(printed, word) {
				return false
			}
		}
		return true
	}, within, slow, "%s: %q", line, words)
	return printed
}

// connect connects directly to a node.
func (c *faultyCluster) connect(i int) *kv.Client {
	c.t.Helper()
	client, err := kv.Connect(c.t.Context(), kv.Endpoint{Node: c.nodes[i].Name(), Addr: c.nodes[i].Addr()}, "orders")
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// set writes documents to a copy that no client would find.
func (c *faultyCluster) set(i int, vb uint16, documents int) {
	c.t.Helper()
	client := c.connect(i)
	for n := range documents {
		_, err := client.Set(c.t.Context(), vb, fmt.Sprintf("stray-%d", n), []byte("x"), 0, 0, 0)
		require.NoError(c.t, err)
	}
}

// chains returns the vbucket map.
func (c *faultyCluster) chains() (chains vbmap.Map) {
	c.t.Helper()
	ask(c.t, c.manager.Socket(), "/buckets/orders/map", &chains)
	return chains
}

// activeOn returns a vbucket whose active is on a node.
func (c *faultyCluster) activeOn(node string) string {
	c.t.Helper()
	vb := slices.IndexFunc(c.chains(), func(chain vbmap.Chain) bool { return chain.Active() == node })
	require.GreaterOrEqual(c.t, vb, 0)
	return fmt.Sprint(vb)
}
