package rebalance_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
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
		case event := <-events.C():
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
