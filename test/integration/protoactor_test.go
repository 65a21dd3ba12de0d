package integration

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/memnet"
)

// spectator is an actor that knows a cluster only through Proto.Actor: it gets the EventStream, and
// watches the processes that it learns of.
type spectator struct {
	// started has the incarnations of each supervised child, by ID, and reasons has an entry for
	// each Terminated, by address.
	started  map[string][]*actor.PID
	reasons  map[string][]error
	crashes  []actors.Crashed
	reported []dcp.ReplicationCrashed
	reports  []rebalance.Report
}

func (s *spectator) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case supervisor.Event:
		if msg.Kind == supervisor.ChildStarted {
			s.started[msg.ID] = append(s.started[msg.ID], msg.PID.Actor())
			c.Watch(msg.PID.Actor())
		}
	case *actor.Terminated:
		s.reasons[msg.Who.Id] = append(s.reasons[msg.Who.Id], actors.ExitReason(c.ActorSystem(), msg.Who))
	case actors.Crashed:
		s.crashes = append(s.crashes, msg)
	case dcp.ReplicationCrashed:
		s.reported = append(s.reported, msg)
	case rebalance.RebalanceEnded:
		s.reports = append(s.reports, msg.Report)
	case func():
		msg()
		c.Respond(true)
	}
}

func TestAProgramOnProtoActorSeesTheCrashAndTheAbort(t *testing.T) {
	for kind, cause := range map[fault.Kind]any{
		fault.EarlyStreamEnd: new(*dcp.UnexpectedStreamEnd), fault.UnknownOpaque: new(*dcp.UnknownOpaque),
	} {
		t.Run(kind.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger {
					return slog.New(slog.DiscardHandler)
				}))
				s := &spectator{started: map[string][]*actor.PID{}, reasons: map[string][]error{}}
				self := system.Root.Spawn(actor.PropsFromProducer(func() actor.Actor { return s }))
				system.EventStream.Subscribe(func(event any) { system.Root.Send(self, event) })
				cluster := growingCluster(t, system, kind)
				rebalanceAnd := func(poll func()) {
					_, err := cluster.Rebalance(t.Context(), rebalance.Request{})
					require.NoError(t, err)
					actortest.Elapse(time.Second) // far less than any timeout
					require.NoError(t, system.Root.RequestFuture(self, poll, time.Minute).Wait())
				}

				var seen spectator
				rebalanceAnd(func() { seen = *s })
				require.Len(t, seen.started["consumer connection"], 2, "the supervisor has restarted it")
				crashed, replicator := seen.started["consumer connection"][0], seen.started["replicator"][0]
				require.Len(t, seen.reasons[crashed.Id], 1)
				reason := seen.reasons[crashed.Id][0]
				require.ErrorAs(t, reason, cause)
				assert.Equal(t, crashed.Id, seen.crashes[0].PID.Actor().Id)
				require.Len(t, seen.reported, 1)
				require.ErrorIs(t, seen.reported[0].Reason, reason)
				require.Len(t, seen.reports, 1)
				assert.Equal(t, rebalance.Failed, seen.reports[0].Outcome)
				require.ErrorIs(t, seen.reports[0].Err, reason)

				touch := func(pid *actor.PID) error { return system.Root.RequestFuture(pid, &actor.Touch{}, time.Minute).Wait() }
				require.ErrorIs(t, touch(crashed), actor.ErrDeadLetter)
				require.NoError(t, touch(system.NewLocalPID("shearpin/shop/orchestrator")))
				assert.Equal(t, []error{actors.Shutdown}, seen.reasons[replicator.Id],
					"it has survived, until the janitor has ended the unused replication")

				rebalanceAnd(func() { seen = *s })
				require.Len(t, seen.reports, 2)
				assert.Equal(t, rebalance.Complete, seen.reports[1].Outcome)
			})
		})
	}
}

// growingCluster has a bucket on one node, and a second node whose first stream will meet a fault.
func growingCluster(t *testing.T, system *actor.ActorSystem, kind fault.Kind) *rebalance.Cluster {
	t.Cleanup(func() { actortest.Elapse(5 * time.Second) }) // the throttle for dead letters has a goroutine
	network, plan := memnet.New(1, time.Millisecond), fault.New(fault.Options{Kind: kind, VB: fault.AnyVBucket})
	var nodes []rebalance.Node
	for _, name := range []string{"n0", "n1"} {
		node, err := kvnode.Start(kvnode.Options{Name: name, Listener: network.Listen(name + ":11210"), Hooks: plan.For(name)})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, node.Close()) })
		nodes = append(nodes, rebalance.Node{Name: name, Addr: name + ":11210"})
	}
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Name: "shop", Nodes: nodes[:1], Dial: network.Dialer("manager"),
		Management: rebalance.Management{Disabled: true}, ActorSystem: system,
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, cluster.Close(context.Background())) })
	require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 8, NoReplicas: true}))
	require.NoError(t, cluster.AddNode(t.Context(), nodes[1]))
	plan.Arm()
	return cluster
}

func TestEachEventOfAnAgentAppearsOnce(t *testing.T) {
	long.Only(t)
	for name, shared := range map[string]bool{"in the same actor system": true, "elsewhere": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger {
					return slog.New(slog.DiscardHandler)
				}))
				var mu sync.Mutex
				ups := map[dcp.Replication]int{}
				system.EventStream.Subscribe(func(event any) {
					if up, ok := event.(dcp.ReplicationUp); ok {
						mu.Lock()
						defer mu.Unlock()
						ups[up.Link]++
					}
				})
				network := memnet.New(1, time.Millisecond)
				config := rebalance.Config{
					Store: store.NewMemory(), Dial: network.Dialer("manager"),
					Management: rebalance.Management{Disabled: true}, ActorSystem: system,
				}
				for _, name := range []string{"n0", "n1"} {
					member := rebalance.Node{Name: name, Addr: name + ":11210", Agent: name + ":11299"}
					node, err := kvnode.Start(kvnode.Options{Name: name, Listener: network.Listen(member.Addr)})
					require.NoError(t, err)
					defer node.Close()
					agentConfig := rebalance.AgentConfig{
						Node: name, Engine: member.Addr, Listener: network.Listen(member.Agent), Dial: network.Dialer("agent-" + name),
						State: filepath.Join(t.TempDir(), "state"),
					}
					if shared {
						agentConfig.ActorSystem = system
					}
					agent, err := rebalance.OpenAgent(t.Context(), agentConfig)
					require.NoError(t, err)
					defer agent.Close(t.Context())
					config.Nodes = append(config.Nodes, member)
				}
				cluster, err := rebalance.Open(t.Context(), config)
				require.NoError(t, err)
				defer cluster.Close(t.Context())
				require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}))
				actortest.Elapse(5 * time.Second)
				mu.Lock()
				defer mu.Unlock()
				assert.Equal(t, map[dcp.Replication]int{
					{Bucket: "orders", Producer: "n0", Consumer: "n1"}: 1, {Bucket: "orders", Producer: "n1", Consumer: "n0"}: 1,
				}, ups)
			})
		})
	}
}
