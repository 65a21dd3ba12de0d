// Package failover decides whether nodes may be failed over, and fails them over, bucket by bucket.
// Package repair chooses the new active of each vbucket, and the orchestrator ensures that nothing
// else runs meanwhile.
//
// If the node that is being failed over still answers, its writes are blocked first, and the
// replicas of its actives get up to 2 s to catch up. If the manager exits in the middle of a
// failover, the next manager completes it, provided that this is still safe.
//
// A failover may skip a vbucket if another of the vbucket's nodes dies meanwhile, or if a node that
// was added back still has a diverged copy of it.
//
// # Replicas that look fine but don't count
//
// Package insync explains when a failover is safe. It needs proof that a replica is in sync, and
// there are two cases in which a healthy replica has no such proof:
//
//   - The replica's agent has reconnected, or its node has a new address or agent, and the manager
//     hasn't seen the replica's stream since.
//   - The active died together with the leading manager, and the agents can't show that the replica
//     kept up until then. That happens if no third node was replicating from the active's node, to
//     confirm when it died. It can also happen within about 2 s of the bucket's creation or of a
//     takeover.
//
// A replica that is silent for about 15 s is excluded from durable writes, if the other copies are
// a majority.
package failover
