package embedding

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/long"
)

// withProgram runs a test on the nodes a, b and c, whose documents have the value "start". The
// reconciler hasn't been sent anything yet.
func withProgram(t *testing.T, test func(t *testing.T, p *program)) {
	long.Only(t)
	withAndWithoutAgents(t, programTest(test))
}

func programTest(test func(t *testing.T, p *program)) func(*testing.T, *testEnv) {
	return func(t *testing.T, e *testEnv) {
		p := &program{
			testEnv: e, system: actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return e.log })),
		}
		defer p.system.Shutdown()
		p.run(e.startNew("a", "b", "c")...)
		defer p.exit()
		require.NoError(t, p.manager.CreateBucket(e.ctx, orders))
		client := e.client("a")
		e.write(client, "start")
		client.Close()
		e.await(p.manager, rebalance.Settled)
		test(t, p)
	}
}

// requireStuck checks that the cluster doesn't converge within 35 s.
func (p *program) requireStuck(names ...string) {
	p.t.Helper()
	_, err := p.system.Root.RequestFuture(p.reconciler, p.wantNodes(names...), 35*time.Second).Result()
	require.ErrorIs(p.t, err, actor.ErrTimeout)
}

func (p *program) loss(names ...string) error {
	p.t.Helper()
	result, err := p.manager.Reconcile(p.ctx, p.wantNodes(names...))
	require.NoError(p.t, err)
	return result.Loss
}

func (p *program) status() rebalance.Status {
	p.t.Helper()
	status, err := p.manager.Status(p.ctx)
	require.NoError(p.t, err)
	return status
}

func (p *program) failOver(request rebalance.FailoverRequest) *rebalance.FailoverReport {
	p.t.Helper()
	report, err := p.manager.Failover(p.ctx, request)
	require.NoError(p.t, err)
	return report
}

func TestReconcileUpdatesAddressesOfNodesThatKeptTheirDisks(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		for _, m := range p.machines {
			p.stop(m)
		}
		p.start("a", "a2", p.machines["a"].disk)
		p.start("b", "b2", p.machines["b"].disk)
		p.start("c", "c2", t.TempDir())
		p.requireStuck("a", "b", "c")
		require.Subset(t, p.manager.Nodes(), p.wantNodes("a", "b"))

		// The others have restarted, so nothing shows that they have all of c's writes.
		require.ErrorAs(t, p.loss("a", "b", "c"), new(*rebalance.UnsafeFailover))
		p.failOver(rebalance.FailoverRequest{Nodes: []string{"c"}, AllowUnsafe: true})
		p.converge("start", "after consent", "a", "b", "c")
	})
}

func TestReconcileDisplacesADeadNodeWhoseAddressIsTaken(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.stop(p.machines["c"])
		p.stop(p.machines["a"])
		p.start("a", "c", p.machines["a"].disk)
		p.requireStuck("a", "b")
		require.Subset(t, p.manager.Nodes(), p.wantNodes("a", "b"))
		require.ErrorAs(t, p.loss("a", "b"), new(*rebalance.UnsafeFailover))
		p.start("c", "c2", p.machines["c"].disk)
		p.converge("start", "c is back", "a", "b", "c")
	})
}

// Without agents, the new engines pass for b and c with empty disks, so vbuckets are lost.
func TestReconcileKeepsNodesWhoseAddressesHaveEmptyEngines(t *testing.T) {
	long.Only(t)
	withEnv(t, false, programTest(func(t *testing.T, p *program) {
		p.stop(p.machines["b"])
		p.stop(p.machines["c"])
		p.start("d", "b", t.TempDir())
		p.start("e", "c", t.TempDir())
		p.requireStuck("a", "d", "e")
		require.Subset(t, p.manager.Nodes(), p.wantNodes("b", "c"))
		require.ErrorAs(t, p.loss("a", "d", "e"), new(*rebalance.LostVBuckets))
	}))
}

func TestReconcileLeavesWorkingNodesAloneIfTheirAddressesAreMixedUp(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		before, a, b := p.status().Members, p.machines["a"], p.machines["b"]
		a.Addr, a.Agent, b.Addr, b.Agent = b.Addr, b.Agent, a.Addr, a.Agent
		p.requireStuck("a", "b", "c")
		assert.Equal(t, before, p.status().Members)
	})
}

func TestReconcileFinishesAnIncompleteFailover(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.stop(p.machines["c"])
		actortest.Elapse(10 * time.Second)
		p.cut("manager", "b", true)
		require.Error(t, p.failOver(rebalance.FailoverRequest{Nodes: []string{"c"}, AllowUnsafe: true}).Err)
		p.cut("manager", "b", false)
		p.converge("start", "finished", "a", "b")
	})
}

// diverge fails c over while it is cut off and takes plain writes, and then reconnects it.
func (p *program) diverge() {
	client := p.client("c")
	defer client.Close()
	for _, other := range []string{"manager", "a", "b"} {
		p.cut("c", other, true)
		defer p.cut("c", other, false)
	}
	for key := range keys {
		_, err := client.Set(p.ctx, fmt.Sprint("plain", key), kv.Item{Value: []byte("plain")})
		require.NoError(p.t, err)
	}
	actortest.Elapse(10 * time.Second)
	require.NoError(p.t, p.failOver(rebalance.FailoverRequest{Nodes: []string{"c"}}).Err)
}

// Only the agents have a folder for diverged changes.
func TestReconcileOnlyDiscardsChangesThatAreSaved(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.diverge()
		if !p.agents {
			p.requireStuck("a", "b", "c")
			reports, err := p.manager.Reports(p.ctx)
			require.NoError(t, err)
			require.Len(t, reports, 1, "no rebalance is tried")
			require.Equal(t, cluster.RebuildType, reports[0].Type)
			require.ErrorContains(t, p.loss("a", "b", "c"), "DiscardDiverged")
			require.NoError(t, p.manager.AddBack(p.ctx, "c", rebalance.DiscardDiverged()))
		}
		p.converge("start", "back", "a", "b", "c")
		assert.Equal(t, p.agents, len(p.status().Saved) > 0)
	})
}

func TestReconcileBacksOffIfDivergedChangesCannotBeSaved(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.diverge()
		actortest.Elapse(10 * time.Second)
		require.NoError(t, p.manager.AddBack(p.ctx, "c"))
		if p.agents {
			p.converge("start", "back", "a", "b", "c")
			require.NotEmpty(t, p.status().Saved)
			return
		}
		events := p.manager.Events().Subscribe(10_000)
		defer events.Close()
		p.requireStuck("a", "b", "c")
		attempts := 0
		for len(events.C()) > 0 {
			if e, ok := (<-events.C()).(rebalance.RebalanceEnded); ok && e.Report.Type != cluster.RebuildType {
				attempts++
			}
		}
		require.LessOrEqual(t, attempts, 5)
		require.Zero(t, p.status().Buckets[0].Map.Short, "the replicas don't wait for the consent")
		require.ErrorContains(t, p.loss("a", "b", "c"), "DiscardDiverged")
	})
}

func TestReconcileSavesTheChangesOfANodeBeforeItsRemoval(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.diverge()
		actortest.Elapse(10 * time.Second)
		if !p.agents {
			p.requireStuck("a", "b")
			require.ErrorContains(t, p.loss("a", "b"), "RemoveNodeWith and AllowLoss")
			require.NoError(t, p.manager.RemoveNodeWith(p.ctx, "c", rebalance.Removal{AllowLoss: true}))
		}
		p.converge("start", "removed", "a", "b")
		assert.Equal(t, p.agents, len(p.status().Saved) > 0)
	})
}

func TestReconcileRecreatesNoLostVBucket(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.stop(p.machines["b"])
		p.stop(p.machines["c"])
		p.failOver(rebalance.FailoverRequest{Nodes: []string{"b", "c"}, AllowUnsafe: true})
		p.startNew("b", "c")
		p.requireStuck("a", "b", "c")
		assert.ErrorAs(t, p.loss("a", "b", "c"), new(*rebalance.LostVBuckets))
		assert.Positive(t, p.status().Buckets[0].Map.Lost)
	})
}

func TestReconcileReplacesANodeWithAFullDisk(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		d, faults := p.start("d", "d", t.TempDir()), fault.NewScript(1)
		require.NoError(t, d.engine.Close())
		engine, err := kvnode.Start(kvnode.Options{
			Name: "d", Listener: p.net.Listen(d.Addr), Faults: faults,
			Dir: filepath.Join(d.disk, "data"), DiskNoSync: true, BucketsOnDemand: true,
		})
		require.NoError(t, err)
		defer engine.Close()
		p.converge("start", "with d", "a", "b", "d")
		_, err = faults.Add(fault.Rule{Do: fault.FullDisk{}})
		require.NoError(t, err)
		p.write(p.client("a"), "full")
		actortest.Elapse(15 * time.Second)
		require.Equal(t, rebalance.NodeFull, p.manager.NodeStatuses()[2].Problem)
		p.startNew("e")
		p.converge("full", "replaced", "a", "b", "e")
	})
}

func TestReconcileAppliesAllSettings(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.machines["a"].Weight, p.machines["b"].External = 4, "outside:11210"
		for name, m := range p.machines {
			m.Group = "rack-" + name
		}
		p.converge("start", "edited", "a", "b", "c")
		assert.Greater(t, p.status().Buckets[0].Map.Nodes["a"].Active, vbuckets/3)
	})
}

func TestReconcileWaitsDuringMaintenance(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		_, err := p.manager.StartMaintenance(p.ctx, time.Hour, "new disks")
		require.NoError(t, err)
		_, err = p.manager.GracefulFailover(p.ctx, []string{"c"})
		require.NoError(t, err)
		p.requireStuck("a", "b", "c")
		require.Equal(t, rebalance.FailedOver, p.status().Members[2].Membership)
		require.NoError(t, p.manager.EndMaintenance(p.ctx))
		p.converge("start", "back", "a", "b", "c")
	})
}

func TestReconcileRefusesAnInvalidList(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("a", "b")
		a := e.machines["a"].Node
		for _, wanted := range []Want{nil, {a, a}, {a, {Name: "c", Addr: a.Addr}}, {a, {Name: "c"}}, {a, {Name: "c d", Addr: "c:1"}}} {
			_, err := c.Reconcile(e.ctx, wanted)
			assert.ErrorIs(t, err, rebalance.ErrInvalidSetting, "%v", wanted)
		}
	})
}

func TestReconcileKeepsANodeThatABucketWaitsFor(t *testing.T) {
	long.Only(t)
	withEnv(t, true, programTest(func(t *testing.T, p *program) {
		require.NoError(t, p.manager.CreateBucket(p.ctx, rebalance.BucketConfig{
			Name: "unreplicated", VBuckets: 3, AnyVBuckets: true, NoReplicas: true,
		}))
		require.NoError(t, p.manager.SetAutoFailover(p.ctx, rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 1}))
		p.await(p.manager, rebalance.Settled)
		p.stop(p.machines["c"])
		actortest.Elapse(15 * time.Second)
		require.Equal(t, rebalance.FailedOver, p.status().Members[2].Membership)
		require.NoError(t, p.loss("a", "b", "c"))
		require.ErrorAs(t, p.loss("a", "b"), new(*rebalance.UnsafeFailover))
		p.start("c", "c", p.machines["c"].disk)
		p.converge("start", "c has handed its vbuckets over", "a", "b")
	}))
}
