//go:build long

package rebalance_test

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Replicas equal their actives while clients write. One that has lost a write on the way is found, although it is as far as its
// active.
func TestReplicasAreVerifiedUnderWrites(t *testing.T) {
	script := fault.NewScript(1)
	w := newWorldOf(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}, noFault, func(o *kvnode.Options) { o.Faults = script })
	verify := func(request rebalance.VerifyRequest) *rebalance.VerifyReport {
		t.Helper()
		report, err := w.cluster.VerifyReplicas(w.ctx, "orders", request)
		require.NoError(t, err)
		assert.Equal(t, 4, report.Replicas)
		return report
	}
	w.write(40, "first ")
	writers := w.startWriters(1)
	for _, request := range []rebalance.VerifyRequest{{}, {Documents: true}, {Values: true}} {
		report := verify(request)
		assert.True(t, report.Equal, "%+v", report.Differences)
		assert.Equal(t, request.Documents || request.Values, report.DocumentsRead >= 40)
	}
	writers.end()

	lost, err := script.Add(fault.Rule{
		Match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
			Where: func(f mcbp.Frame) bool { return bytes.HasSuffix(f.Key(), []byte("lost")) },
		}, Times: 1, Do: fault.Drop{},
	})
	require.NoError(t, err)
	require.NoError(t, w.set("lost", "x"))
	vb := w.vb("lost")
	for i, more := 0, 0; more < 2; i++ { // later ones hide the gap
		if key := fmt.Sprint(i); w.vb(key) == vb {
			require.NoError(t, w.set(key, "x"))
			more++
		}
	}
	assert.True(t, verify(rebalance.VerifyRequest{}).Equal, "histories and seqnos are equal")
	assert.Equal(t, 1, lost.Count())
	report := verify(rebalance.VerifyRequest{Documents: true})
	assert.False(t, report.Equal)
	assert.Equal(t, 3, report.EqualReplicas)
	require.Len(t, report.Differences, 1)
	assert.Equal(t, vb, report.Differences[0].VB)
	assert.Equal(t, rebalance.DiffersDocuments, report.Differences[0].Kind)
	assert.Contains(t, report.Differences[0].Text, `1 documents differ: "lost" is missing or old`)

	chain := w.activeMap()[vb]
	require.NoError(t, w.nodes[chain[1]].Close())
	report = verify(rebalance.VerifyRequest{Documents: true})
	assert.Zero(t, report.EqualReplicas, "a node that does not answer proves nothing")
	for _, d := range report.Differences {
		assert.Equal(t, rebalance.NotCompared, d.Kind)
	}
	_, err = w.cluster.VerifyReplicas(w.ctx, "none", rebalance.VerifyRequest{})
	require.ErrorIs(t, err, store.ErrNotFound)
}
