package interop

import (
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// While a replica's link hangs, another node is failed over. The complete copies become active
// without waiting for the replica. Only requests for the actives on the replica's node have to
// wait, and they complete once the link is back.
func TestAFailoverDoesNotWaitForALinkThatHangs(t *testing.T) {
	pc, nodes := newExposedCluster(t, 2)
	work := pc.startVBucketWriters(gocb.DurabilityLevelMajority)
	work.more(pc, 10*vbuckets)
	before := pc.chains()
	nodes[2].link.hang()
	work.more(pc, *betweenFaults)
	nodes[0].die()
	began := time.Now()
	_, err := pc.command("failover", nodes[0].name)
	t.Logf("failover took %v: %v", time.Since(began).Round(time.Millisecond), err)
	promoted := 0
	for vb, chain := range pc.chains() {
		if before[vb].Active() == nodes[0].name &&
			assert.Contains(t, []string{nodes[1].name, nodes[3].name}, chain.Active(), "vb %d has a complete copy", vb) {
			promoted++
		}
		if before[vb].Active() != nodes[2].name {
			assert.NotContains(t, chain, nodes[0].name, "vb %d", vb)
		}
	}
	assert.NotZero(t, promoted)
	nodes[2].link.release()
	pc.eventually("the failover is complete", func() error {
		_, err := pc.command("failover", nodes[0].name)
		return err
	})
	pc.idle()
	work.end()
	lost, unserved := work.check(pc)
	require.Empty(t, lost)
	require.Empty(t, unserved)
}
