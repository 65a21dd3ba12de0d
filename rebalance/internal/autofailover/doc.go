// Package autofailover fails over nodes that stay down, rebuilds their replicas, adds them back when they return, and records incidents.
//
// Once a second, and whenever a node changes, its process takes a snapshot of the cluster, its [facts]. Four pure parts make the decisions:
//
//   - [machine] decides which nodes have been down for long enough, and when to check them.
//   - [facts.refusal] has the rules that can be checked without querying a node. Package failover checks the rest.
//   - [facts.rebuildObstacle] decides whether replicas may be rebuilt now.
//   - [returnMachine] decides when a node is added back.
//
// The rules are checked again inside the orchestrator's operation, when nothing else can change the cluster.
package autofailover
