package clusters

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestBrokenStreamAbortsMoveSetAndReportsCause(t *testing.T) {
	long.Only(t)
	for kind, cause := range map[fault.Kind]string{
		fault.EarlyStreamEnd: "unexpected_stream_end", fault.UnknownOpaque: "unknown_opaque", fault.AddError: "not my vbucket",
	} {
		t.Run(kind.String(), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				// The first moves only show the size of a vbucket, so the fault hits a later one.
				bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 64, Replicas: 1}
				faults := fault.New(fault.Options{Kind: kind, VB: 40, Log: clustertest.Log()})
				w := clustertest.NewWith(t, 3, 3, bucket, func(o *kvnode.Options) { o.Hooks = faults.For(o.Name) })
				written := w.Write(100, "first ")
				w.RequireClean()
				require.Contains(t, w.Map()[40], "n2")
				w.FailOver("n2")
				faults.Arm()

				report := w.Rebalance(rebalance.Request{})
				require.Equal(t, rebalance.Failed, report.Outcome)
				assert.Greater(t, len(report.Buckets[0].VBuckets)-report.Moves, 8, "only a wave has so many moves in flight")
				record, _ := faults.Record()
				assert.Contains(t, report.Cause[1], "move of vb ")
				if kind != fault.UnknownOpaque {
					assert.Contains(t, report.Cause[1], fmt.Sprintf("move of vb %d ", record.VB))
				}
				assert.Equal(t, fmt.Sprintf("replication %s→%s/0", record.Producer, record.Consumer), report.Cause[2])
				assert.Contains(t, strings.Join(report.Cause[3:], "; "), cause)

				require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
				assert.Empty(t, w.UnequalReplicas(w.Map()))
				w.RequireDocuments(written)
			})
		})
	}
}
