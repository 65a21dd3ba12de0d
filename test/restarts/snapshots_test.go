package restarts

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

const writeInterval = 100 * time.Millisecond

// crashInsideSnapshots stalls the replicas' disks, makes five durable writes and then plain ones
// for a while, and kills the active. Each mutation arrives just before the next snapshot marker, so
// the replicas keep up, but are inside a snapshot at nearly every poll and at the end.
func (c *cluster) crashInsideSnapshots(after time.Duration) (active string, written int) {
	active = c.chain().Active()
	c.write("old", 5)
	c.settle()
	for _, replica := range c.chain().Replicas() {
		c.engines[replica].SetDiskRate(kvnode.DiskStalled)
	}
	c.write("durable", 5)
	delay, err := c.faults.Add(fault.Rule{
		Match: fault.Match{Node: active, Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation}},
		Do:    fault.Delay{For: writeInterval},
	})
	require.NoError(c.t, err)
	defer delay.Remove()
	written = int(after / writeInterval)
	c.each("plain", written, func(active *kv.Client, key string) error {
		defer actortest.Elapse(writeInterval / 2)
		actortest.Elapse(writeInterval / 2)
		_, err := active.Set(c.t.Context(), 0, key, []byte("value"), 0, 0, 0)
		return err
	})
	c.kill(active)
	actortest.Elapse(time.Second)
	for _, replica := range c.chain().Replicas() {
		c.onEngine(replica, "b", func(engine *kv.Client) error {
			copies, err := engine.VBucketStates(c.t.Context())
			assert.NotZero(c.t, copies[0].SnapshotEnd, "%s is inside a snapshot", replica)
			assert.Less(c.t, copies[0].CompleteSeqno, uint64(written), "its engine alone proves little")
			return err
		})
	}
	return active, written
}

// requireFailover requires that a failover is neither refused nor incomplete.
func (c *cluster) requireFailover(node string) {
	c.t.Helper()
	report, err := c.manager.Failover(c.t.Context(), rebalance.FailoverRequest{Nodes: []string{node}})
	require.NoError(c.t, err)
	require.NoError(c.t, report.Err)
}

// The crash falls at different times between two polls.
func TestMidSnapshotReplicasAllowFailoverDespiteDiskLag(t *testing.T) {
	for after := 8 * time.Second; after < 10*time.Second; after += long.Choose(2*time.Second, 300*time.Millisecond) {
		t.Run(after.String(), func(t *testing.T) {
			inCluster(t, 1, func(t *testing.T, c *cluster) {
				crashed, written := c.crashInsideSnapshots(after)
				c.requireFailover(crashed)
				c.requireDocuments("durable", 5)
				c.requireDocuments("plain", written-5)
				require.Empty(t, c.status().Buckets[0].Losses)
			})
		})
	}
}

// The promoted copy was judged by what it had in memory. If it crashes before that is on its disk,
// the other replica has the durable writes, or their loss is reported.
func TestCrashOfUnpersistedPromotedCopyCausesNoUnreportedLoss(t *testing.T) {
	long.Only(t)
	for _, replicas := range []int{1, 2} {
		for _, after := range []time.Duration{0, 5 * time.Millisecond, 20 * time.Millisecond, 500 * time.Millisecond, 5 * time.Second} {
			t.Run(fmt.Sprint(replicas, " replicas, after ", after), func(t *testing.T) {
				inCluster(t, replicas, func(t *testing.T, c *cluster) {
					crashed, _ := c.crashInsideSnapshots(8 * time.Second)
					c.requireFailover(crashed)
					promoted := c.chain().Active()
					for _, replica := range c.chain().Replicas() {
						if replica != vbmap.Undefined {
							c.engines[replica].SetDiskRate(0)
						}
					}
					actortest.Elapse(after)
					c.kill(promoted)
					c.start(promoted)
					c.settle()

					status := c.status().Buckets[0]
					require.Empty(t, status.Held)
					if replicas == 1 {
						require.NotEmpty(t, status.Losses, "no copy has the durable writes")
					} else if after == 5*time.Second {
						require.Empty(t, status.Losses, "the other replica has caught up")
					}
					if len(status.Losses) == 0 {
						c.requireDocuments("durable", 5)
					}
				})
			})
		}
	}
}
