package main

import "github.com/shearpin/shearpin/rebalance/internal/settings"

// This file has the number of replicas that "init --host" and "buckets create" give a persistent
// bucket by default.

func hasRoomForSafeReplicas(nodes int) bool { return nodes > settings.SafeReplicas }

// safeReplicasCost follows the name of a bucket that has got [settings.SafeReplicas] by default.
const safeReplicasCost = "gets two replicas, so that durable writes keep working while a machine reboots. " +
	"That takes half as much memory and disk space again as --replicas 1. " +
	"And if one of three machines stays dead after a power failure, every vbucket waits until you force a failover"
