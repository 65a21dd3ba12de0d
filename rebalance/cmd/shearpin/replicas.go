package main

// This file has the number of replicas that "init --host" and "buckets create" give a persistent
// bucket by default.

// With safeReplicas, a vbucket keeps a majority of its copies while one node is away, so durable
// writes survive a reboot. Each copy needs a node of its own.
const safeReplicas = 2

func hasRoomForSafeReplicas(nodes int) bool { return nodes > safeReplicas }

// safeReplicasCost follows the name of a bucket that has got [safeReplicas] by default.
const safeReplicasCost = "gets two replicas, so that durable writes keep working while a machine reboots. " +
	"That takes half as much memory and disk space again as --replicas 1. " +
	"And if one of three machines stays dead after a power failure, every vbucket waits until you force a failover"
