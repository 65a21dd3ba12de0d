package embedding

import (
	"log/slog"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// program is a manager with a reconciler.
type program struct {
	*testEnv
	system     *actor.ActorSystem
	manager    *rebalance.Cluster
	reconciler *actor.PID
}

func (p *program) run(first ...rebalance.Node) {
	config := p.config(first...)
	config.ActorSystem = p.system
	p.manager = p.open(config)
	p.reconciler = p.system.Root.Spawn(actor.PropsFromProducer(func() actor.Actor { return &Reconciler{Cluster: p.manager, Log: p.log} }))
}

func (p *program) exit() {
	assert.NoError(p.t, p.manager.Close(p.ctx))
	assert.NoError(p.t, p.system.Root.StopFuture(p.reconciler).Wait())
}

func (p *program) wantNodes(names ...string) (want Want) {
	for _, name := range names {
		want = append(want, p.machines[name].Node)
	}
	return want
}

// converge asks for nodes at their latest addresses. Then it checks that the last step's writes are
// there, and writes new values.
func (p *program) converge(last, step string, names ...string) {
	p.t.Helper()
	p.log.Warn("test_step", "step", step)
	want := p.wantNodes(names...)
	response, err := p.system.Root.RequestFuture(p.reconciler, want, 5*time.Minute).Result()
	require.NoError(p.t, err, step)
	require.Equal(p.t, Converged{}, response)
	require.ElementsMatch(p.t, want, p.manager.Nodes(), step)
	m, err := p.manager.Map(p.ctx, bucket)
	require.NoError(p.t, err)
	require.ElementsMatch(p.t, names, m.Nodes(), step)
	client := p.client(names...)
	defer client.Close()
	if last != "" {
		p.requireValue(client, last)
	}
	p.write(client, step)
	p.await(p.manager, rebalance.Settled)
}

func TestTheReconcilerConverges(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		p := &program{
			testEnv: e, system: actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return e.log })),
		}
		defer p.system.Shutdown()
		p.run(e.startNew("a", "b")...)
		defer p.exit()
		require.NoError(t, p.manager.CreateBucket(e.ctx, orders))
		p.converge("", "start", "a", "b")

		e.startNew("c", "d")
		e.earlyEnd.Arm()
		p.converge("start", "scale up", "a", "b", "c", "d")
		reports, err := p.manager.Reports(e.ctx)
		require.NoError(t, err)
		require.Len(t, reports, 2)
		require.ErrorAs(t, reports[1].Err, new(*dcp.UnexpectedStreamEnd))

		// The manager exits during the rebalance that removes a.
		events := p.manager.Events().Subscribe(1000)
		p.system.Root.Send(p.reconciler, p.wantNodes("b", "c", "d"))
		for moving := false; !moving; {
			select {
			case event := <-events.C():
				_, moving = event.(rebalance.MoveStarted)
			case <-e.ctx.Done():
				require.Fail(t, "no vbucket moves")
			}
		}
		p.exit()
		p.run()
		p.converge("scale up", "scale down", "b", "c", "d")

		e.stop(e.machines["b"])
		e.start("b", "b", t.TempDir())
		p.converge("scale down", "an empty disk", "b", "c", "d")

		e.cut("b", everybody, true)
		e.stop(e.machines["b"])
		e.start("b", "b2", t.TempDir())
		p.converge("an empty disk", "an empty disk at a new address", "b", "c", "d")

		e.move("c", "c2")
		p.converge("an empty disk at a new address", "one new address", "b", "c", "d")

		for _, name := range []string{"b", "c", "d"} {
			e.move(name, name+"3")
		}
		p.converge("one new address", "all addresses new", "b", "c", "d")

		e.cut("d3", everybody, true)
		p.converge("all addresses new", "a dead node leaves", "b", "c")
	})
}
