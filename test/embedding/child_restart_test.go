package embedding

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// supervised is a supervisor whose only child is a manager.
type supervised struct {
	*testEnv
	top     *actors.PID
	manager atomic.Pointer[rebalance.Cluster]
}

func (e *testEnv) startChild(config rebalance.Config, options actors.Options, spec supervisor.Spec) *supervised {
	s := &supervised{testEnv: e}
	child, err := rebalance.Child("manager", config, s.manager.Store)
	require.NoError(e.t, err)
	spec.Children = []supervisor.ChildSpec{child}
	s.top, err = actortest.NewSystem(e.t, options).Start(e.ctx, supervisor.New(spec))
	require.NoError(e.t, err)
	return s
}

func (s *supervised) restart() *rebalance.Cluster {
	require.NoError(s.t, supervisor.TerminateChild(s.ctx, s.top, "manager"))
	_, err := supervisor.RestartChild(s.ctx, s.top, "manager")
	require.NoError(s.t, err)
	return s.manager.Load()
}

func TestARestartedChildKeepsItsLatestConfiguration(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		config := e.config(e.startNew("n0", "n1")...)
		s := e.startChild(config, actors.Options{}, supervisor.Spec{})
		require.NoError(t, s.manager.Load().CreateBucket(e.ctx, orders))

		config.Throttle.MovesPerNode = 3
		config.Store, config.Dial = nil, nil // Reconfigure ignores these, so a restart must too
		_, err := s.manager.Load().Reconfigure(e.ctx, config)
		require.NoError(t, err)
		config.Throttle.MovesPerNode, config.Connections = 4, -1
		_, err = s.manager.Load().Reconfigure(e.ctx, config)
		require.Error(t, err)

		for range 2 {
			manager := s.restart()
			assert.Equal(t, 3, manager.Throttle().MovesPerNode)
			require.NoError(t, manager.Await(e.ctx, rebalance.Healthy))
			_, err = manager.Map(e.ctx, bucket)
			require.NoError(t, err)
		}
	})
}

func TestARestartedChildHasTheMembersThatItHad(t *testing.T) {
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		nodes := e.startNew("n0", "n1")
		config := e.config(nodes...)
		s := e.startChild(config, actors.Options{}, supervisor.Spec{})
		config.Nodes = append(config.Nodes, rebalance.Node{Name: "twin", Addr: nodes[0].Addr})
		_, err := s.manager.Load().Reconfigure(e.ctx, config)
		require.ErrorContains(t, err, "twin")
		require.NoError(t, s.manager.Load().RemoveNode(e.ctx, "n1"))

		assert.Equal(t, nodes[:1], s.restart().Nodes())
	})
}

func TestARestartedChildStillDistrustsAForeignStore(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		theirs := e.open(e.config(e.startNew("n0", "n1")...))
		require.NoError(t, theirs.CreateBucket(e.ctx, orders))
		require.NoError(t, theirs.Close(e.ctx))
		ours := e.startNew("m0", "m1")
		config := e.config(ours[0])
		config.NodesOnlySeed = true
		s := e.startChild(config, actors.Options{}, supervisor.Spec{})
		require.ErrorIs(t, s.restart().AddNode(e.ctx, ours[1]), rebalance.ErrForeignStore)
	})
}

// hangingStore stops answering, but obeys its contexts.
type hangingStore struct {
	store.Store
	isHung atomic.Bool
}

func (s *hangingStore) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	if s.isHung.Load() {
		<-ctx.Done()
		return nil, 0, ctx.Err()
	}
	return s.Store.Get(ctx, key)
}

// hangInRestart returns a supervisor that is waiting for its manager to open.
func (e *testEnv) hangInRestart() *supervised {
	hanging := &hangingStore{Store: e.store}
	e.store = hanging
	s := e.startChild(e.config(e.startNew("n0")...), actors.Options{Logger: e.log}, supervisor.Spec{Period: time.Hour})
	actortest.Elapse(time.Second)
	child, err := supervisor.WhichChild(e.ctx, s.top, "manager")
	require.NoError(e.t, err)
	hanging.isHung.Store(true)
	child.PID.Kill()
	synctest.Wait()
	return s
}

func TestAHungStoreFailsTheStartOfAChild(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		s := e.hangInRestart()
		actortest.Elapse(2 * time.Minute)
		require.ErrorAs(t, s.top.Reason(), new(*supervisor.GaveUpError))
		require.ErrorContains(t, s.top.Reason(), "has not opened within 1m0s")
	})
}

func TestAStopInterruptsTheStartOfAChild(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		s := e.hangInRestart()
		ctx, cancel := context.WithTimeout(e.ctx, time.Second)
		defer cancel()
		require.NoError(t, s.top.Stop(ctx, actors.Shutdown))
	})
}

// logTo returns a logger whose lines have the attribute owner.
func (e *testEnv) logTo(owner string) *slog.Logger { return e.log.With("owner", owner) }

func TestAChildLogsLikeItsSupervisorUnlessItHasALogger(t *testing.T) {
	for _, want := range []string{"system", "supervisor", "manager"} {
		t.Run(want, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				config, spec := e.config(e.startNew("n0", "n1")...), supervisor.Spec{}
				config.Log = nil
				if want != "system" {
					spec.Log = e.logTo("supervisor")
				}
				if want == "manager" {
					config.Log = e.logTo("manager")
				}
				s := e.startChild(config, actors.Options{Logger: e.logTo("system")}, spec)
				require.NoError(t, s.manager.Load().CreateBucket(e.ctx, orders))
				require.NoError(t, s.top.Stop(e.ctx, actors.Shutdown))

				e.mu.Lock()
				defer e.mu.Unlock()
				found := false
				for line := range strings.Lines(e.lines.String()) {
					if strings.Contains(line, "bucket="+bucket) {
						found = true
						assert.Contains(t, line, "owner="+want)
					}
				}
				assert.True(t, found)
			})
		})
	}
}

func TestAChildIsPartOfItsSupervisorsTreeAndActorSystem(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		s := e.startChild(e.config(e.startNew("n0")...), actors.Options{}, supervisor.Spec{})
		manager := s.restart()
		assert.True(t, s.top.System().ActorSystem() == manager.ActorSystem()) //nolint:testifylint // a failure shouldn't print the systems

		whole, err := supervisor.Tree(e.ctx, s.top)
		require.NoError(t, err)
		own, err := manager.Tree(e.ctx)
		require.NoError(t, err)
		require.NotEmpty(t, own.Children)
		assert.Equal(t, pidsBelow(own), pidsBelow(whole.Children[0]))
	})
}

func pidsBelow(n supervisor.Node) (pids []string) {
	for _, child := range n.Children {
		pids = append(append(pids, child.PID.String()), pidsBelow(child)...)
	}
	return pids
}
