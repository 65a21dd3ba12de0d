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
//
// # How long a stop waits
//
// decision_turns.go has the rules, and the caller is always told the reason. A certain stop:
//
//   - is declined at once during maintenance, if an agent is too old, or if a move fails;
//   - waits for an earlier stop, keep-copy, a rebalance that it may not stop, a held bucket or a
//     majority of the nodes, and is declined 8 s before its deadline;
//   - waits for a node that is down, returning or in a rolling restart, and for replicas that it
//     needs. After half of its time, or with 2 min left if that is later, it hands over the buckets
//     that it can;
//   - gives the previous machine up to 15 min to boot, while more than 2 min are left.
//
// A call gives up if no leader answers within 10 s, unless it was told to wait: the manager may
// then be rebooting. If it fails before it has moved anything, it gives up its turn, and only a
// stop through systemd still delays the node's failover.
//
// A call for permission waits until 8 s before its deadline, and its conditions are checked again
// before each step: see decision_permission.go. A manager or a member of etcd is only on the
// caller's machine if it has the address of its engine or agent. Package handover explains the
// kinds of stop.
//
// # Rebuilds and returns
//
// A rebuild follows an automatic failover, or a repair that empties a replica's slot. It only uses
// a bucket's own nodes, and of equally urgent buckets takes the smaller first. A node that returns
// with its data stops the rebuild, once for each failover. If the return fails, the rebuild
// continues.
//
// A node returns bucket by bucket. It stays out of a bucket while another of its nodes is down,
// vbuckets are lost or in conflict, or diverged changes can't be saved. It also stays out if it was
// failed over when wrong expiries became due, until that loss is acknowledged. An operator's
// command about the node cancels the return, except for an edit while a bucket waits for the node.
//
// Nodes that a failed rebalance or graceful failover was taking out don't return. A rebuild only
// gives them replicas that no other node can take. Another node's return moves a bucket off them,
// provided that all remaining nodes have that bucket.
package healing
