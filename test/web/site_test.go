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
	// patience limits every wait, and often is the polling interval.
	patience = time.Minute
	often    = 50 * time.Millisecond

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

// site is a manager in a process of its own, with the bucket orders on three nodes. A fourth one is not a member yet.
type site struct {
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

func newSite(t *testing.T, name string) *site {
	t.Helper()
	s := &site{T: t, dir: t.TempDir(), plan: fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: fault.AnyVBucket}), addr: "127.0.0.1:0", members: 3, buckets: 1}
	s.faults = fault.NewScript(1)
	for i := range 4 {
		s.startNode(fmt.Sprintf("n%d", i))
	}
	s.open(name)

	orders := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{s.nodes[0].Addr()}})
	defer orders.Close()
	for i := range 2000 {
		_, err := orders.Set(t.Context(), fmt.Sprint(i), kv.Item{Value: []byte(strings.Repeat("x", 1000))})
		require.NoError(t, err)
	}
	return s
}

// open starts the manager for the first time.
func (s *site) open(name string) {
	s.write("admin.token", adminToken)
	s.write("reader.token", readerToken)
	s.start(name)
	require.EventuallyWithT(s, func(c *assert.CollectT) {
		_, err := s.api.Ready(s.Context())
		assert.NoError(c, err)
	}, patience, often)
}

func (s *site) startNode(name string) cluster.Node {
	options := kvnode.Options{Name: name, Hooks: s.plan.For(name)}
	if name == "n1" {
		options.Faults = s.faults
	}
	node, err := kvnode.Start(options)
	require.NoError(s, err)
	s.Cleanup(func() { assert.NoError(s, node.Close()) })
	s.nodes = append(s.nodes, node)
	return s.node(len(s.nodes) - 1)
}

func (s *site) node(i int) cluster.Node {
	return cluster.Node{Name: s.nodes[i].Name(), Addr: s.nodes[i].Addr()}
}

func (s *site) write(name, text string) {
	require.NoError(s, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

// start starts the manager of the cluster with this name; the second time, at the same address.
func (s *site) start(name string) {
	type object = map[string]any
	var nodes []cluster.Node
	for i := range s.members {
		nodes = append(nodes, s.node(i))
	}
	buckets := []object{{"name": "orders", "vbuckets": 128}}
	for i := 1; i < s.buckets; i++ {
		buckets = append(buckets, object{"name": fmt.Sprint("shard", i), "vbuckets": 40})
	}
	text, err := json.Marshal(object{ // JSON is YAML too
		"name": name, "nodes": nodes, "store": "store.db",
		"buckets": buckets,
		"control": object{"listen": s.addr, "token_file": "admin.token", "tokens": []object{{"name": "oncall", "role": "read", "file": "reader.token"}}},
	})
	require.NoError(s, err)
	s.write("cluster.yaml", string(text))
	manager, log := exec.Command(program, "serve"), new(strings.Builder)
	manager.Dir, manager.Stderr = s.dir, log
	out, err := manager.StdoutPipe()
	require.NoError(s, err)
	require.NoError(s, manager.Start())
	s.Cleanup(func() {
		kill(manager)
		if *screenshots != "" {
			assert.NoError(s, os.WriteFile(filepath.Join(*screenshots, s.Name()+".log"), []byte(log.String()), 0o600))
		}
		if s.Failed() {
			s.Log(log.String()[max(0, log.Len()-4000):])
		}
	})
	var up struct{ Addr string }
	require.NoError(s, json.NewDecoder(bufio.NewReader(out)).Decode(&up))
	s.manager, s.addr, s.api = manager, up.Addr, client.NewTCPClient(up.Addr, adminToken)
	s.Cleanup(s.api.Close)
}

func kill(process *exec.Cmd) {
	_ = process.Process.Signal(syscall.SIGKILL) // it may have ended
	_ = process.Wait()
}

// grow starts a rebalance to all four nodes. With a throttle, in bytes per second, it has about 1 MB to move.
func (s *site) grow(throttle int64, reason string) (id string) {
	s.throttle(throttle)
	started, err := s.api.WithReason(reason).Rebalance(s.Context(), client.RebalanceRequest{Add: []cluster.Node{s.node(3)}})
	require.NoError(s, err)
	return started.ID
}

func (s *site) throttle(bytesPerSecond int64) {
	_, err := s.api.SetThrottle(s.Context(), cluster.Throttle{BytesPerSecond: bytesPerSecond})
	require.NoError(s, err)
}

// finish waits for the report of a rebalance.
func (s *site) finish(id string) (report *cluster.Report) {
	for update, err := range s.api.Follow(s.Context(), id) {
		require.NoError(s, err)
		report = update.Report
	}
	require.NotNil(s, report)
	return report
}

func (s *site) status() client.Status {
	status, err := s.api.Status(s.Context())
	require.NoError(s, err)
	return status
}
