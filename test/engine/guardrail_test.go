package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// The guardrail refuses sets and touches, but no reads or deletes, and shows in the bucket's
// details.
func TestTheDiskGuardrailRefusesWritesUntilItIsLifted(t *testing.T) {
	b := createBucket(t)
	require.NoError(t, b.SetVBucket(t.Context(), 0, mcbp.VBucketActive, nil))
	require.NoError(t, b.EnableTraffic(t.Context()))
	admin := connect(t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	do := func(op mcbp.Opcode, extras int) mcbp.Status {
		answer, err := b.Do(t.Context(), &mcbp.Packet{Opcode: op, Key: []byte("key"), Extras: make([]byte, extras)})
		require.NoError(t, err)
		return answer.Status()
	}
	for _, want := range []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusBucketDiskSpaceTooLow, mcbp.StatusSuccess} {
		refuse := want != mcbp.StatusSuccess
		require.NoError(t, admin.SetDiskGuardrail(t.Context(), b.name, refuse))
		details, err := b.BucketDetails(t.Context(), b.name)
		require.NoError(t, err)
		assert.Equal(t, refuse, details.HasDiskGuardrail(), details.Ingress)
		assert.Equal(t, want, do(mcbp.OpSet, 8))
		assert.Equal(t, want, do(mcbp.OpTouch, 4))
		assert.Equal(t, mcbp.StatusSuccess, do(mcbp.OpGet, 0))
		if refuse {
			assert.Equal(t, mcbp.StatusSuccess, do(mcbp.OpDelete, 0))
		}
	}
	assert.ErrorIs(t, admin.SetDiskGuardrail(t.Context(), "rule-none", true), mcbp.StatusKeyNotFound)
}
