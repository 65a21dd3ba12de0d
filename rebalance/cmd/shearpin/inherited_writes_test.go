package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
)

// On a real engine, a backfill that resumes raises a copy's prepared seqno although no write was
// durable. Without durable writes, the other copies never reach that seqno.
func TestAReplicaIsFailedOverAfterItsBackfilledActiveHasCrashed(t *testing.T) {
	long.Only(t)
	needs.That(t, *realEngine != "", "-engine")
	t.Parallel()
	rc := newRecoveryCluster(t, 2)
	rc.run("buckets create orders --vbuckets 4 --quota 64MiB")
	rc.fill("orders", defaultCollection, "old", 100, 100)
	rc.run("failover n0 --graceful")
	rc.fill("orders", defaultCollection, "new", 100, 100)
	rc.stopNodes(rc.nodes[1]) // so that n0 has to catch up from the disk
	rc.startNode(rc.nodes[1])
	rc.run("add-back n0")
	rc.run("rebalance")
	rc.nodes[0].kill()
	rc.startNode(rc.nodes[0])
	rc.run("wait --healthy --idle --timeout 2m")
	rc.nodes[1].kill()
	assert.Contains(t, rc.run("failover n1"), "0 are lost")
}
