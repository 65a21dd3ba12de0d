package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A busy 8.0 engine may send nothing more on a replication until it receives a frame.
func TestAReplicationWakesASleepingProducer(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		script := fault.NewScript(1)
		w := clustertest.NewWith(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 1, Replicas: 1},
			func(o *kvnode.Options) { o.Faults = script })
		actortest.Elapse(10 * time.Second) // until the consumer has acknowledged everything
		_, err := script.Add(fault.Rule{
			Match: fault.Match{Role: fault.Producer, Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPSnapshotMarker}}, Times: 1,
			Do: fault.Hold{Until: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPBufferAck}}},
		})
		require.NoError(t, err)
		actortest.Elapse(5 * time.Second)
		require.NoError(t, w.Set("key", "value"))
		actortest.Elapse(100 * time.Millisecond)
		require.NotEmpty(t, w.UnequalReplicas(w.Map()), "a producer that sends its NOOPs is left alone")
		actortest.Elapse(3 * time.Second)
		assert.Empty(t, w.UnequalReplicas(w.Map()))
	})
}
