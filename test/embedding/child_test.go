package embedding

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/supervisor"
)

// supervise starts a supervisor whose only child is a manager without a store.
func (e *testEnv) supervise(ready func(*rebalance.Cluster)) (*actors.PID, error) {
	config := e.config(e.startNew("n0", "n1")...)
	config.Store = nil
	child, err := rebalance.Child("manager", config, ready)
	require.NoError(e.t, err)
	system := actors.NewSystem(actors.Options{Logger: e.log})
	e.t.Cleanup(func() { assert.NoError(e.t, system.Close(context.Background())) })
	return system.Start(e.ctx, supervisor.New(supervisor.Spec{Children: []supervisor.ChildSpec{child}}))
}

func TestChildIsRestartedWithItsState(t *testing.T) {
	for name, crash := range map[string]func(own, managers supervisor.Node){
		"the manager stops":   func(_, managers supervisor.Node) { managers.PID.Kill() },
		"the child is killed": func(own, _ supervisor.Node) { own.Children[0].PID.Kill() },
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				managers := make(chan *rebalance.Cluster, 2)
				var previous *rebalance.Cluster
				top, err := e.supervise(func(c *rebalance.Cluster) {
					if previous != nil {
						select {
						case <-previous.Done():
						default:
							t.Error("two managers are running")
						}
					}
					previous = c
					managers <- c
				})
				require.NoError(t, err)
				first := <-managers
				require.NoError(t, first.CreateBucket(e.ctx, rebalance.BucketConfig{Name: bucket, VBuckets: 4, Replicas: 1}))
				events := first.Events().Subscribe(1)
				own, err := supervisor.Tree(e.ctx, top)
				require.NoError(t, err)
				inner, err := first.Tree(e.ctx)
				require.NoError(t, err)

				crash(own, inner)
				actortest.Elapse(time.Minute)
				requireEnded(t, events)
				require.Len(t, managers, 1)
				second := <-managers
				require.NoError(t, second.Await(e.ctx, rebalance.Healthy))
				e.write(e.client("n0"), "durable")

				require.NoError(t, top.Stop(e.ctx, actors.Shutdown))
				_, err = second.Status(e.ctx)
				require.ErrorIs(t, err, rebalance.ErrClosed)
			})
		})
	}
}

func TestChildClosesItsManagerIfTheCallbackPanics(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		var manager *rebalance.Cluster
		_, err := e.supervise(func(c *rebalance.Cluster) { manager = c; panic("boom") })
		require.ErrorContains(t, err, "boom")
		_, err = manager.Status(e.ctx)
		require.ErrorIs(t, err, rebalance.ErrClosed)
	})
}

func TestChildRefusesAnUnusableConfiguration(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		_, err := rebalance.Child("manager", rebalance.Config{Connections: -1}, nil)
		require.ErrorContains(t, err, "Connections")
		listener := e.net.Listen("manager:8091")
		defer listener.Close()
		_, err = rebalance.Child("manager", rebalance.Config{Management: rebalance.Management{Listener: listener}}, nil)
		require.ErrorAs(t, err, new(*rebalance.ManagementError))
	})
}
