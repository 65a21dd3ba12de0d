package rebalancetest_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
)

var (
	orders       = rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}
	unreplicated = rebalance.BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// inEveryMode runs a test in virtual and in real time, with and without agents.
func inEveryMode(t *testing.T, test func(t *testing.T, options rebalancetest.Options)) {
	for name, options := range map[string]rebalancetest.Options{"without agents": {}, "with agents": {Agents: true}} {
		t.Run("virtual time "+name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, options) }) })
		t.Run("real time "+name, func(t *testing.T) {
			long.Only(t)
			test(t, options)
		})
	}
}

func runRebalance(t *testing.T, manager *rebalance.Cluster) *rebalance.Report {
	t.Helper()
	run, err := manager.Rebalance(t.Context(), rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	return report
}

func TestExampleFromTheManual(t *testing.T) { crashAbortsRebalance(t) }

func TestTheNextManagerContinuesWithTheSameConfig(t *testing.T) {
	inEveryMode(t, func(t *testing.T, options rebalancetest.Options) {
		kit, first := rebalancetest.Open(t, options, orders)
		require.NoError(t, kit.Write(t.Context(), "orders", 10))
		require.NoError(t, first.Close(t.Context()))
		next, err := rebalance.Open(t.Context(), kit.Config())
		require.NoError(t, err)
		defer next.Close(context.Background())
		require.NoError(t, next.AddNode(t.Context(), kit.StartNode("n3")))
		require.NoError(t, runRebalance(t, next).Err)
		assert.Equal(t, []string{"orders"}, kit.Engine("n3").Buckets())
		require.NoError(t, kit.CheckWrites(t.Context()))
	})
}

func TestApplicationsConnectOverTCPInRealTime(t *testing.T) {
	long.Only(t)
	kit, manager := rebalancetest.Open(t, rebalancetest.Options{Agents: true}, orders)
	user := cluster.NewUser{Name: "shop", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"}}
	require.NoError(t, manager.AddUser(t.Context(), user))
	client := kvclient.New(kvclient.Options{
		Bucket: "orders", Seeds: []string{kit.Engine("n0").Addr()}, Credentials: kv.Credentials{User: "shop", Password: "a long password"},
	})
	defer client.Close()
	_, err := client.SetDurably(t.Context(), "order", kv.Item{Value: []byte("paid")})
	require.NoError(t, err)
	assert.NotEmpty(t, manager.ManagementAddr())
}

func TestANodeFromOutsideTheKitCanJoinInRealTime(t *testing.T) {
	kit, manager := rebalancetest.Open(t, rebalancetest.Options{Nodes: 1})
	login := kit.Config().Credentials
	engine, err := kvnode.Start(kvnode.Options{Name: "own", User: login.User, Password: login.Password})
	require.NoError(t, err)
	defer engine.Close()
	require.NoError(t, manager.AddNode(t.Context(), rebalance.Node{Name: "own", Addr: engine.Addr()}))
	require.NoError(t, manager.CreateBucket(t.Context(), unreplicated))
}

func TestTwoKitsOfOneTestAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		one, _ := rebalancetest.Open(t, rebalancetest.Options{Nodes: 1}, unreplicated)
		rebalancetest.Start(t, rebalancetest.Options{Nodes: 1}).Partition("n0")
		require.NoError(t, one.Write(t.Context(), "orders", 1))
	})
}

func TestNextMatchingSkipsOtherEvents(t *testing.T) {
	bus := actors.NewBus[any]()
	events := bus.Subscribe(4)
	for _, event := range []any{1, "two", 3, 4} {
		bus.Publish(event)
	}
	assert.Equal(t, 3, rebalancetest.NextMatching(t, events, func(n int) bool { return n > 1 }))
	assert.Equal(t, 4, rebalancetest.Next[int](t, events))
}

// recorder records a test's failures instead of failing it.
type recorder struct {
	testing.TB
	failures string
}

func (r *recorder) Errorf(format string, args ...any) { r.failures += fmt.Sprintf(format, args...) }

func (r *recorder) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

func TestMisuseFailsTheTest(t *testing.T) {
	start := func(t testing.TB) *rebalancetest.Kit { return rebalancetest.Start(t, rebalancetest.Options{Nodes: 1}) }
	for failure, mistake := range map[string]func(t testing.TB){
		"must not be negative":       func(t testing.TB) { rebalancetest.Start(t, rebalancetest.Options{Nodes: -1}) },
		"creating bucket":            func(t testing.TB) { rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{}) },
		`no node "n1"`:               func(t testing.TB) { start(t).Kill("n1") },
		`no node "n2"`:               func(t testing.TB) { start(t).Partition("n0", "n2") },
		"at least one name":          func(t testing.TB) { start(t).Partition() },
		`"n0" is taken`:              func(t testing.TB) { start(t).StartNode("n0") },
		"the node is running":        func(t testing.TB) { start(t).Restart("n0") },
		"has no agent":               func(t testing.TB) { start(t).Agent("n0") },
		"unknown-opaque never fired": func(t testing.TB) { start(t).Inject(fault.UnknownOpaque) },
		"no string arrived":          func(t testing.TB) { rebalancetest.Next[string](t, actors.NewBus[any]().Subscribe(1)) },
		"needs Options.Agents": func(t testing.TB) {
			rebalancetest.Start(t, rebalancetest.Options{ConfigureAgent: func(*rebalance.AgentConfig) {}})
		},
		"was closed": func(t testing.TB) {
			events := actors.NewBus[string]().Subscribe(1)
			events.Close()
			rebalancetest.Next[string](t, events)
		},
		"has dropped events": func(t testing.TB) {
			bus := actors.NewBus[any]()
			events := bus.Subscribe(1)
			bus.Publish(1)
			bus.Publish("wanted")
			rebalancetest.Next[string](t, events)
		},
	} {
		var r recorder
		synctest.Test(t, func(t *testing.T) {
			r.TB = t
			var test sync.WaitGroup
			test.Go(func() { mistake(&r) })
			test.Wait()
		})
		assert.Contains(t, r.failures, failure)
	}
}
