// Package move decides by which steps a vbucket moves without losing a write, and which moves run
// together. It does no I/O: events go in, and effects come out, which package rebalancer carries
// out.
//
// # One move
//
// A [Machine] takes one vbucket through the steps of its move. A move first builds its new copies,
// while clients keep using the old active. This part of a move is its backfill, and ends when the
// new copies have their data on disk.
//
// Most moves then add the new chain to the active's topology, and wait once more, until the new
// copies have persisted all writes from before that change. This second wait is the barrier.
//
// Finally the move makes its switch, which consists of the takeover, if the active moves, and the
// later steps that put the new chain into use. Once its switch has begun, a move is no longer
// stopped or aborted.
//
// # When a move starts
//
// A [Mover] decides when each of a bucket's moves starts. Running many moves at once makes a
// rebalance faster, but backfills load the disks and the network, and clients have to wait during
// each takeover. This section has all the rules that balance these costs. The constants are in the
// files that it names.
//
// Package schedule chooses which move comes next, and applies two basic limits to each node: one on
// its backfills, and one on the moves of its actives. The mover goes beyond the defaults of these
// limits where that is cheap. It never exceeds a limit that the user has set.
//
// Whenever something changes, the mover goes through these rules in order:
//
//  1. If the moves are being stopped, nothing starts.
//  2. If all of the bucket's moves are swaps, and the user hasn't limited the backfills, they start
//     in batches. The section "Swaps" below then replaces the remaining rules.
//  3. The moves that are ready for their switch go first: see "Parked moves" below.
//  4. No new move starts while the rebalance is paused, while too many moves are parked, or while
//     the queue of ready moves is full.
//  5. Neither a ready move nor a new one starts while too many moves are past their backfill, and
//     not parked. This bounds the number of vbuckets that clients can't find if the store stops
//     answering in the middle of their switches.
//  6. No new move starts while a set is running. If no move is in flight, the next set starts, if
//     there is one: see "Sets" below.
//  7. Otherwise single moves start, as far as the schedule allows. If the traffic is throttled, a
//     move that builds a copy must also wait until the throttle has room for it: see throttle.go.
//     If it isn't throttled, and the vbuckets turn out to be nearly empty, more backfills may run
//     than the default limit allows: see small.go.
//
// # Parked moves
//
// A busy engine flushes one vbucket after another, and may need seconds to go through all of them
// once. A move that waits for such a disk waits for up to one such round, but any number of moves
// can share the same round.
//
// So if a move's copies have received their data, but haven't persisted it yet, the move reports
// [AwaitsDisk], and the mover parks it. A parked move stays in flight, but no longer counts against
// the limits on backfills and on switches, so that other moves can start. A move is not parked if
// the user has limited the backfills, or if the new copies of the parked moves would take too much
// memory or disk space.
//
// Many parked moves can get through their wait at once, and their takeovers would slow each other
// down. So each of them reports [Ready], and joins a queue for its switch. The mover lets them
// continue oldest first, and only a few for each node. Since no new move starts while that queue is
// full, the mover only has as many moves in flight as it needs to keep the switches going.
//
// A move whose disks answer promptly is never parked, and doesn't queue. disk.go has the move's
// side of this, and mover_parked.go the mover's.
//
// # Swaps
//
// A swap is a move that only reorders a chain, as in a graceful failover or a handover. It copies
// no data, so the default limit on backfills would serve no purpose. What a swap costs is waking
// processes, storing the map, and publishing the map. Swaps that start together stay in step, and
// share all of these costs.
//
// That is why the mover starts swaps in batches. The next batch begins once all but a few swaps
// have ended or are parked. It consists of new swaps if rule 4 allows that and the schedule has
// any, and otherwise of swaps that are ready for their switch.
//
// A batch normally has a fixed size for each node. A handover has a deadline, so its batches are as
// large as the nodes can finish in a fixed time: see [Mover.Hurry] and swap.go.
//
// # Sets
//
// Rebuilding the replicas of a nearly empty vbucket costs little more than its messages. So a [Set]
// runs many such moves with combined commands. A move qualifies if its vbucket is small, and it
// only adds replicas to a chain that has no majority, as after a failover.
//
// The mover runs its sets first, one at a time, and then the single moves. It uses no sets if the
// user has limited the moves or the backfills, if the throttle is too tight, while a vbucket has no
// active, or once the sizes in its plans are too old. See mover_sets.go.
package move
