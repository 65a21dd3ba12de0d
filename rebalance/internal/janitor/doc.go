// Package janitor repairs a cluster: it makes copies and streams match the maps again, adds nodes
// to buckets, and takes over the members' standalone buckets. Package repair decides which copy of
// a vbucket becomes active.
//
// The janitor runs every 5 s, after a lost connection, and after a rebalance that failed or was
// stopped. A periodic run checks all buckets at once. Their repairs start one after the other, but
// each waits at most a second for the previous one, so that a hung link doesn't keep clients out of
// other buckets. If a replication hasn't connected within 3 s (13 s if a command requested the
// run), the run reports it, and the replication keeps trying in the background.
//
// # Rules
//
// If the map and the nodes disagree about which copy is active, the map changes, because a takeover
// can't be undone. Copies are compared by their failover logs and seqnos, and only complete
// snapshots count. The new chain depends on where the active copy is:
//
//   - On the first node of its chain: unchanged.
//   - On the first node of the fast-forward chain: that chain, if its replicas exist, or if it
//     only reorders the current chain.
//   - On another node of the chain: that node, and the nodes after it.
//   - On a node outside both chains: only that node.
//   - On several nodes: the copy that has all writes of the others stays active. Without one, the
//     vbucket has a conflict and is not changed.
//   - Nowhere: the first node of the chain becomes active, unless another copy has more data. If no
//     node has any data, the vbucket is lost. It then waits for a node that has handed over.
//
// If an active comes back with less data than its replicas, the copy with the most data becomes
// active. If the old active has also changed before its admission, those changes are saved and its
// copy is built from scratch. Chains keep their length: a missing copy leaves an empty slot, which
// the automatic rebuild or the next rebalance fills.
//
// A vbucket is only repaired once every node of its current and target chains has answered. If none
// of those nodes has the active copy, all nodes must answer. Failed-over nodes don't count, and
// replicas that have every change replace a restarted active without waiting for the remaining
// nodes.
//
// The map is written first. Then unwanted streams are closed, states are set, surplus copies whose
// data is on the active are deleted, and streams are opened. So even an interrupted repair never
// makes a second active or deletes the last copy of a write.
//
// # Nodes that return
//
// A restarted engine has no bucket until the manager creates it. Its vbuckets then come back in
// their saved states, and some may be active although another node has taken over. So clients are
// only admitted once the data is loaded and the states match the map. A copy about which the
// janitor can't decide is set to dead, and keeps its data. A failed-over node gets no bucket until
// it is about to be added back.
//
// An old copy that has missed a purged deletion, or a raise of a maximum TTL, gets no stream. It is
// deleted and rebuilt once its active serves.
//
// An interrupted rebalance may delete old copies of a returning node that it hasn't used yet. If an
// engine crashes just after its return, diverged copies that were saved and deleted may reappear.
//
// # Warnings without a loss
//
// If no copy is in sync after a restart, the best one becomes active, and a possible loss is
// reported. That includes an empty bucket, which may have lost its first writes. It also includes
// clean stops that can't be proved: those during a takeover, within 2 s of moving data, or without
// any write since a crash.
package janitor
