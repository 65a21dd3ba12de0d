// Package healing fails over nodes that stay down, takes the steps that make the cluster whole
// again or bring it closer to its wanted nodes, and records incidents.
//
// Once a second, whenever a node changes, and for each call of [Service.Reconcile], its process
// takes a snapshot of the cluster, its [facts]. Pure code makes the decisions:
//
//   - [machine] decides which nodes have been down for long enough, [facts.refusal] whether they
//     may be failed over, and [facts.plan] in which buckets. Package failover checks their copies.
//   - [decide] chooses every other step, by its [priorities]. [memory] has the backoff, and
//     [facts.mayHaveWrites] is the rule about losses. decision_handover.go explains clean stops.
//
// A step takes time, so its rules are checked again just before it changes the cluster.
package healing
