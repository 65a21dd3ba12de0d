// Package rebalance manages a cluster of KV nodes: it keeps their vbuckets replicated and repaired,
// and moves them between nodes.
//
//	maps, err := store.OpenFile("cluster.db")
//	cluster, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes, Credentials: admin, Store: maps})
//	err = cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", Replicas: 1})
//	err = cluster.AddNode(ctx, rebalance.Node{Name: "n3", Addr: "10.0.0.4:11210"})
//	run, err := cluster.Rebalance(ctx, rebalance.Request{})
//	report, err := run.Wait(ctx)
//
// A program that opens a cluster in this way is the cluster's manager. docs/embedding.md walks
// through a complete manager, with and without Proto.Actor, and through the reconcile loop in
// test/embedding/reconciler.go.
//
// # Terms
//
// A bucket is a set of documents, divided by their keys into vbuckets. Each vbucket has one active
// copy, which serves clients, and may have replicas. Its chain lists the nodes that have these
// copies, the active first, and the chains of all vbuckets form the bucket's map. The KV engine is
// the server process on a node. The janitor is the part of the manager that keeps comparing the
// nodes with the maps, and repairs any differences. docs/concepts.md explains these terms with
// pictures.
//
// # Start
//
// [Open] takes a [Config] that lists each [Node], and returns a [Cluster]. Replication runs until
// you call [Cluster.Close]. Put a store from package rebalance/store into the Config, so that the
// next Open continues where this one left off. [Cluster.CreateBucket] creates a bucket.
//
// # Grow and shrink
//
// [Cluster.AddNode] adds an empty node. [Cluster.Rebalance] moves vbuckets onto new nodes, or off
// nodes that are to leave, as a [Request] specifies. It returns a [Run], from which you get the
// [Progress] and, at the end, the [Report]. [Cluster.Plan] says beforehand what would move.
//
// A failed rebalance reports its cause at once. Nothing is rolled back: the janitor repairs the
// cluster, and the next rebalance continues from there.
//
// [Cluster.Reconcile] chooses these steps for you, given the nodes that the cluster should have.
//
// # Lose a node
//
// [Cluster.Failover] makes replicas active in place of nodes that are down, or refuses with an
// [UnsafeFailover] if that may lose data. A rebalance then rebuilds the replicas. [Cluster.AddBack]
// lets a failed-over node rejoin the cluster.
//
// # Agents, automatic failover and users
//
// [OpenAgent] runs an [Agent] on a node's machine. The agent runs the replication into that node,
// and keeps it running even while there is no manager. If every node has an agent,
// [Cluster.SetAutoFailover] lets the manager fail dead nodes over by itself, and [Cluster.AddUser]
// creates accounts for applications.
//
// # Inspect
//
// [Cluster.Status] describes the nodes and buckets, and gives advice if something is wrong.
// [Cluster.Explain] diagnoses one vbucket. [Cluster.Events] delivers each [Event]. [Cluster.Unmet]
// says why the cluster is not [Healthy], [Balanced] or [Settled], and [Cluster.Await] waits until
// it is.
//
// # Test
//
// Package rebalance/rebalancetest runs a whole cluster in a test, in real or virtual
// time, with faults.
//
// # Other packages
//
// The import paths of these packages all start with github.com/shearpin/shearpin:
//
//	rebalance/cluster    defines most types of this package, and lists their fields
//	rebalance/store      keeps the maps
//	rebalance/kvclient   reads and writes documents
//	dcp/kv               has the type for credentials
//	dcp/kvnode           is an embedded node, to try all this without an engine
//	actors, supervisor   run the processes and their supervisors; to share a Proto.Actor system, see Config.ActorSystem
package rebalance
