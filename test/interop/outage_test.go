package interop

import (
	"context"
	"fmt"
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

// BenchmarkOutages measures how soon a manager says what is wrong with a node (s-reported), how soon a rebalance that needs the node ends and
// names it (s-named), and how soon the node serves all of its vbuckets once it is back (s-serving). The figures are medians: -benchtime 9x
// makes nine rounds.
func BenchmarkOutages(b *testing.B) {
	for _, o := range outages {
		b.Run(o.name, func(b *testing.B) {
			s := newOutageSite(b)
			var reported, named, serving []time.Duration
			for b.Loop() {
				reported = append(reported, s.reported(o))
				s.mend(o)
				named = append(named, s.named(o))
				serving = append(serving, s.mend(o))
			}
			b.ReportMetric(0, "ns/op")
			for unit, took := range map[string][]time.Duration{"s-reported": reported, "s-named": named, "s-serving": serving} {
				slices.Sort(took)
				b.ReportMetric(took[len(took)/2].Seconds(), unit)
			}
		})
	}
}

// outageSite has three nodes as processes, and a manager in this one. The last node gets the fault.
type outageSite struct {
	*site
	cluster *rebalance.Cluster
	victim  *process
}

func newOutageSite(b *testing.B) *outageSite {
	s := &outageSite{site: &site{t: b, dir: b.TempDir()}}
	s.build()
	config := rebalance.Config{
		Credentials: kv.Credentials{User: user, Password: password},
		Throttle:    rebalance.Throttle{MovesPerNode: 1}, // so that most of the work remains when the fault begins
	}
	for i := range 3 {
		name, addr := fmt.Sprintf("n%d", i), freeAddress(b)
		s.victim = s.node(name, addr)
		s.victim.addr = addr
		s.victim.start()
		config.Nodes = append(config.Nodes, rebalance.Node{Name: name, Addr: addr})
	}
	var err error
	s.cluster, err = rebalance.Open(b.Context(), config)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, s.cluster.Close(context.Background())) })
	require.NoError(b, s.cluster.CreateBucket(b.Context(), rebalance.BucketConfig{Name: bucketName, VBuckets: vbuckets, Replicas: 1}))
	s.load()
	return s
}

// load writes more than fits into the buffers between the nodes.
func (s *outageSite) load() {
	m, err := s.cluster.Map(s.t.Context(), bucketName)
	require.NoError(s.t, err)
	for _, node := range s.cluster.Nodes() {
		client := s.client(node)
		for vb, chain := range m {
			for i := 0; i < 250 && chain.Active() == node.Name; i++ {
				_, err := client.Set(s.t.Context(), uint16(vb), fmt.Sprint("document-", i), make([]byte, 10_000), 0, 0, 0)
				require.NoError(s.t, err)
			}
		}
		require.NoError(s.t, client.Close())
	}
}

func (s *outageSite) client(node rebalance.Node) *kv.Client {
	client, err := connect(s.t.Context(), node.Name, node.Addr)
	require.NoError(s.t, err)
	return client
}

func connect(ctx context.Context, name, addr string) (*kv.Client, error) {
	return kv.Connect(ctx, kv.Endpoint{Node: name, Addr: addr, Credentials: kv.Credentials{User: user, Password: password}}, bucketName)
}

// fill leaves no memory for more. A real engine can eject documents, so it gets less than it needs without them.
func (p *process) fill() {
	if *engine != "" {
		p.setQuota(1 << 20)
		return
	}
	client, err := connect(p.site.t.Context(), p.name, p.addr)
	require.NoError(p.site.t, err)
	defer func() { _ = client.Close() }()
	var used int64
	require.NoError(p.site.t, client.Stats(p.site.t.Context(), "", func(key, value string) {
		if key == "mem_used" {
			used, err = strconv.ParseInt(value, 10, 64)
		}
	}))
	require.NoError(p.site.t, err)
	p.setQuota(used - 1)
}

func (p *process) setQuota(bytes int64) {
	client, err := connect(p.site.t.Context(), p.name, p.addr)
	require.NoError(p.site.t, err)
	require.NoError(p.site.t, client.SetQuota(p.site.t.Context(), bytes))
	require.NoError(p.site.t, client.Close())
}

// reported returns how long it takes until the manager says what is wrong.
func (s *outageSite) reported(o outage) time.Duration {
	news := s.cluster.Events().Subscribe(1 << 10)
	defer news.Close()
	began := time.Now()
	o.begin(s.victim)
	for timeout := time.After(patience); ; {
		select {
		case event := <-news.C():
			if is, ok := event.(rebalance.NodeChanged); ok && is.After.Node == s.victim.name && is.After.Problem == o.problem {
				return time.Since(began)
			}
		case <-timeout:
			require.Fail(s.t, "the problem was not reported", "%+v", s.cluster.NodeStatuses())
		}
	}
}

// named returns how long a rebalance goes on after the node has stopped doing its work. All vbuckets of the first node are to move.
func (s *outageSite) named(o outage) time.Duration {
	run, err := s.cluster.Rebalance(s.t.Context(), rebalance.Request{Keep: []string{"n1", "n2"}, Force: true})
	require.NoError(s.t, err)
	for p := range run.Progress() {
		if p.MovesDone > 0 {
			break
		}
	}
	began := time.Now()
	o.begin(s.victim)
	report, err := run.Wait(s.t.Context())
	took := time.Since(began)
	require.NoError(s.t, err)
	var down *rebalance.NodeDownError
	require.ErrorAs(s.t, report.Err, &down)
	require.Equal(s.t, s.victim.name, down.Node)
	require.Equal(s.t, o.problem, down.Problem, "%v", down)
	return took
}

// mend ends the outage and returns how long it takes from then on until clients can write to every vbucket that the node has. Then it
// restores the rest.
func (s *outageSite) mend(o outage) time.Duration {
	o.end(s.victim)
	began := time.Now()
	m, err := s.cluster.Map(s.t.Context(), bucketName)
	require.NoError(s.t, err)
	for vb := range m {
		s.eventually("a client can write", func() error { return s.write(uint16(vb)) })
	}
	took := time.Since(began)
	s.eventually("all is as before", func() error {
		for _, node := range s.cluster.NodeStatuses() {
			if node.Problem == o.problem { // the next outage would cause no event
				return fmt.Errorf("%s: %s", node.Node, node.Reason)
			}
		}
		run, err := s.cluster.Rebalance(s.t.Context(), rebalance.Request{Force: true})
		if err != nil {
			return err
		}
		report, err := run.Wait(s.t.Context())
		if err != nil {
			return err
		}
		return report.Err
	})
	return took
}

// write writes to a vbucket if the faulty node has its active.
func (s *outageSite) write(vb uint16) error {
	m, err := s.cluster.Map(s.t.Context(), bucketName)
	if err != nil || m[vb].Active() != s.victim.name {
		return err
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
	defer cancel()
	client, err := connect(ctx, s.victim.name, s.victim.addr)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	_, err = client.Set(ctx, vb, "document-0", []byte("written"), 0, 0, 0)
	return err
}
