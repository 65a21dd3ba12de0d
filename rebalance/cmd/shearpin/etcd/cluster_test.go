package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/realtime"
)

const bucket = "orders"

// login is that of managers and agents at the engines.
var login = kv.Credentials{User: "manager", Password: "correct horse"}

// programs is the folder of the commands shearpin and etcd, which build makes there once.
var programs string

var build = sync.OnceValue(func() error {
	for name, source := range map[string]string{"shearpin": "..", "etcd": "."} {
		command := exec.Command("go", "build", "-o", filepath.Join(programs, name), ".")
		command.Dir = source
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("go build in %s: %w: %s", source, err, output)
		}
	}
	return nil
})

func TestMain(m *testing.M) {
	var err error
	if programs, err = os.MkdirTemp("", "shearpin-etcd-"); err != nil {
		panic(err)
	}
	status := m.Run()
	_ = os.RemoveAll(programs)
	os.Exit(status)
}

// cluster has three managers, three members of etcd, and four nodes with agents, whose documents
// are written all the time.
type cluster struct {
	*testing.T
	ctx  context.Context
	size size

	*processes.Cluster
	managers []*processes.Manager
	// leader is the manager that leads, as far as we know.
	leader *processes.Manager
	// commands go to the current leader.
	commands *client.Client

	corpus  *workload.Corpus
	clients []*kvclient.Client
	writers *workload.Writers
	referee *workload.Referee
	// keep are the nodes that will have data after the next rebalance.
	keep []string
	draw *rand.Rand
}

// size is the scale of a test cluster.
type size struct{ vbuckets, docs int }

// start starts a cluster. Its managers have their store in store.
func start(t *testing.T, s size, store string, options processes.Options) *cluster {
	t.Helper()
	c := startNodes(t, 4, options)
	c.size = s
	c.manage(store)
	c.createBucket(1)
	c.corpus = workload.NewCorpus(workload.NewContent(1, 256), s.docs)
	require.NoError(t, workload.Load(c.ctx, c.clients, c.corpus, func(int) {}))
	c.writers = workload.StartWriters(c.ctx, c.clients[:2], c.corpus, 1)
	c.referee = workload.StartReferee(c.ctx, c.nodes(), login, bucket)
	return c
}

func (c *cluster) createBucket(replicas int) {
	c.do(http.MethodPost, "/buckets", client.Bucket{Name: bucket, VBuckets: c.size.vbuckets, Replicas: &replicas, QuotaBytes: 1 << 30}, nil)
}

// startNodes starts everything but the managers.
func startNodes(t *testing.T, nodes int, options processes.Options) *cluster {
	t.Helper()
	require.NoError(t, build())
	options.Program, options.Agents, options.Credentials = filepath.Join(programs, "shearpin"), true, &login
	c := &cluster{T: t, ctx: t.Context(), draw: rand.New(rand.NewPCG(1, 2)), keep: []string{"n0", "n1", "n2"}}
	var err error
	c.Cluster, err = processes.New(options)
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() && *logs {
			for p, line := range c.Logs() {
				t.Logf("%s %s", p.Name, line)
			}
		}
		require.NoError(t, c.Cluster.Close())
	})
	require.NoError(t, c.StartEtcd(c.ctx, filepath.Join(programs, "etcd"), 3))
	var seeds []string
	for i := range nodes {
		node, err := c.StartNode(c.ctx, fmt.Sprintf("n%d", i))
		require.NoError(t, err)
		seeds = append(seeds, node.Member.Addr)
	}
	for range 4 {
		client := kvclient.New(kvclient.Options{Bucket: bucket, Credentials: login, Seeds: seeds})
		t.Cleanup(client.Close)
		c.clients = append(c.clients, client)
	}
	return c
}

func (c *cluster) nodes() (nodes []workload.Node) {
	for _, n := range c.Nodes() {
		nodes = append(nodes, workload.Node{Name: n.Member.Name, Addr: n.Member.Addr})
	}
	return nodes
}

// manage starts the managers, and returns when one leads.
func (c *cluster) manage(store string) {
	c.startManagers(store)
	c.lead(nil)
}

// startManagers starts three managers in etcd, or one on a file.
func (c *cluster) startManagers(store string) {
	c.managers = nil
	var clients []*client.Client
	for i := range 3 {
		if store != processes.InEtcd && i > 0 {
			break
		}
		m, err := c.StartManager(c.ctx, fmt.Sprintf("m%d", i), store)
		require.NoError(c, err)
		c.managers = append(c.managers, m)
		clients = append(clients, m.Client())
	}
	c.commands = client.NewLeaderClient(clients...)
	c.Cleanup(c.commands.Close)
}

// dismiss stops all managers. Some may have ended by themselves.
func (c *cluster) dismiss() {
	for _, m := range c.managers {
		select {
		case <-m.Ended():
			continue
		default:
		}
		ctx, cancel := context.WithTimeout(c.ctx, 20*time.Second)
		require.NoError(c, m.Stop(ctx))
		cancel()
	}
}

func (c *cluster) do(method, path string, in, out any) {
	c.Helper()
	require.NoError(c, c.commands.Do(c.ctx, method, client.Prefix+path, in, out))
}

// leads reports whether a manager leads. One that is frozen does not.
func (c *cluster) leads(m *processes.Manager) bool {
	ctx, cancel := context.WithTimeout(c.ctx, 500*time.Millisecond)
	defer cancel()
	api := m.Client()
	defer api.Close()
	_, err := api.Throttle(ctx)
	return err == nil
}

// lead waits until a manager other than the last one leads, and returns how long that took.
func (c *cluster) lead(last *processes.Manager) time.Duration {
	c.Helper()
	began := time.Now()
	for time.Since(began) < time.Minute {
		for _, m := range c.managers {
			if m != last && c.leads(m) {
				c.leader = m
				return time.Since(began)
			}
		}
		realtime.BackOff(20 * time.Millisecond)
	}
	require.Fail(c, "nobody leads")
	return 0
}

// revive starts managers that have ended, as a service manager does.
func (c *cluster) revive() {
	for i, m := range c.managers {
		select {
		case <-m.Ended():
			next, err := c.StartManager(c.ctx, m.Name, processes.InEtcd)
			require.NoError(c, err)
			c.managers[i] = next
		default:
		}
	}
}

// begin begins a rebalance that moves half of the vbuckets, to four nodes or back to three, and
// returns in the middle of it.
func (c *cluster) begin() (id string) {
	var started client.Started
	c.do(http.MethodPost, "/rebalances", client.RebalanceRequest{Keep: c.keep}, &started)
	if len(c.keep) == 3 {
		c.keep = []string{"n0", "n1", "n2", "n3"}
	} else {
		c.keep = c.keep[:3]
	}
	share := 0.7 * c.draw.Float64()
	for update, err := range c.commands.Follow(c.ctx, started.ID) {
		require.NoError(c, err)
		require.Nil(c, update.Report, "the rebalance ended too early")
		if p := update.Progress; p != nil && p.MovesPlanned > 0 && float64(p.MovesDone) >= share*float64(p.MovesPlanned) {
			break
		}
	}
	return started.ID
}

// finish waits for the end of a rebalance, across changes of leader.
func (c *cluster) finish(id string) *rebalance.Report {
	c.Helper()
	report, err := c.follow(id)
	require.NoError(c, err)
	return report
}

func (c *cluster) follow(id string) (*rebalance.Report, error) {
	ctx, cancel := context.WithTimeout(c.ctx, 10*time.Minute)
	defer cancel()
	for update, err := range c.commands.FollowOn(ctx, id, func(error) {}) {
		if r := update.Report; err == nil && r != nil && r.Outcome != rebalance.Complete {
			err = fmt.Errorf("%s: %v", r.Message, r.Cause)
		}
		if err != nil || update.Report != nil {
			return update.Report, err
		}
	}
	return nil, errors.Join(context.Cause(ctx), errors.New("the rebalance has no report"))
}

// shearpin runs a command, in the folder of the configurations.
func (c *cluster) shearpin(args ...string) {
	c.Helper()
	output, err := c.command(args...).CombinedOutput()
	require.NoError(c, err, "shearpin %v: %s", args, output)
}

func (c *cluster) command(args ...string) *exec.Cmd {
	command := exec.CommandContext(c.ctx, filepath.Join(programs, "shearpin"), args...)
	command.Dir, command.Env = c.Dir(), append(os.Environ(), "SHEARPIN_PASSWORD="+login.Password)
	return command
}

// check stops the writers and reads everything back. Violations are counted in the results, and
// must be 0.
func (c *cluster) check(values map[string]any) {
	failed := 0
	if err := c.writers.Stop(); err != nil {
		c.Logf("a writer failed: %v", err)
		failed = 1
	}
	double := c.referee.Stop(c.ctx)
	losses, err := workload.VerifyDocuments(c.ctx, c.clients, c.corpus, func(int) {})
	require.NoError(c, err)
	var chains [][]string
	c.do(http.MethodGet, "/buckets/"+bucket+"/map", nil, &chains)
	ctx, cancel := context.WithTimeout(c.ctx, 30*time.Second)
	defer cancel()
	differ, err := workload.VerifyReplicas(ctx, c.nodes(), login, bucket, chains)
	require.NoError(c, err)
	restarts, err := c.Restarts(c.ctx)
	require.NoError(c, err)
	add(values, "acked_writes", c.corpus.Ledger.AckedWrites())
	for name, wrong := range map[string]int{
		"lost_writes": len(losses), "two_actives": len(double), "replicas_that_differ": len(differ), "failed_clients": failed,
		"replications_restarted": restarts,
	} {
		add(values, name, wrong)
		if wrong > 0 {
			c.Errorf("%s: %d, such as %v %v %v", name, wrong, first(losses), first(double), first(differ))
		}
	}
}

// add adds to a figure that several clusters contribute to.
func add(values map[string]any, name string, count int) {
	sum, _ := values[name].(int)
	values[name] = sum + count
}

func first[T any](all []T) any {
	if len(all) == 0 {
		return ""
	}
	return all[0]
}

// etcd talks to one member, or to all.
func (c *cluster) etcd(members ...*processes.Member) *clientv3.Client {
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.Client)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second})
	require.NoError(c, err)
	c.Cleanup(func() { _ = client.Close() })
	return client
}

// etcdLeader is the member that leads etcd.
func (c *cluster) etcdLeader() *processes.Member {
	for range 100 {
		for _, m := range c.Members() {
			status, err := c.etcd(m).Status(c.ctx, m.Client)
			if err == nil && status.Leader == status.Header.MemberId {
				return m
			}
		}
		realtime.BackOff(50 * time.Millisecond)
	}
	require.Fail(c, "etcd has no leader")
	return nil
}

// spread has the median and the longest of some times, in seconds.
func spread(times []time.Duration) map[string]any {
	slices.Sort(times)
	return map[string]any{"median_s": round(times[len(times)/2]), "longest_s": round(times[len(times)-1])}
}

func round(d time.Duration) float64 { return d.Round(10 * time.Millisecond).Seconds() }
