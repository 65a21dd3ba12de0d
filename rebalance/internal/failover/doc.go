// Package failover decides whether nodes may be failed over, and fails them over, bucket by bucket.
// Package repair chooses the new active of each vbucket, and the orchestrator ensures that nothing
// else runs meanwhile.
//
// If a node still answers, its writes are blocked, and its replicas get up to 2 s to catch up. If
// the manager exits midway, the next one completes the failover if that is still safe. A vbucket is
// skipped if another of its nodes dies meanwhile, or if a node that was added back still has a
// diverged copy of it.
//
// # Replicas that look fine but don't count
//
// Package insync explains when a failover is safe. A replica isn't known to be in sync if:
//
//   - its agent has reconnected, or its node has a new address or agent, and the manager hasn't
//     seen its stream since;
//   - its active died together with the leading manager, either within about 2 s of a takeover or
//     of the bucket's creation, or while only one other node replicated from it.
//
// A replica that is silent for about 15 s is excluded from durable writes, if the other copies are
// a majority.
package failover
