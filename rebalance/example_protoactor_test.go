package rebalance_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/supervisor"
)

// A small cluster manager in plain Proto.Actor. It moves vbuckets to a new node, whose first stream
// ends while it is still being set up. An actor watches the processes of that replication, sees the
// consumer connection crash and the rebalance abort, and starts again.
func Example_protoActor() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	system := actor.NewActorSystem(
		actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }),
		actor.WithDeadLetterThrottleInterval(time.Millisecond), // its goroutine would outlive this example
	)

	earlyEnd := fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: fault.AnyVBucket})
	var nodes []rebalance.Node
	for _, name := range []string{"old", "new"} {
		node, err := kvnode.Start(kvnode.Options{Name: name, Hooks: earlyEnd.For(name)})
		check(err)
		defer node.Close()
		nodes = append(nodes, rebalance.Node{Name: name, Addr: node.Addr()})
	}
	manager, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes[:1], ActorSystem: system})
	check(err)
	defer manager.Close(context.Background())
	check(manager.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 8}))
	check(manager.AddNode(ctx, nodes[1]))
	earlyEnd.Arm()

	controller := system.Root.Spawn(actor.PropsFromProducer(func() actor.Actor { return &controllerActor{manager: manager} }))
	defer system.Root.Stop(controller)
	// The events of the cluster and of its supervisors become the actor's messages.
	defer system.EventStream.Unsubscribe(system.EventStream.Subscribe(func(event any) {
		switch event.(type) {
		case supervisor.Event, rebalance.RebalanceEnded:
			system.Root.Send(controller, event)
		}
	}))
	outcome, err := system.Root.RequestFuture(controller, balance{}, time.Minute).Result()
	check(err)
	fmt.Println("rebalance:", outcome)

	// Output:
	// rebalance: started
	// consumer connection: crashed, because a stream ended before it was set up
	// replicator: survived, and has reported the crash
	// rebalance: failed for that reason
	// consumer connection: restarted by its supervisor
	// rebalance: started
	// rebalance: complete
}

// balance asks the actor to rebalance until that succeeds. The response is the outcome.
type balance struct{}

type controllerActor struct {
	manager *rebalance.Cluster
	asker   *actor.PID
	// connection and replicator are the first ones that have started.
	connection, replicator *actor.PID

	// What has happened since. In Proto.Actor a Terminated overtakes other messages, so these come
	// in any order.
	crash, abort                 error
	restarted, replicatorCrashed bool
	retried                      bool
}

func (m *controllerActor) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case balance:
		m.asker = c.Sender()
		m.start(c)
	case supervisor.Event:
		m.supervised(c, msg)
	case *actor.Terminated:
		if reason := actors.ExitReason(c.ActorSystem(), msg.Who); msg.Who.Equal(m.connection) {
			m.crash = reason
		} else {
			m.replicatorCrashed = !actors.IsNormal(reason)
		}
	case rebalance.RebalanceEnded:
		if m.abort = msg.Report.Err; m.abort == nil || m.retried {
			c.Send(m.asker, msg.Report.Outcome)
		}
	}
	if m.crash != nil && m.abort != nil && m.restarted && !m.retried {
		m.retried = true
		m.explain()
		m.start(c)
	}
}

// start doesn't wait for the rebalance: its end comes as an event.
func (m *controllerActor) start(c actor.Context) {
	if _, err := m.manager.Rebalance(context.Background(), rebalance.Request{}); err != nil {
		c.Send(m.asker, err)
		return
	}
	fmt.Println("rebalance: started")
}

// supervised watches the processes of the replication into the new node. It does no harm if they
// are dead by now.
func (m *controllerActor) supervised(c actor.Context, e supervisor.Event) {
	replication, ok := dcp.ReplicationOf(e)
	if !ok || replication.Consumer != "new" || e.Kind != supervisor.ChildStarted {
		return
	}
	switch {
	case e.ID == dcp.ReplicatorID && m.replicator == nil:
		m.replicator = e.PID.Actor()
		c.Watch(m.replicator)
	case e.ID == dcp.ConsumerConnectionID && m.connection == nil:
		m.connection = e.PID.Actor()
		c.Watch(m.connection)
	case e.ID == dcp.ConsumerConnectionID:
		m.restarted = true
	}
}

func (m *controllerActor) explain() {
	var early *dcp.UnexpectedStreamEnd
	if errors.As(m.crash, &early) {
		fmt.Println("consumer connection: crashed, because a stream ended before it was set up")
	}
	if !m.replicatorCrashed {
		fmt.Println("replicator: survived, and has reported the crash")
	}
	if errors.Is(m.abort, early) {
		fmt.Println("rebalance: failed for that reason")
	}
	fmt.Println("consumer connection: restarted by its supervisor")
}
