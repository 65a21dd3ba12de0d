package interop

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var (
	failoverNodes    = flag.Int("failover.nodes", 4, "nodes in BenchmarkAutomaticFailover")
	failoverBuckets  = flag.Int("failover.buckets", 1, "its buckets")
	failoverVBuckets = flag.Int("failover.vbuckets", 1024, "the vbuckets of each")
	failoverAfter    = flag.Duration("failover.after", time.Second, "how long a node must be down")
)

// BenchmarkAutomaticFailover measures the time from a fault until the manager begins the failover
// (s-decided), until the other nodes have the new map and every new active has taken a write
// (s-serving), and until an unmodified SDK has written to the node's vbuckets again (s-sdk). The
// figures are medians: -benchtime 9x makes nine rounds.
func BenchmarkAutomaticFailover(b *testing.B) {
	for _, fault := range []struct {
		name       string
		begin, end func(engine, agent *process)
	}{
		{"engine", func(e, _ *process) { e.kill() }, func(e, _ *process) { e.start() }},
		{"frozen", func(e, _ *process) { e.signal("STOP") }, func(e, _ *process) { e.signal("CONT") }},
		{"machine", func(e, a *process) { a.signal("STOP"); e.signal("STOP") }, func(e, a *process) {
			e.kill()
			a.kill()
			e.start()
			a.start()
		}},
	} {
		b.Run(fault.name, func(b *testing.B) {
			c := newHealingCluster(b)
			times := map[string][]time.Duration{}
			for b.Loop() {
				if len(times) > 0 {
					fault.end(c.victim, c.agent)
					c.addBack()
				}
				for unit, took := range c.outage(func() { fault.begin(c.victim, c.agent) }) {
					times[unit] = append(times[unit], took)
				}
			}
			b.ReportMetric(0, "ns/op")
			for unit, took := range times {
				slices.Sort(took)
				b.ReportMetric(took[len(took)/2].Seconds(), unit)
			}
			b.ReportMetric(slices.Max(times["s-serving"]).Seconds(), "s-serving-at-worst")
		})
	}
}

// healingCluster has nodes and agents as processes, and a manager in this one. The last node gets
// the fault.
type healingCluster struct {
	serviceProbe
	cluster *rebalance.Cluster
	buckets []string
	agent   *process
	sdk     *gocb.Collection
}

// serviceProbe finds out when the other nodes of a cluster have taken over from the victim.
type serviceProbe struct {
	*processCluster
	victim *process
	// connections are by bucket and node. They are made before the fault, because logins take time.
	connections map[[2]string]*kv.Client
}

func newHealingCluster(b *testing.B) *healingCluster {
	c := &healingCluster{
		processCluster: &processCluster{t: b, dir: b.TempDir()}, connections: map[[2]string]*kv.Client{},
		buckets: []string{bucketName},
	}
	c.build()
	kept, err := store.OpenFile(c.path("store.db"))
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, kept.Close()) })
	config := rebalance.Config{Credentials: kv.Credentials{User: user, Password: password}, Store: kept}
	if testing.Verbose() { // to see where the time goes
		config.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	for i := range *failoverNodes {
		node := rebalance.Node{Name: fmt.Sprint("n", i), Addr: freeAddress(b), Agent: "unix:" + c.path(fmt.Sprint(i, ".sock"))}
		c.victim = c.node(node.Name, node.Addr)
		c.victim.addr = node.Addr
		c.victim.start()
		file := c.path("agent-" + node.Name + ".yaml")
		require.NoError(b, os.WriteFile(file, fmt.Appendf(nil,
			"{node: %s, engine: %q, listen: %q, state: %[1]s.state, credentials: {user: %[4]q, password_env: SHEARPIN_PASSWORD}}",
			node.Name, node.Addr, node.Agent, user), 0o600))
		c.agent = c.shearpin("agent-"+node.Name, "agent", "--config", file)
		c.agent.start()
		c.nodes, config.Nodes = append(c.nodes, c.victim), append(config.Nodes, node)
	}
	c.cluster, err = rebalance.Open(b.Context(), config)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, c.cluster.Close(context.Background())) })
	for i := 1; i < *failoverBuckets; i++ {
		c.buckets = append(c.buckets, fmt.Sprint("more-", i))
	}
	for _, name := range c.buckets {
		require.NoError(b,
			c.cluster.CreateBucket(b.Context(), rebalance.BucketConfig{Name: name, VBuckets: *failoverVBuckets, Replicas: 1}))
	}
	c.sdk = c.connect(gocb.TimeoutsConfig{}).DefaultCollection()
	return c
}

// outage makes a fault in a healthy cluster, and returns the times.
func (c *healingCluster) outage(fault func()) map[string]time.Duration {
	ctx, maps := c.t.Context(), map[string]vbmap.Map{}
	for _, name := range c.buckets {
		var err error
		maps[name], err = c.cluster.Map(ctx, name)
		require.NoError(c.t, err)
		c.connectToSuccessors(name, maps[name], kv.Endpoint{Credentials: kv.Credentials{User: user, Password: password}})
	}
	keys := c.victimsKeys()
	c.sdkWrites(keys)
	c.eventually("all replicas are in sync", func() error {
		report, err := c.cluster.CheckFailover(ctx, rebalance.FailoverRequest{Nodes: []string{c.victim.name}})
		if err != nil {
			return err
		}
		return report.Err
	})
	require.NoError(c.t, c.cluster.SetAutoFailover(ctx, rebalance.AutoFailoverSettings{
		Mode: rebalance.AutoFailoverOn, After: rebalance.Seconds(failoverAfter.Seconds()),
	}))
	realtime.Jitter(time.Second + time.Duration(time.Now().Nanosecond())) // so that the fault comes anywhere between two health checks

	var sdk sync.WaitGroup
	var sdkTook time.Duration
	began := time.Now()
	fault()
	sdk.Go(func() {
		c.sdkWrites(keys)
		sdkTook = time.Since(began)
	})
	c.eventually("the failover begins", func() error {
		if c.cluster.AutoFailover().Count == 0 {
			return fmt.Errorf("%+v", c.cluster.AutoFailover().Decision)
		}
		return nil
	})
	decided := time.Since(began)
	var serving sync.WaitGroup
	for name, m := range maps {
		serving.Go(func() { c.awaitService(name, m) })
	}
	serving.Wait()
	served := time.Since(began)
	sdk.Wait()
	return map[string]time.Duration{"s-decided": decided, "s-serving": served, "s-sdk": sdkTook}
}

func (s *serviceProbe) connectToSuccessors(bucket string, m vbmap.Map, login kv.Endpoint) {
	for _, n := range s.nodes {
		at := [2]string{bucket, n.name}
		if s.connections[at] == nil &&
			slices.ContainsFunc(m, func(c vbmap.Chain) bool { return c.Equal(vbmap.Chain{s.victim.name, n.name}) }) {
			login.Node, login.Addr = n.name, n.addr
			client, err := kv.Connect(s.t.Context(), login, bucket)
			require.NoError(s.t, err)
			s.t.Cleanup(func() { _ = client.Close() })
			s.connections[at] = client
		}
	}
}

// victimsKeys returns a key in each of some vbuckets that the victim serves.
func (c *healingCluster) victimsKeys() (keys []string) {
	client := kvclient.New(kvclient.Options{
		Bucket: bucketName, Seeds: []string{c.nodes[0].addr}, Credentials: kv.Credentials{User: user, Password: password},
	})
	defer client.Close()
	m, err := client.Map(c.t.Context())
	require.NoError(c.t, err)
	for i := 0; len(keys) < 8; i++ {
		if active, _ := m.Active(m.VBucketOf(fmt.Sprint("key-", i))); active == c.victim.addr {
			keys = append(keys, fmt.Sprint("key-", i))
		}
	}
	return keys
}

// sdkWrites writes all keys at once, and repeats those that time out, as an application would.
func (c *healingCluster) sdkWrites(keys []string) {
	var writers sync.WaitGroup
	for _, key := range keys {
		writers.Go(func() {
			assert.Eventually(c.t, func() bool { _, err := c.sdk.Upsert(key, "value", nil); return err == nil },
				killTimeout, 10*time.Millisecond)
		})
	}
	writers.Wait()
}

// awaitService returns when each replica of the victim's actives has taken a write, and has a map
// without the victim.
func (s *serviceProbe) awaitService(bucket string, before vbmap.Map) {
	successors := map[string][]uint16{}
	for vb, chain := range before {
		if chain.Active() == s.victim.name {
			successors[chain[1]] = append(successors[chain[1]], uint16(vb))
		}
	}
	var nodes sync.WaitGroup
	for _, n := range s.nodes {
		if successors[n.name] == nil {
			continue
		}
		nodes.Go(func() {
			client := s.connections[[2]string{bucket, n.name}]
			for _, vb := range successors[n.name] {
				s.poll(func() bool { _, err := client.Set(s.t.Context(), vb, "probe", nil, 0, 0, 0); return err == nil })
			}
			s.poll(func() bool { return s.publishedActive(client, int(successors[n.name][0])) == n.addr })
		})
	}
	nodes.Wait()
}

func (s *serviceProbe) poll(done func() bool) {
	if !done() {
		assert.Eventually(s.t, done, killTimeout, 20*time.Millisecond)
	}
}

// publishedActive returns the active of a vbucket in a node's map, or "" if it has none.
func (s *serviceProbe) publishedActive(client *kv.Client, vb int) string {
	answer, err := client.Do(s.t.Context(), &mcbp.Packet{Opcode: mcbp.OpGetClusterConfig})
	var config struct {
		VBucketServerMap struct {
			ServerList []string
			VBucketMap [][]int
		}
	}
	m := &config.VBucketServerMap
	if err != nil || json.Unmarshal(answer.Value(), &config) != nil || m.VBucketMap[vb][0] < 0 {
		return ""
	}
	return m.ServerList[m.VBucketMap[vb][0]]
}

func (c *healingCluster) addBack() {
	ctx := c.t.Context()
	c.eventually("the node is added back", func() error { return c.cluster.AddBack(ctx, c.victim.name, rebalance.DiscardDiverged()) })
	c.eventually("the cluster is balanced", func() error {
		run, err := c.cluster.Rebalance(ctx, rebalance.Request{})
		if err != nil {
			return err
		}
		report, err := run.Wait(ctx)
		if err != nil {
			return err
		}
		return report.Err
	})
	require.NoError(c.t, c.cluster.ResetAutoFailover(ctx))
}
