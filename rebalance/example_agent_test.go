package rebalance_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Run an agent beside each KV node, in a process of its own on the node's machine. Only the agents
// log in to the nodes; the manager tells them what to replicate, and they go on when it is gone.
func ExampleOpenAgent() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	login := kv.Credentials{User: "agent", Password: "secret"}
	nodes := make([]rebalance.Node, 3)
	for i := range nodes {
		name := fmt.Sprintf("n%d", i)
		node, err := kvnode.Start(kvnode.Options{Name: name, User: login.User, Password: login.Password})
		check(err)
		defer node.Close()
		agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
			Node: name, Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: login,
		})
		check(err)
		defer agent.Close(ctx)
		nodes[i] = rebalance.Node{Name: name, Addr: node.Addr(), Agent: agent.Addr()}
	}

	// Agents obey the latest manager on the cluster's store. In production that is a file:
	// store.OpenFile.
	cluster, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes[:2], Store: store.NewMemory()})
	check(err)
	defer cluster.Close(ctx)
	check(cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}))
	check(cluster.AddNode(ctx, nodes[2]))
	run, err := cluster.Rebalance(ctx, rebalance.Request{})
	check(err)
	report, err := run.Wait(ctx)
	check(err)
	fmt.Println(report.Outcome, report.Cause)
	// Output: complete []
}
