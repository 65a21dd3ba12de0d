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
// Most moves then add the new chain to the active's topology, and make sure that the new copies
// have persisted the durable writes from before that change. This step is the barrier. If the
// vbucket has had no durable write since the first wait began, the barrier needn't wait again: see
// disk.go.
//
// Finally the move makes its switch, which consists of the takeover, if the active moves, and the
// later steps that put the new chain into use. Once its switch has begun, a move is no longer
// stopped or aborted.
//
// # Many moves
//
// Unless its vbucket is large, a move mostly costs messages: to the nodes, to the store, and with
// the new map to the clients. Moves that are in step share these costs, because a [Set] combines
// their requests. So a [Mover] starts moves in waves, and lets them switch in groups.
//
// But backfills load the disks and the network, and clients have to wait during each takeover. The
// next sections have all the rules that balance these costs. Each limit only counts the steps that
// it protects against. The constants are in the files that the sections name.
//
// # Starts
//
// Package schedule chooses which move comes next, and applies two basic limits to each node: one on
// its backfills, and one on the moves of its actives. The mover goes beyond the defaults of these
// limits where that is cheap. It never exceeds a limit that the user has set.
//
// Whenever something changes, the mover goes through these rules in order: see mover_starts.go.
//
//  1. No move starts while the moves are paused, or are being stopped.
//  2. No move starts while too many are parked, while a whole wave more is ready than waits for
//     disks, or while the new copies of unfinished moves take too much disk space.
//  3. If the user hasn't limited the backfills, and enough vbuckets fit into the limit on
//     unpersisted data, that many moves start as a wave. The next wave begins once half of them
//     are parked. The mover learns the size of a vbucket from the first backfills: see size.go.
//  4. Otherwise moves start one by one, as far as the schedule allows.
//  5. If the traffic is throttled, each move also waits until the throttle has room for it: see
//     throttle.go.
//
// # Parked moves
//
// A busy engine flushes one vbucket after another, and may need seconds to go through all of them
// once. A move that waits for such a disk waits for up to one such round, but any number of moves
// can share the same round.
//
// So if a move's copies have received their data, but haven't persisted it yet, the move reports
// [AwaitsDisk], and the mover parks it. A parked move stays in flight, but no longer counts against
// the limit on backfills, so that other moves can start. A move is not parked if the user has
// limited the backfills, or if the parked moves would have too much unpersisted data. disk.go has
// the move's side of this, and mover_parked.go the mover's.
//
// # Switches
//
// After its last wait for the disks, every move reports [Ready], and joins a queue. The mover lets
// the oldest continue as a group, whose chains are then stored and published together: see
// mover_switches.go. A group briefly waits to fill up, and for the previous group.
//
// Clients can't find a vbucket from its takeover until its commit. So a group has only a few
// takeovers, which bounds both their pauses and the damage if the store stops answering. Moves that
// keep their active pause no client, and many of them join each group. A handover has a deadline,
// so its groups have as many takeovers as the nodes can finish in a fixed time: see [Mover.Hurry].
//
// A takeover is slower if its nodes have other commands to carry out. So its group begins once the
// previous one has ended, and the moves that have yet to switch send no commands until its commit:
// see set_precedence.go. Both waits have short limits, so that no move can stop the others.
package move
