// Package janitor repairs a cluster: it makes the copies and streams on the nodes match the maps
// again. It also adds nodes to buckets, and takes over the buckets that members have served without
// a manager. Package repair decides which copy of a vbucket becomes active.
//
// The janitor runs every 5 s, after a lost connection, and after a rebalance that failed or was
// stopped. A periodic run checks all buckets at once, and then repairs them one after the other.
// But each repair waits at most a second for the previous one, so that a hung connection in one
// bucket doesn't keep clients out of the others. If a replication hasn't connected within 3 s, the
// run reports that, and the replication keeps trying in the background. A run that a command has
// requested waits 13 s for the replication, instead of 3 s.
//
// # Rules
//
// If the map and the nodes disagree about which copy is active, the janitor changes the map,
// because a takeover can't be undone. To find out which copy has more data, it compares their
// failover logs and seqnos, and only counts complete snapshots. The new chain depends on where the
// active copy is found:
//
//   - On the first node of the current chain: the chain stays as it is.
//   - On the first node of the fast-forward chain: that chain becomes the current one, if its
//     replicas exist, or if it only reorders the current chain.
//   - On another node of the current chain: the new chain has that node, and the nodes after it.
//   - On a node outside both chains: the new chain has only that node.
//   - On several nodes: the copy that has all writes of the others stays active. If there is no
//     such copy, the vbucket has a conflict, and is not changed.
//   - Nowhere: the first node of the chain becomes active, unless another copy has more data. If no
//     node has any data, the vbucket is lost. But if a node has handed over and is still away, the
//     vbucket waits for that node, which may have a copy.
//
// If an active comes back from a restart with less data than its replicas, the copy with the most
// data becomes active. The old active may also have made changes of its own since the restart,
// before the manager admitted clients to it. Those changes are saved, and its copy is then built
// from scratch.
//
// A repair never changes the length of a chain. A missing copy leaves an empty slot, which the
// automatic rebuild or the next rebalance fills.
//
// A vbucket is only repaired once every node of its current and fast-forward chains has answered.
// If none of those nodes has the active copy, all other nodes must answer too, because one of them
// might have it. There are three exceptions:
//
//   - Failed-over nodes never have to answer.
//   - If replicas are known to have every change, they replace a restarted active without waiting
//     for the remaining nodes.
//   - An active that is known to have every change after a clean stop serves again once one of its
//     replicas has answered.
//
// A repair first writes the map. It then closes unwanted streams, sets the states of the copies,
// deletes the surplus copies whose data is on the active, and opens the missing streams. Because of
// that order, even an interrupted repair never makes a second active, or deletes the last copy of a
// write.
//
// # Nodes that return
//
// A restarted engine has no bucket until the manager creates it. Its vbuckets then come back in
// their saved states, and some may be active although another node has taken over. So clients are
// only admitted once the data is loaded and the states match the map. If the janitor can't decide
// what state a copy should have, it sets the copy to dead, and keeps its data. A failed-over node
// gets no bucket until it is about to be added back.
//
// A returning node's old copy normally catches up by a stream. That isn't possible if the copy has
// missed a deletion whose tombstone was purged since, or a raise of a maximum TTL. Such a copy gets
// no stream. It is deleted and rebuilt once its active serves clients.
//
// Two side effects are possible. If a rebalance is interrupted, the old copies of a returning node
// that it hasn't used yet may be deleted. And if an engine crashes just after its return, diverged
// copies that were already saved and deleted may reappear.
//
// # Warnings without a loss
//
// If no copy of a vbucket is known to be in sync after a restart, the best copy becomes active, and
// a possible loss is reported. Sometimes nothing was lost, but the manager can't prove that. One
// case is an empty bucket, which looks the same as a bucket that has lost its first writes. Another
// is a clean stop that can't be told from a crash. That applies if the engine stopped during a
// takeover, if it stopped within 2 s of moving data, or if it has had no write since an earlier
// crash.
package janitor
