// Package repair carries out the janitor's repairs and the failovers of one bucket. For each
// vbucket, it decides which copy is to be the active, and then changes the map, the copies and the
// streams accordingly.
//
// # The problem
//
// The stored map says where the copies of each vbucket should be, but the nodes may disagree. A
// move may have been interrupted before or after its takeover. An engine may have restarted with
// less data than its replicas, or with an active that has been replaced meanwhile. A node may be
// gone for good.
//
// Simply applying the map would be dangerous. It could make an outdated copy active, whose replicas
// would then be rolled back, or it could delete the only copy of a write. So this package compares
// the copies first. If no choice is safe, it leaves the vbucket as it is, and reports why.
//
// # Terms
//
// Package insync defines most of the terms that this package uses, among them topology, voter,
// excluded, in sync, gap, incarnation, admitted and branch. Package findings defines finding, good
// and protected. These are the others:
//
//   - A server is a node that has the bucket, whether or not a chain names it.
//   - The fast-forward chain of a vbucket is its entry in the target map of a running or
//     interrupted rebalance. In a decision, a member is a node of either the current or the
//     fast-forward chain.
//   - A run is one repair or one failover of a bucket. A run that changes anything has an epoch of
//     its own, and workers that are prepared for that epoch refuse the commands of earlier runs.
//   - A poll is one query of the servers for their copies and streams. A node that doesn't answer
//     it is silent.
//   - A vbucket is held if the run leaves it unchanged. A [Hold] gives the reason.
//   - One copy contains another if it has all of the other copy's data that must be kept: see
//     [contains]. A copy has diverged if its active doesn't contain it.
//   - A copy is unadmitted if it came back from a restart as an active, and hasn't been compared
//     with the other copies since: see decision_unadmitted.go.
//   - A restarted active is intact if it provably has all that it had before: see
//     decision_intact.go.
//   - A copy is stale if it must be rebuilt from scratch, although its history would let it catch
//     up by a stream: see decision_stale.go.
//   - A copy is half-built if it was still receiving its first snapshot, so that it is complete up
//     to no seqno at all.
//
// # A run
//
// [Repairer.Bucket] repairs a bucket. It takes a new epoch, prepares the workers for it, and then
// works in rounds. Each round has these steps:
//
//  1. It polls the servers, and passes their answers to the bucket's [insync.Tracker].
//  2. It calls [Decide] for each vbucket, and reads failover logs where a decision needs them.
//  3. It saves the diverged changes of any copy that is about to be discarded.
//  4. It stores the tracker's facts, and then the changed chains.
//  5. It closes unwanted streams, sets the states of the copies, deletes surplus copies, admits
//     clients to restarted nodes, and opens the missing streams.
//
// Some repairs need several rounds. For example, an active that has lost data is only demoted in
// the first round, so that the second round can compare copies that no longer change.
//
// [Repairer.Failover] makes a single round, with [DecideFailover]. Before its poll, it blocks
// writes on the failed-over nodes that still respond, and ends all streams from the failed-over
// nodes.
//
// The files named decision*.go make the decisions. They do no I/O, and take all their facts from a
// [Case]. The other files gather those facts, and carry out the decisions.
//
// # What a run guarantees
//
// A run may be interrupted at any point, and any of its commands may fail. Even so, it never
// creates a second active. It only deletes a copy that has diverged in the cases that [Decide]
// lists. The documentation of package insync shows why a failover loses no durable write.
package repair
