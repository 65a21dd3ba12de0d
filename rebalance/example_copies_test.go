package rebalance_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Move a node's actives away before its engine stops, as a pod does when it is terminated.
func ExampleAgent_HandOver() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var agents []*rebalance.Agent
	var nodes []rebalance.Node
	for _, name := range []string{"n0", "n1", "n2"} {
		engine, err := kvnode.Start(kvnode.Options{Name: name})
		check(err)
		defer engine.Close()
		agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{Node: name, Engine: engine.Addr(), Listen: "127.0.0.1:0"})
		check(err)
		defer agent.Close(ctx)
		agents = append(agents, agent)
		nodes = append(nodes, rebalance.Node{Name: name, Addr: engine.Addr(), Agent: agent.Addr()})
	}
	cluster, err := rebalance.Open(ctx, rebalance.Config{
		Name: "shop", Nodes: nodes, Store: store.NewMemory(),
		AutoFailover: rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, HandOver: new(true), AddBackAfter: 10},
	})
	check(err)
	defer cluster.Close(ctx)
	check(cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}))
	check(cluster.Await(ctx, rebalance.Healthy))

	if err := agents[2].HandOver(ctx); err != nil {
		fmt.Println("stopping without a handover:", err)
	}
	// Now stop the engine, whatever the result, and then close the agent.

	m, err := cluster.Map(ctx, "orders")
	check(err)
	fmt.Println(m.Nodes())
	// Output: [n0 n1]
}

// Rebuild the copies of a vbucket from the one on n1. Cluster.VerifyReplicas says which vbuckets
// differ and, if it can tell, which copy to keep.
func ExampleCluster_KeepCopy() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var nodes []rebalance.Node
	for _, name := range []string{"n0", "n1"} {
		engine, err := kvnode.Start(kvnode.Options{Name: name})
		check(err)
		defer engine.Close()
		nodes = append(nodes, rebalance.Node{Name: name, Addr: engine.Addr()})
	}
	saved, err := os.MkdirTemp("", "diverged") // for the copies that are replaced
	check(err)
	defer func() { check(os.RemoveAll(saved)) }()
	cluster, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes, DivergedFolder: saved})
	check(err)
	defer cluster.Close(ctx)
	check(cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 2, Replicas: 1}))
	check(cluster.Await(ctx, rebalance.Healthy))

	choice := rebalance.CopyChoice{Node: "n1", VBuckets: []uint16{0}}
	_, err = cluster.KeepCopy(ctx, "orders", choice)
	// The error says what would happen. Show it to whoever decides.
	choice.Confirm = errors.Is(err, rebalance.ErrChoiceNotConfirmed)
	run, err := cluster.KeepCopy(ctx, "orders", choice)
	check(err)
	report, err := run.Wait(ctx)
	check(err)
	m, err := cluster.Map(ctx, "orders")
	check(err)
	fmt.Println(report.Outcome, m[0].Active())
	// Output: complete n1
}
