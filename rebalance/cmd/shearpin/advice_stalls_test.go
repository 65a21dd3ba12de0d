package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
)

// The automatic failover skips the bucket without replicas, whose latest changes only n2 has.
func TestTheStatusSaysHowToEmptyAHalfFailedOverNodeThatDoesNotPersist(t *testing.T) {
	long.Only(t)
	t.Parallel()
	c := newFaultyCluster(t, 3, 3, 1)
	c.startAgents()
	c.require("shearpin buckets create single --vbuckets 8 --replicas 0 --kind ephemeral")
	c.require("shearpin auto-failover on --after 5s --disk-period 1m")
	_, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2"}, Do: fault.SlowDisk{}})
	require.NoError(t, err)
	c.load()
	c.awaitProblem("written none of its latest changes")
	c.follow(c.awaitOutput("shearpin status", "Some buckets still depend on n2"), advice.NotPersistingHalfFailedOver("n2"))
	c.follow(c.awaitOutput("shearpin status", "rebalance --remove"), advice.NotPersistingOnlyCopies("n2"))
	c.nodes[2].Kill()
	c.requireDocuments()
}
