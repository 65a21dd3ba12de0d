// Package autofailover fails over nodes that stay down, rebuilds their replicas, adds them back
// when they return, and records incidents.
//
// Once a second, and whenever a node changes, its process takes a snapshot of the cluster, its
// [facts]. Six pure parts make the decisions:
//
//   - [machine] decides which nodes have been down for long enough, and when to check them.
//   - [facts.refusal] has the rules for the whole cluster.
//   - [facts.plan] decides which buckets are failed over. Package failover checks their copies.
//   - [facts.rebuildOrder] decides which replicas are rebuilt next.
//   - [returnMachine] decides when a node is added back, and which buckets it rejoins.
//   - [failbackMachine] decides when an engine that has crashed without a failover gets
//     its actives back.
//
// The rules are checked again inside the orchestrator's operation, when nothing else
// can change the cluster.
package autofailover
