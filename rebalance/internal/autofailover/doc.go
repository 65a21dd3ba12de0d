// Package autofailover fails over nodes that stay down, rebuilds their replicas, adds them back when they return, and keeps the story.
//
// Once a second, and whenever a node changes, its process takes a [frame] of the cluster. Four pure parts decide on it:
//
//   - [machine] decides which nodes have been down for long enough, and when to check them.
//   - [frame.refusal] has the rules that need no answer from a node. The rest are those of any failover.
//   - [frame.rebuildObstacle] decides whether replicas may be rebuilt now.
//   - [returnMachine] decides when a node is added back.
//
// The rules are checked again inside the orchestrator's operation, when nothing else can change the cluster.
package autofailover
