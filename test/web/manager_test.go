package web

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

const (
	// testTimeout limits every wait, and often is the polling interval.
	testTimeout = time.Minute
	often       = 50 * time.Millisecond

	adminToken  = "admin+token/with=ä-in-it"
	readerToken = "reader-token-0123456789"
)

// program is the command shearpin, as users build it.
var program string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "shearpin-web-")
	if err != nil {
		panic(err)
	}
	program = filepath.Join(dir, "shearpin")
	build := exec.Command("go", "build", "-o", program, "./rebalance/cmd/shearpin")
	build.Dir, build.Stderr = "../..", os.Stderr
	status := 1
	if build.Run() == nil {
		status = m.Run()
	}
	_ = os.RemoveAll(dir)
	os.Exit(status)
}

// testManager is a manager in a process of its own, with the bucket orders on three nodes. A fourth
// one is not a member yet.
type testManager struct {
	*testing.T
	dir   string
	nodes []*kvnode.Node
	// plan ends a stream too early, once it is armed.
	plan *fault.Plan
	// faults are those of n1.
	faults *fault.Script

	// members and buckets are how many its configuration has.
	members, buckets int

	manager *exec.Cmd
	addr    string
	api     *client.Client
}

func newTestManager(t *testing.T, name string, changes ...func(*kvnode.Options)) *testManager {
	t.Helper()
	m := &testManager{
		T: t, dir: t.TempDir(), plan: fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: fault.AnyVBucket}),
		addr: "127.0.0.1:0", members: 3, buckets: 1,
	}
	m.faults = fault.NewScript(1)
	for i := range 4 {
		m.startNode(fmt.Sprintf("n%d", i), changes...)
	}
	m.open(name)

	orders := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{m.nodes[0].Addr()}})
	defer orders.Close()
	for i := range 2000 {
		_, err := orders.Set(t.Context(), fmt.Sprint(i), kv.Item{Value: []byte(strings.Repeat("x", 1000))})
		require.NoError(t, err)
	}
	return m
}

// open starts the manager for the first time.
func (m *testManager) open(name string) {
	m.write("admin.token", adminToken)
	m.write("reader.token", readerToken)
	m.start(name)
	require.EventuallyWithT(m, func(c *assert.CollectT) {
		_, err := m.api.Ready(m.Context())
		assert.NoError(c, err)
	}, testTimeout, often)
}

func (m *testManager) startNode(name string, changes ...func(*kvnode.Options)) cluster.Node {
	options := kvnode.Options{Name: name, Hooks: m.plan.For(name)}
	if name == "n1" {
		options.Faults = m.faults
	}
	for _, change := range changes {
		change(&options)
	}
	node, err := kvnode.Start(options)
	require.NoError(m, err)
	m.Cleanup(func() { assert.NoError(m, node.Close()) })
	m.nodes = append(m.nodes, node)
	return m.node(len(m.nodes) - 1)
}

func (m *testManager) node(i int) cluster.Node {
	return cluster.Node{Name: m.nodes[i].Name(), Addr: m.nodes[i].Addr()}
}

func (m *testManager) write(name, text string) {
	require.NoError(m, os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o600))
}

// start starts the manager of the cluster with this name; the second time, at the same address.
func (m *testManager) start(name string) {
	type object = map[string]any
	var nodes []cluster.Node
	for i := range m.members {
		nodes = append(nodes, m.node(i))
	}
	buckets := []object{{"name": "orders", "vbuckets": 128, "replicas": 1}}
	for i := 1; i < m.buckets; i++ {
		buckets = append(buckets, object{"name": fmt.Sprint("shard", i), "vbuckets": 32, "replicas": 1})
	}
	text, err := json.Marshal(object{ // JSON is YAML too
		"name": name, "nodes": nodes, "store": "store.db",
		"buckets": buckets,
		"control": object{
			"listen": m.addr, "token_file": "admin.token", "tokens": []object{{"name": "oncall", "role": "read", "file": "reader.token"}},
		},
	})
	require.NoError(m, err)
	m.write("cluster.yaml", string(text))
	manager, log := exec.Command(program, "serve"), new(strings.Builder)
	manager.Dir, manager.Stderr = m.dir, log
	out, err := manager.StdoutPipe()
	require.NoError(m, err)
	require.NoError(m, manager.Start())
	m.Cleanup(func() {
		kill(manager)
		if *screenshots != "" {
			assert.NoError(m, os.WriteFile(filepath.Join(*screenshots, m.Name()+".log"), []byte(log.String()), 0o600))
		}
		if m.Failed() {
			m.Log(log.String()[max(0, log.Len()-4000):])
		}
	})
	var up struct{ Addr string }
	require.NoError(m, json.NewDecoder(bufio.NewReader(out)).Decode(&up))
	m.manager, m.addr, m.api = manager, up.Addr, client.NewTCPClient(up.Addr, adminToken)
	m.Cleanup(m.api.Close)
}

func kill(process *exec.Cmd) {
	_ = process.Process.Signal(syscall.SIGKILL) // it may have ended
	_ = process.Wait()
}

// grow starts a rebalance to all four nodes. With a throttle, in bytes per second, it has about 1
// MB to move.
func (m *testManager) grow(throttle int64, reason string) (id string) {
	m.throttle(throttle)
	started, err := m.api.WithReason(reason).Rebalance(m.Context(), client.RebalanceRequest{Add: []cluster.Node{m.node(3)}})
	require.NoError(m, err)
	return started.ID
}

func (m *testManager) throttle(bytesPerSecond int64) {
	_, err := m.api.SetThrottle(m.Context(), cluster.Throttle{BytesPerSecond: bytesPerSecond})
	require.NoError(m, err)
}

// finish waits for the report of a rebalance.
func (m *testManager) finish(id string) (report *cluster.Report) {
	for update, err := range m.api.Follow(m.Context(), id) {
		require.NoError(m, err)
		report = update.Report
	}
	require.NotNil(m, report)
	return report
}

func (m *testManager) status() client.Status {
	status, err := m.api.Status(m.Context())
	require.NoError(m, err)
	return status
}
