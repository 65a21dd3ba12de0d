// Package rebalance moves vbuckets between KV nodes, and keeps them replicated and repaired.
//
// A [Cluster] is opened on a store and a list of nodes. It creates buckets, runs the replications between the nodes, and
// moves vbuckets to other nodes on request:
//
//	cluster, err := rebalance.Open(ctx, rebalance.Config{Nodes: nodes, Credentials: admin})
//	err = cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", Replicas: 1})
//	err = cluster.AddNode(ctx, rebalance.Node{Name: "n3", Addr: "10.0.0.4:11210"})
//	run, err := cluster.Rebalance(ctx, rebalance.Request{})
//	for p := range run.Progress() {
//		fmt.Printf("%3.0f %%\n", 100*p.Fraction)
//	}
//	report, err := run.Wait(ctx)
//
// These processes do the work. Most leave their decisions to a pure state machine:
//
//   - the orchestrator takes requests, and lets the janitor run between two rebalances;
//   - a rebalancer takes one bucket after another, starts its moves as the schedule allows, and ends them all at the first
//     failure;
//   - a move carries out the steps for one vbucket;
//   - a bucket agent, one per node and bucket, is the only one to change vbucket states there, and only in the epoch that it was
//     prepared for;
//   - the janitor makes copies and streams match the map again, unless that would lose data;
//   - the publisher hands the maps to the nodes, where clients find them.
//
// A rebalance that fails says why at once: [Report].Cause names every layer down to the frame. Nothing is undone. The
// janitor repairs, and the next rebalance continues from the current map.
package rebalance
