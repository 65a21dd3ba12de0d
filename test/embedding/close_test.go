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

// call calls a method by its name, with arguments that make sense on a cluster of n0, n1 and n2.
// Those that aren't listed here are zero.
func (e *testEnv) call(receiver any, name string) []reflect.Value {
	given := map[string][]any{
		"AddBack": {"n1"},
		"AddNode": {rebalance.Node{Name: "n9", Addr: "n9" + enginePort}},
		"AddUser": {
			cluster.NewUser{Name: "other", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"}},
		},
		"AwaitNode":        {"n1"},
		"Backup":           {io.Discard},
		"CheckFailover":    {rebalance.FailoverRequest{Nodes: []string{"n1"}, AllowUnsafe: true}},
		"CreateBucket":     {rebalance.BucketConfig{Name: "other", VBuckets: 2, NoReplicas: true}},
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
			args[i] = reflect.ValueOf(e.ctx)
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

func TestClosedClusterRejectsCallsWithoutSideEffects(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1", "n2")
		require.NoError(t, c.AddUser(e.ctx, cluster.NewUser{
			Name: "shop", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"},
		}))
		require.NoError(t, c.Close(e.ctx))
		for method := range reflect.TypeOf(c).Methods() {
			last := method.Type.NumOut() - 1
			if method.Type.Out(last) != reflect.TypeFor[error]() {
				continue
			}
			before, throttle := e.storeEntries(), c.Throttle()
			err, _ := e.call(c, method.Name)[last].Interface().(error)
			switch method.Name {
			case "Close", "Err", "EventLog":
				assert.NoError(t, err, method.Name)
			default:
				assert.ErrorIs(t, err, rebalance.ErrClosed, method.Name)
			}
			assert.True(t, reflect.DeepEqual(before, e.storeEntries()) && throttle == c.Throttle(), "%s has changed something", method.Name)
		}
	})
}

func TestCloseCancelsCallsInFlight(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1")
		e.cut("n2", everybody, true)
		added := make(chan error, 1)
		go func() { added <- c.AddNode(e.ctx, rebalance.Node{Name: "n2", Addr: "n2" + enginePort}) }()
		actortest.Elapse(time.Second)
		require.NoError(t, c.Close(e.ctx))
		before := e.storeEntries()
		require.ErrorIs(t, <-added, rebalance.ErrClosed)
		assert.Equal(t, before, e.storeEntries())
	})
}

func TestRebalanceEndedByCloseReportsTheCause(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1", "n2")
		run, err := c.Rebalance(e.ctx, rebalance.Request{Keep: []string{"n0", "n1"}})
		require.NoError(t, err)
		require.NoError(t, run.Pause(e.ctx))
		require.NoError(t, c.Close(e.ctx))
		for _, name := range []string{"Wait", "Stop", "Pause", "Resume", "AbortMove"} {
			results := e.call(run, name)
			err, _ := results[len(results)-1].Interface().(error)
			assert.ErrorIs(t, err, rebalance.ErrClosed, name)
		}
	})
}

func TestClosedAgentReportsThatItIsClosed(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		m := e.start("n0", "n0", t.TempDir())
		e.stop(m)
		_, err := m.agent.Reconfigure(rebalance.AgentConfig{Node: "n0", Engine: m.Addr, Listen: "127.0.0.1:0"})
		assert.ErrorIs(t, err, rebalance.ErrClosed)
		_, err = m.agent.Tree(e.ctx)
		assert.ErrorIs(t, err, rebalance.ErrClosed)
	})
}

func TestASecondCloseDoesNothing(t *testing.T) {
	for name, open := range map[string]func(*testEnv, prometheus.Registerer) (func(context.Context) error, error){
		"cluster": func(e *testEnv, metrics prometheus.Registerer) (func(context.Context) error, error) {
			config := e.config(e.machines["n0"].Node)
			config.Metrics = metrics
			c, err := rebalance.Open(e.ctx, config)
			return c.Close, err
		},
		"agent": func(e *testEnv, metrics prometheus.Registerer) (func(context.Context) error, error) {
			agent, err := rebalance.OpenAgent(e.ctx, rebalance.AgentConfig{
				Node: "n0", Engine: "n0" + enginePort, Listener: e.net.Listen("n0" + agentPort), Dial: e.dialer("n0"), Metrics: metrics,
			})
			return agent.Close, err
		},
		"replications": func(e *testEnv, metrics prometheus.Registerer) (func(context.Context) error, error) {
			system := actors.NewSystem(actors.Options{})
			e.t.Cleanup(func() { assert.NoError(e.t, system.Close(context.Background())) })
			m, err := dcp.Start(e.ctx, dcp.Options{
				System: system, Bucket: bucket, Consumer: "n0", Metrics: metrics,
				Endpoints: func(string) (kv.Endpoint, bool) { return kv.Endpoint{}, false },
			})
			return m.Stop, err
		},
		"system": func(*testEnv, prometheus.Registerer) (func(context.Context) error, error) {
			return actors.NewSystem(actors.Options{}).Close, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				e.startNew("n0")
				metrics := prometheus.NewRegistry()
				closeOld, err := open(e, metrics)
				require.NoError(t, err)
				require.NoError(t, closeOld(e.ctx))
				closeNew, err := open(e, metrics)
				require.NoError(t, err)
				defer func() { assert.NoError(t, closeNew(e.ctx)) }()
				actortest.Elapse(time.Second)
				before, err := metrics.Gather()
				require.NoError(t, err)

				ended, cancel := context.WithCancel(e.ctx)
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
