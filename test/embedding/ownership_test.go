package embedding

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/long"
)

// memoryOf adds the slices, maps and pointers in a value to found, with their paths. It leaves out
// errors, and handles such as PIDs.
func memoryOf(v reflect.Value, path string, found map[uintptr]string) {
	switch v.Kind() {
	case reflect.Interface:
		if !v.IsNil() && v.Type() != reflect.TypeFor[error]() {
			memoryOf(v.Elem(), path, found)
		}
	case reflect.Pointer:
		if !v.IsNil() && v.Type() != reflect.TypeFor[*actors.PID]() {
			found[v.Pointer()] = path
			memoryOf(v.Elem(), path, found)
		}
	case reflect.Slice:
		for i := range v.Len() {
			found[v.Pointer()] = path
			memoryOf(v.Index(i), path, found)
		}
	case reflect.Map:
		if !v.IsNil() {
			found[v.Pointer()] = path
		}
		for _, value := range v.Seq2() {
			memoryOf(value, path, found)
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				memoryOf(value, path+"."+field.Name, found)
			}
		}
	}
}

func assertNothingShared(t *testing.T, name string, a, b reflect.Value) {
	t.Helper()
	ofA, ofB := map[uintptr]string{}, map[uintptr]string{}
	memoryOf(a, name, ofA)
	memoryOf(b, name, ofB)
	var shared []string
	for at, path := range ofA {
		if ofB[at] != "" {
			shared = append(shared, path)
		}
	}
	slices.Sort(shared)
	assert.Empty(t, slices.Compact(shared))
}

// If two answers share memory, that memory is the cluster's own.
func TestResultsShareNoMemoryWithTheCluster(t *testing.T) {
	long.Only(t)
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1", "n2", "n3")
		events := c.Events().Subscribe(10_000)
		defer events.Close()
		e.write(e.client("n0"), "first")
		require.NoError(t, c.AddUser(e.ctx, cluster.NewUser{
			Name: "shop", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"},
		}))
		require.NoError(t, c.SetRestoring(e.ctx, cluster.Restoring{From: "another", Buckets: []string{bucket}}))
		require.NoError(t, c.SetAutoFailover(e.ctx, rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 1}))
		e.stop(e.machines["n3"])
		actortest.Elapse(20 * time.Second)
		require.NotEmpty(t, c.Incidents())
		run := c.Run(e.rebalance(c, rebalance.Request{}).ID)
		_, err := c.StartMaintenance(e.ctx, time.Hour, "")
		require.NoError(t, err)

		// These return handles, or can't be repeated.
		skipped := []string{
			"ActorSystem", "Events", "ReplicationEvents", "SupervisorEvents", "CurrentRun", "Run",
			"Rebalance", "GracefulFailover", "Failover", "FlushBucket", "DeleteBucket", "EndMaintenance",
		}
		for _, receiver := range []any{c, run} {
			for method := range reflect.TypeOf(receiver).Methods() {
				if method.Type.Out(0) != reflect.TypeFor[error]() && !slices.Contains(skipped, method.Name) {
					assertNothingShared(t, method.Name, e.call(receiver, method.Name)[0], e.call(receiver, method.Name)[0])
				}
			}
		}
		assertNothingShared(t, "Progress", reflect.ValueOf(slices.Collect(run.Progress())), reflect.ValueOf(slices.Collect(run.Progress())))

		// An event must not share the report that the cluster keeps.
		for len(events.C()) > 0 {
			if ended, ok := (<-events.C()).(rebalance.RebalanceEnded); ok {
				require.NotEmpty(t, ended.Report.Buckets)
				ended.Report.Buckets[0].Name = "changed"
			}
		}
		report, err := run.Wait(e.ctx)
		require.NoError(t, err)
		assert.Equal(t, bucket, report.Buckets[0].Name)
	})
}

func TestCallerMayModifyArgumentsAfterCallReturns(t *testing.T) {
	for name, test := range map[string]func(t *testing.T, e *testEnv){
		"Rebalance": func(t *testing.T, e *testEnv) {
			c := e.cluster("a", "b", "c")
			names := []string{"c", "b", "a"}
			run, err := c.Rebalance(e.ctx, rebalance.Request{Keep: names[:2], Remove: names[2:]})
			require.NoError(t, err)
			slices.Sort(names)
			report, err := run.Wait(e.ctx)
			require.NoError(t, err)
			require.NoError(t, report.Err)
			assert.Equal(t, []string{"b", "c"}, namesOf(c.Nodes()))
		},
		"Rebalance with a plan": func(t *testing.T, e *testEnv) {
			c := e.cluster("a", "b", "c")
			plan, err := c.Plan(e.ctx, rebalance.Request{Keep: []string{"a", "b"}})
			require.NoError(t, err)
			run, err := c.Rebalance(e.ctx, rebalance.Request{Plan: plan})
			require.NoError(t, err)
			clear(plan.Buckets[0].Target)
			report, err := run.Wait(e.ctx)
			require.NoError(t, err)
			assert.NoError(t, report.Err)
		},
		"Open": func(t *testing.T, e *testEnv) {
			config := e.config(e.startNew("a", "b")...)
			config.Mechanisms = kv.DefaultMechanisms()
			c := e.open(config)
			config.Mechanisms[0] = "changed"
			assert.NoError(t, c.CreateBucket(e.ctx, orders))
		},
		"kvclient.New": func(t *testing.T, e *testEnv) {
			e.cluster("a", "b")
			o := kvclient.Options{
				Bucket: bucket, Seeds: []string{"a" + enginePort}, Dial: e.dialer("client"), Mechanisms: kv.DefaultMechanisms(),
			}
			client := kvclient.New(o)
			defer client.Close()
			o.Seeds[0], o.Mechanisms[0] = "changed", "changed"
			e.write(client, "first")
		},
		"kv.NewSession": func(t *testing.T, e *testEnv) {
			endpoint := kv.Endpoint{Node: "a", Addr: e.startNew("a")[0].Addr, Dial: e.dialer("client"), Mechanisms: kv.DefaultMechanisms()}
			session := kv.NewSession(endpoint, "", nil)
			defer session.Close()
			endpoint.Mechanisms[0] = "changed"
			_, err := session.Client(e.ctx)
			assert.NoError(t, err)
		},
		"supervisor.New, Sub and Worker": func(t *testing.T, e *testEnv) {
			system := actors.NewSystem(actors.Options{})
			defer system.Close(e.ctx)
			options := []actors.StartOption{actors.WithName("worker")}
			workers := []supervisor.ChildSpec{supervisor.Worker("worker", func() actors.Process { return new(actors.Base) }, options...)}
			subs := []supervisor.ChildSpec{supervisor.Sub("sub", supervisor.Spec{Name: "sub", Children: workers})}
			top := supervisor.New(supervisor.Spec{Name: "top", Children: subs})
			options[0], workers[0], subs[0] = actors.WithName("changed"), supervisor.ChildSpec{}, supervisor.ChildSpec{}
			_, err := system.Start(e.ctx, top)
			require.NoError(t, err)
			assert.True(t, system.Whereis("worker").Alive())
		},
		"schedule.New": func(t *testing.T, _ *testEnv) {
			moves := []schedule.Move{{Old: []string{"a"}, New: []string{"b"}}}
			planned := schedule.New(moves, schedule.Limits{})
			moves[0].Old[0], moves[0].New[0] = "changed", "changed"
			assert.Equal(t, []schedule.Move{{Old: []string{"a"}, New: []string{"b"}}}, planned.Next())
		},
		"kvnode": func(t *testing.T, e *testEnv) {
			e.cluster("a", "b")
			engine := e.machines["a"].engine
			for _, name := range []string{"ClusterConfig", "Manifest"} {
				assertNothingShared(t, name, e.call(engine, name)[0], e.call(engine, name)[0])
			}
		},
	} {
		t.Run(name, func(t *testing.T) { withEnv(t, false, test) })
	}
}

func TestARequestWithOnlyRemoveKeepsAllOtherActiveMembers(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("a", "b", "c", "d")
		_, err := c.Failover(e.ctx, rebalance.FailoverRequest{Nodes: []string{"d"}, AllowUnsafe: true})
		require.NoError(t, err)
		_, err = c.Rebalance(e.ctx, rebalance.Request{Remove: []string{"a", "b", "c"}})
		require.ErrorIs(t, err, rebalance.ErrNoNodesLeft)
		_, err = c.Rebalance(e.ctx, rebalance.Request{Remove: []string{"typo"}})
		require.ErrorIs(t, err, rebalance.ErrUnknownNode)
		plan, err := c.Plan(e.ctx, rebalance.Request{Remove: []string{"a"}})
		require.NoError(t, err)
		assert.Equal(t, []rebalance.PlannedNode{{Name: "b"}, {Name: "c"}}, plan.Nodes)

		e.rebalance(c, rebalance.Request{Remove: []string{"a"}})
		assert.Equal(t, []string{"b", "c", "d"}, namesOf(c.Nodes()))
	})
}
