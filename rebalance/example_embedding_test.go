package rebalance_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// A cluster with agents, an application's user and a collection. A node dies, and the manager fails
// it over by itself.
func Example_automaticFailover() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	login := kv.Credentials{User: "agent", Password: "secret"}
	var engines []*kvnode.Node
	var nodes []rebalance.Node
	for _, name := range []string{"n0", "n1", "n2"} {
		engine, err := kvnode.Start(kvnode.Options{Name: name, User: login.User, Password: login.Password})
		check(err)
		defer engine.Close()
		agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
			Node: name, Engine: engine.Addr(), Listen: "127.0.0.1:0", Credentials: login,
			SetUsers: func(_ context.Context, passwords, privileges []byte) error {
				return engine.SetUsers(passwords, privileges)
			},
		})
		check(err)
		defer agent.Close(context.Background())
		engines = append(engines, engine)
		nodes = append(nodes, rebalance.Node{Name: name, Addr: engine.Addr(), Agent: agent.Addr()})
	}
	manager, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes, Store: store.NewMemory()})
	check(err)
	defer manager.Close(context.Background())
	check(manager.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}))

	check(manager.AddUser(ctx, cluster.NewUser{
		Name: "shop", Password: "a long password", Roles: []cluster.Role{"bucket_full_access:orders"},
	}))
	orders := kvclient.New(kvclient.Options{
		Bucket: "orders", Seeds: []string{nodes[0].Addr}, Credentials: kv.Credentials{User: "shop", Password: "a long password"},
	})
	defer orders.Close()
	_, err = orders.SetDurably(ctx, "order-17", kv.Item{Value: []byte("paid")})
	check(err)

	_, err = manager.CreateCollection(ctx, "orders", cluster.Collection{Name: "shop"})
	check(err)
	_, err = manager.CreateCollection(ctx, "orders", cluster.Collection{Name: "shop.carts", MaxTTL: 3600})
	check(err)

	events := manager.Events().Subscribe(1000)
	defer events.Close()
	check(manager.SetAutoFailover(ctx, rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 1}))
	engines[2].Kill()
	for failedOver := false; !failedOver; {
		select {
		case event, isOpen := <-events.C():
			if !isOpen {
				panic(manager.Err())
			}
			_, failedOver = event.(rebalance.FailoverEnded)
		case <-ctx.Done():
			check(ctx.Err())
		}
	}
	// The new active may have the write, but not its commit. Then the document can't be read until
	// there is a replica again.
	run, err := manager.Rebalance(ctx, rebalance.Request{})
	check(err)
	report, err := run.Wait(ctx)
	check(err)
	check(report.Err)
	order, err := orders.Get(ctx, "order-17")
	check(err)
	fmt.Println(string(order.Value))
	// Output: paid
}

// startNodes starts embedded nodes. The function that it returns stops them.
func startNodes(names ...string) (engines []*kvnode.Node, nodes []rebalance.Node, stop func()) {
	for _, name := range names {
		engine, err := kvnode.Start(kvnode.Options{Name: name})
		check(err)
		engines, nodes = append(engines, engine), append(nodes, rebalance.Node{Name: name, Addr: engine.Addr()})
	}
	return engines, nodes, func() {
		for _, engine := range engines {
			check(engine.Close())
		}
	}
}

// One node is taken out for maintenance and added back. Then another dies, and is failed over.
func Example_failover() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	engines, nodes, stop := startNodes("n0", "n1", "n2")
	defer stop()
	manager, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes})
	check(err)
	defer manager.Close(context.Background())
	check(manager.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}))

	finish := func(run *rebalance.Run, err error) {
		check(err)
		report, err := run.Wait(ctx)
		check(err)
		check(report.Err)
	}
	finish(manager.GracefulFailover(ctx, []string{"n1"})) // n1 can now be stopped

	check(manager.AddBack(ctx, "n1"))                   // once n1 is running again
	finish(manager.Rebalance(ctx, rebalance.Request{})) // gives n1 its vbuckets back
	check(manager.Await(ctx, rebalance.Healthy))

	engines[2].Kill()
	report, err := manager.Failover(ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}})
	check(err)                                          // an error means that it was refused
	check(report.Err)                                   // if it is incomplete, repeat it
	finish(manager.Rebalance(ctx, rebalance.Request{})) // rebuilds the missing replicas

	members, err := manager.Members(ctx)
	check(err)
	for _, member := range members {
		fmt.Println(member.Name, member.Membership)
	}
	// Output:
	// n0 active
	// n1 active
	// n2 failed over
}

// The manager is one child of a program's supervisor. A later child uses it.
func ExampleChild() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, nodes, stop := startNodes("n0")
	defer stop()
	system := actors.NewSystem(actors.Options{})
	defer system.Close(context.Background())
	state := store.NewMemory()
	defer state.Close()
	served := make(chan error, 1)
	serve := func(ctx context.Context, manager *rebalance.Cluster) error {
		served <- manager.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 8})
		<-ctx.Done()
		return nil
	}

	var manager atomic.Pointer[rebalance.Cluster]
	child, err := rebalance.Child("manager", rebalance.Config{Name: "shop", Nodes: nodes, Store: state}, manager.Store)
	check(err)
	top, err := system.Start(ctx, supervisor.New(supervisor.Spec{
		Strategy: supervisor.RestForOne,
		Children: []supervisor.ChildSpec{
			child,
			supervisor.Func("server", func(ctx context.Context) error { return serve(ctx, manager.Load()) }),
		},
	}))
	check(err)

	check(<-served)
	check(top.Stop(ctx, actors.Shutdown)) // stops the server, and then closes the manager
	_, err = manager.Load().Status(ctx)
	fmt.Println(err)
	// Output: cluster is closed
}
