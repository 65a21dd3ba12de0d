package embedding

import (
	"context"
	"io"
	"reflect"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// call calls a method by its name, with arguments that make sense on a cluster of n0, n1 and n2. Those that aren't listed here are zero.
func (s *site) call(receiver any, name string) []reflect.Value {
	given := map[string][]any{
		"AddBack":          {"n1"},
		"AddNode":          {rebalance.Node{Name: "n9", Addr: "n9" + enginePort}},
		"AddUser":          {cluster.NewUser{Name: "other", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"}}},
		"AwaitNode":        {"n1"},
		"Backup":           {io.Discard},
		"CheckFailover":    {rebalance.FailoverRequest{Nodes: []string{"n1"}, AllowUnsafe: true}},
		"CreateBucket":     {rebalance.BucketConfig{Name: "other", VBuckets: 2}},
		"EditBucket":       {bucket, rebalance.BucketEdit{Replicas: new(2)}},
		"EditNode":         {"n1", rebalance.NodeEdit{Weight: new(2)}},
		"EditNodes":        {map[string]rebalance.NodeEdit{"n1": {Weight: new(3)}}},
		"EditUser":         {"shop", cluster.UserEdit{Password: "another long password"}},
		"EngineLog":        {"n1"},
		"Failover":         {rebalance.FailoverRequest{Nodes: []string{"n1"}, AllowUnsafe: true}},
		"GracefulFailover": {[]string{"n1"}},
		"KeepThrottle":     {rebalance.Throttle{MovesPerNode: 1}},
		"NodeStats":        {"n1", bucket, "", func(string, string) {}},
		"RecordBackup":     {bucket, cluster.BackupAttempt{Error: "disk full"}},
		"RemoveUser":       {"shop"},
		"SetAutoFailover":  {rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn}},
		"SetRestoring":     {cluster.Restoring{From: "another"}},
		"StartMaintenance": {time.Hour},
	}[name]
	method := reflect.ValueOf(receiver).MethodByName(name)
	count := method.Type().NumIn()
	if method.Type().IsVariadic() {
		count--
	}
	args := make([]reflect.Value, count)
	for i := range args {
		switch in := method.Type().In(i); {
		case in == reflect.TypeFor[context.Context]():
			args[i] = reflect.ValueOf(s.ctx)
		case len(given) > 0:
			args[i], given = reflect.ValueOf(given[0]), given[1:]
		case in == reflect.TypeFor[string]():
			args[i] = reflect.ValueOf(bucket)
		default:
			args[i] = reflect.Zero(in)
		}
	}
	return method.Call(args)
}

func TestAClosedClusterSaysSoAndChangesNothing(t *testing.T) {
	onSite(t, true, func(t *testing.T, s *site) {
		c := s.cluster("n0", "n1", "n2")
		require.NoError(t, c.AddUser(s.ctx, cluster.NewUser{Name: "shop", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"}}))
		require.NoError(t, c.Close(s.ctx))
		for method := range reflect.TypeOf(c).Methods() {
			last := method.Type.NumOut() - 1
			if method.Type.Out(last) != reflect.TypeFor[error]() {
				continue
			}
			before, throttle := s.stored(), c.Throttle()
			err, _ := s.call(c, method.Name)[last].Interface().(error)
			switch method.Name {
			case "Close", "Err", "EventLog":
				assert.NoError(t, err, method.Name)
			default:
				assert.ErrorIs(t, err, rebalance.ErrClosed, method.Name)
			}
			assert.True(t, reflect.DeepEqual(before, s.stored()) && throttle == c.Throttle(), "%s has changed something", method.Name)
		}
	})
}

func TestCloseEndsTheCallsThatAreUnderWay(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		c := s.cluster("n0", "n1")
		s.cut("n2", everybody, true)
		added := make(chan error, 1)
		go func() { added <- c.AddNode(s.ctx, rebalance.Node{Name: "n2", Addr: "n2" + enginePort}) }()
		actortest.Elapse(time.Second)
		require.NoError(t, c.Close(s.ctx))
		before := s.stored()
		require.ErrorIs(t, <-added, rebalance.ErrClosed)
		assert.Equal(t, before, s.stored())
	})
}

func TestARebalanceThatIsEndedByCloseSaysSo(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		c := s.cluster("n0", "n1", "n2")
		run, err := c.Rebalance(s.ctx, rebalance.Request{Keep: []string{"n0", "n1"}})
		require.NoError(t, err)
		require.NoError(t, run.Pause(s.ctx))
		require.NoError(t, c.Close(s.ctx))
		for _, name := range []string{"Wait", "Stop", "Pause", "Resume", "AbortMove"} {
			results := s.call(run, name)
			err, _ := results[len(results)-1].Interface().(error)
			assert.ErrorIs(t, err, rebalance.ErrClosed, name)
		}
	})
}

func TestAClosedAgentSaysSo(t *testing.T) {
	onSite(t, true, func(t *testing.T, s *site) {
		m := s.start("n0", "n0", t.TempDir())
		s.stop(m)
		_, err := m.agent.Reconfigure(rebalance.AgentConfig{Node: "n0", Engine: m.Addr, Listen: "127.0.0.1:0"})
		assert.ErrorIs(t, err, rebalance.ErrClosed)
		_, err = m.agent.Tree(s.ctx)
		assert.ErrorIs(t, err, rebalance.ErrClosed)
	})
}

func TestASecondCloseDoesNothing(t *testing.T) {
	for name, open := range map[string]func(*site, prometheus.Registerer) (func(context.Context) error, error){
		"cluster": func(s *site, metrics prometheus.Registerer) (func(context.Context) error, error) {
			config := s.config(s.machines["n0"].Node)
			config.Metrics = metrics
			c, err := rebalance.Open(s.ctx, config)
			return c.Close, err
		},
		"agent": func(s *site, metrics prometheus.Registerer) (func(context.Context) error, error) {
			agent, err := rebalance.OpenAgent(s.ctx, rebalance.AgentConfig{
				Node: "n0", Engine: "n0" + enginePort, Listener: s.net.Listen("n0" + agentPort), Dial: s.dialer("n0"), Metrics: metrics,
			})
			return agent.Close, err
		},
		"replications": func(s *site, metrics prometheus.Registerer) (func(context.Context) error, error) {
			system := actors.NewSystem(actors.Options{})
			s.t.Cleanup(func() { assert.NoError(s.t, system.Close(context.Background())) })
			m, err := dcp.Start(s.ctx, dcp.Options{
				System: system, Bucket: bucket, Consumer: "n0", Metrics: metrics, Endpoints: func(string) (kv.Endpoint, bool) { return kv.Endpoint{}, false },
			})
			return m.Stop, err
		},
		"system": func(*site, prometheus.Registerer) (func(context.Context) error, error) {
			return actors.NewSystem(actors.Options{}).Close, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, false, func(t *testing.T, s *site) {
				s.startNew("n0")
				metrics := prometheus.NewRegistry()
				closeOld, err := open(s, metrics)
				require.NoError(t, err)
				require.NoError(t, closeOld(s.ctx))
				closeNew, err := open(s, metrics)
				require.NoError(t, err)
				defer func() { assert.NoError(t, closeNew(s.ctx)) }()
				actortest.Elapse(time.Second)
				before, err := metrics.Gather()
				require.NoError(t, err)

				ended, cancel := context.WithCancel(s.ctx)
				cancel()
				for range 20 { // a select chooses at random
					if !assert.NoError(t, closeOld(ended)) {
						break
					}
				}
				after, err := metrics.Gather()
				require.NoError(t, err)
				assert.Zero(t, len(before)-len(after), "lost metric families")
			})
		})
	}
}
