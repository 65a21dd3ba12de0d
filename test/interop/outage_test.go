package interop

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

// outage is a way in which a node stops doing its work.
type outage struct {
	name       string
	problem    rebalance.NodeProblem
	begin, end func(n *process)
}

var outages = []outage{
	{"frozen", rebalance.NodeFrozen, func(n *process) { n.signal("STOP") }, func(n *process) { n.signal("CONT") }},
	{"killed", rebalance.NodeRefused, (*process).kill, (*process).start},
	{"full", rebalance.NodeFull, (*process).fill, func(n *process) { n.setQuota(1 << 30) }},
}

// BenchmarkOutages measures how soon a manager describes any problem with a node (s-reported), how
// soon a rebalance that needs the node ends and names it (s-named), and how soon the node serves
// all of its vbuckets once it is back (s-serving). The figures are medians: -benchtime 9x makes
// nine rounds.
func BenchmarkOutages(b *testing.B) {
	for _, o := range outages {
		b.Run(o.name, func(b *testing.B) {
			c := newOutageCluster(b)
			var reported, named, serving []time.Duration
			for b.Loop() {
				reported = append(reported, c.timeToReport(o))
				c.heal(o)
				named = append(named, c.timeToAbort(o))
				serving = append(serving, c.heal(o))
			}
			b.ReportMetric(0, "ns/op")
			for unit, took := range map[string][]time.Duration{"s-reported": reported, "s-named": named, "s-serving": serving} {
				slices.Sort(took)
				b.ReportMetric(took[len(took)/2].Seconds(), unit)
			}
		})
	}
}

// outageCluster has three nodes as processes, and a manager in this one. The last node
// gets the fault.
type outageCluster struct {
	*processCluster
	cluster *rebalance.Cluster
	victim  *process
}

func newOutageCluster(b *testing.B) *outageCluster {
	c := &outageCluster{processCluster: &processCluster{t: b, dir: b.TempDir()}}
	c.build()
	config := rebalance.Config{
		Credentials: kv.Credentials{User: user, Password: password},
		Throttle:    rebalance.Throttle{MovesPerNode: 1}, // so that most of the work remains when the fault begins
		Dial:        dialWithoutQuotas,
	}
	for i := range 3 {
		name, addr := fmt.Sprintf("n%d", i), freeAddress(b)
		c.victim = c.node(name, addr)
		c.victim.addr = addr
		c.victim.start()
		config.Nodes = append(config.Nodes, rebalance.Node{Name: name, Addr: addr})
	}
	var err error
	c.cluster, err = rebalance.Open(b.Context(), config)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, c.cluster.Close(context.Background())) })
	require.NoError(b, c.cluster.CreateBucket(b.Context(), rebalance.BucketConfig{Name: bucketName, VBuckets: vbuckets, Replicas: 1}))
	c.load()
	return c
}

// dialWithoutQuotas opens connections on which nodes refuse a new quota. The manager would otherwise
// undo [process.fill].
func dialWithoutQuotas(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return withoutQuotas{conn}, nil
}

type withoutQuotas struct{ net.Conn }

// Write renames the parameter in a SET_PARAM, where it follows the number of its category.
func (c withoutQuotas) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(p, []byte("\x01max_size"), []byte("\x01not_size")))
}

// load writes more than fits into the buffers between the nodes.
func (c *outageCluster) load() {
	m, err := c.cluster.Map(c.t.Context(), bucketName)
	require.NoError(c.t, err)
	for _, node := range c.cluster.Nodes() {
		client := c.client(node)
		for vb, chain := range m {
			for i := 0; i < 250 && chain.Active() == node.Name; i++ {
				_, err := client.Set(c.t.Context(), uint16(vb), fmt.Sprint("document-", i), make([]byte, 10_000), 0, 0, 0)
				require.NoError(c.t, err)
			}
		}
		require.NoError(c.t, client.Close())
	}
}

func (c *outageCluster) client(node rebalance.Node) *kv.Client {
	client, err := connect(c.t.Context(), node.Name, node.Addr)
	require.NoError(c.t, err)
	return client
}

func connect(ctx context.Context, name, addr string) (*kv.Client, error) {
	return kv.Connect(ctx, kv.Endpoint{Node: name, Addr: addr, Credentials: kv.Credentials{User: user, Password: password}}, bucketName)
}

// fill leaves no memory for more. A real engine can eject documents, so it gets less than it needs
// without them.
func (p *process) fill() {
	if *engine != "" {
		p.setQuota(1 << 20)
		return
	}
	client, err := connect(p.cluster.t.Context(), p.name, p.addr)
	require.NoError(p.cluster.t, err)
	defer func() { _ = client.Close() }()
	var used int64
	require.NoError(p.cluster.t, client.Stats(p.cluster.t.Context(), "", func(key, value string) {
		if key == "mem_used" {
			used, err = strconv.ParseInt(value, 10, 64)
		}
	}))
	require.NoError(p.cluster.t, err)
	p.setQuota(used - 1)
}

func (p *process) setQuota(bytes int64) {
	client, err := connect(p.cluster.t.Context(), p.name, p.addr)
	require.NoError(p.cluster.t, err)
	require.NoError(p.cluster.t, client.SetQuota(p.cluster.t.Context(), bytes))
	require.NoError(p.cluster.t, client.Close())
}

// timeToReport returns how long it takes until the manager says what is wrong.
func (c *outageCluster) timeToReport(o outage) time.Duration {
	events := c.cluster.Events().Subscribe(1 << 10)
	defer events.Close()
	began := time.Now()
	o.begin(c.victim)
	for timeout := time.After(testTimeout); ; {
		select {
		case event := <-events.C():
			if change, ok := event.(rebalance.NodeChanged); ok && change.After.Node == c.victim.name && change.After.Problem == o.problem {
				return time.Since(began)
			}
		case <-timeout:
			require.Fail(c.t, "the problem was not reported", "%+v", c.cluster.NodeStatuses())
		}
	}
}

// timeToAbort returns how long a rebalance continues after the node has stopped doing its work. All
// vbuckets of the first node are to move.
func (c *outageCluster) timeToAbort(o outage) time.Duration {
	run, err := c.cluster.Rebalance(c.t.Context(), rebalance.Request{Keep: []string{"n1", "n2"}, Force: true})
	require.NoError(c.t, err)
	for p := range run.Progress() {
		if p.MovesDone > 0 {
			break
		}
	}
	began := time.Now()
	o.begin(c.victim)
	report, err := run.Wait(c.t.Context())
	took := time.Since(began)
	require.NoError(c.t, err)
	var down *rebalance.NodeDownError
	require.ErrorAs(c.t, report.Err, &down)
	require.Equal(c.t, c.victim.name, down.Node)
	require.Equal(c.t, o.problem, down.Problem, "%v", down)
	return took
}

// heal ends the outage and returns how long it takes from then on until clients can write to every
// vbucket that the node has. Then it restores the rest.
func (c *outageCluster) heal(o outage) time.Duration {
	o.end(c.victim)
	began := time.Now()
	m, err := c.cluster.Map(c.t.Context(), bucketName)
	require.NoError(c.t, err)
	for vb := range m {
		c.eventually("a client can write", func() error { return c.write(uint16(vb)) })
	}
	took := time.Since(began)
	c.eventually("all is as before", func() error {
		for _, node := range c.cluster.NodeStatuses() {
			if node.Problem == o.problem { // the next outage would cause no event
				return fmt.Errorf("%s: %s", node.Node, node.Reason)
			}
		}
		run, err := c.cluster.Rebalance(c.t.Context(), rebalance.Request{Force: true})
		if err != nil {
			return err
		}
		report, err := run.Wait(c.t.Context())
		if err != nil {
			return err
		}
		return report.Err
	})
	return took
}

// write writes to a vbucket if the faulty node has its active.
func (c *outageCluster) write(vb uint16) error {
	m, err := c.cluster.Map(c.t.Context(), bucketName)
	if err != nil || m[vb].Active() != c.victim.name {
		return err
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
	defer cancel()
	client, err := connect(ctx, c.victim.name, c.victim.addr)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	_, err = client.Set(ctx, vb, "document-0", []byte("written"), 0, 0, 0)
	return err
}
